"""Runs shell scripts under ``kvorum lock`` and ``kvorum exec``."""

import os
import select
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from tests.support.polling import WAIT_TIMEOUT_SECONDS


class Run:
    """A running command.

    :ivar errors: its standard error, after :meth:`end`.
    """

    def __init__(self, process: Any) -> None:
        self.process = process
        self.errors = ""

    def write(self, line: str) -> None:
        """Send a line to standard input."""
        self.process.stdin.write(f"{line}\n".encode())

    def line(self) -> str:
        """Wait for the next line of standard output."""
        assert select.select([self.process.stdout], [], [], WAIT_TIMEOUT_SECONDS)[0], "no output"
        return str(self.process.stdout.readline().decode().rstrip())

    def wait_for_error(self, text: str) -> None:
        """Wait for ``text`` to appear on stderr, skipping any other lines."""
        seen = ""
        while text not in seen:
            assert select.select([self.process.stderr], [], [], WAIT_TIMEOUT_SECONDS)[0], seen
            line = self.process.stderr.readline()
            assert line, seen
            seen += line.decode()

    def discard_errors(self) -> None:
        """Skip the lines that have been written to stderr so far."""
        while select.select([self.process.stderr], [], [], 0)[0]:
            assert self.process.stderr.readline(), "the command has exited"

    def end(self) -> tuple[int, str]:
        """Wait for the command to exit, and return its exit code and remaining output."""
        output, errors = self.process.communicate(timeout=WAIT_TIMEOUT_SECONDS)
        self.errors = errors.decode()
        assert "Traceback" not in self.errors, self.errors
        return self.process.returncode, output.decode()


@contextmanager
def started(
    url: str, *arguments: str, script: str = "", before: Sequence[str] = (), **options: Any
) -> Iterator[Run]:
    """Run ``kvorum`` in a new process session, and kill it after the block.

    :param before: a wrapper command to prepend.
    :param options: passed to :class:`subprocess.Popen`.
    """
    program = ["--", "sh", "-c", script] if script else []
    with subprocess.Popen(
        [*before, sys.executable, "-m", "kvorum", *arguments, *program],
        env={**os.environ, "KVORUM_HTTP_ADDR": url},
        bufsize=0,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
        **options,
    ) as process:
        try:
            yield Run(process)
        finally:
            process.kill()
