"""Runs the third-party tools listed in ``requirements/conda.txt``."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest


class Program:
    """An executable on ``PATH``. If it's missing, the test is skipped.

    :param directory: the home and working directory, created if necessary.
    :param variables: environment variables. Only ``PATH`` is inherited, so that the tool can't
        reach a developer's real servers.
    :ivar log: the output file for :meth:`running`.
    """

    def __init__(self, name: str, directory: Path, **variables: str) -> None:
        # Search PATH backward so that system versions don't shadow the pinned ones at the end.
        found = shutil.which(name, path=os.pathsep.join(reversed(os.get_exec_path())))
        if not found:
            pytest.skip(f"{name} is not on PATH; requirements/conda.txt shows how to install it")
        directory.mkdir(exist_ok=True)
        self.path = Path(found).resolve()
        self.log = directory / f"{name}.log"
        self._directory = directory
        self._environ = {"PATH": os.environ["PATH"], "HOME": str(directory), "LC_ALL": "C.UTF-8"}
        self._environ |= variables

    def run(self, *arguments: str, exit_code: int = 0) -> str:
        """Run the tool, check its exit code, and return its output."""
        with self._started(arguments, subprocess.PIPE) as process:
            output = process.communicate()[0].decode()
        assert process.returncode == exit_code, output
        return output

    @contextmanager
    def running(self, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
        """Run the program in the background. A failed test shows the end of its output."""
        try:
            with self.log.open("wb") as log, self._started(arguments, log.fileno()) as process:
                yield process
        finally:
            sys.stdout.write(self.log.read_text(errors="replace")[-4000:])

    @contextmanager
    def _started(
        self, arguments: tuple[str, ...], output: int
    ) -> Iterator[subprocess.Popen[bytes]]:
        with subprocess.Popen(
            [self.path, *arguments],
            cwd=self._directory,
            env=self._environ,
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        ) as process:
            try:
                yield process
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)  # with its plugins
