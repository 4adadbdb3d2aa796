"""Runs the shell commands of the sidecar's options."""

import os
from collections.abc import Mapping
from pathlib import Path

from kvorum.cli.programs.environment import without_credentials
from kvorum.cli.programs.running import Output, run_command
from kvorum.live.errors import Invalid


class Shell:
    """Runs commands without the cluster's credentials.

    :param seconds: the time limit of :meth:`run`.
    """

    def __init__(self, seconds: float) -> None:
        self.environ: Mapping[bytes, bytes] = without_credentials(os.environb)
        self._seconds = seconds

    def run(self, option: str, command: str | None, folder: Path | None = None) -> None:
        """Run the command of an option, if it has one. Its output can quote values, so the output
        goes only to the sidecar's log.

        :raises Invalid: when the command fails or hangs.
        """
        try:
            code = run_command(command, self._seconds, folder=folder).code if command else 0
        except OSError as error:
            raise Invalid("", f"{option} can't be started: {error.strerror}") from error
        if code is None:
            raise Invalid("", f"{option} was killed after {self._seconds:g} s (--timeout)")
        if code:
            raise Invalid("", f"{option} exited with code {code}; see the sidecar's log")

    def run_beside(self, command: str, seconds: float) -> int | None:
        """Run a health check silently. Return its exit code, or None after ``seconds``."""
        return run_command(command, seconds, output=Output.DISCARD).code
