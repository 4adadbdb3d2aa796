"""Extracts the files and commands from the guides in ``docs/python``, and runs them.

Only the ports and the name ``myshop`` (the database and key prefix) are replaced, so that several
guides can share a cluster. ``sh`` blocks are setup that the tests don't need, so they're skipped.
"""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from tests.support.polling import WaitTimeout, wait_until
from tests.support.terminal import COMMAND, TOP

TIMEOUT_SECONDS = 180
_BLOCK = re.compile(r"(.*?)^```(\w+)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
_FILENAME = re.compile(r"\b(as|to)\s`([\w./]+)`:\s*\Z")


@dataclass(frozen=True)
class File:
    """A code block introduced by "Save this as `name`:" or "Append this to `name`:"."""

    name: str
    content: str
    append: bool = False


@dataclass(frozen=True)
class Command:
    """A command from a ``console`` block, with its output if the guide shows any."""

    line: str
    output: str = ""


def read_steps(
    page: str, heading: str, replacements: Mapping[str, str]
) -> Iterator[File | Command]:
    """Yield the steps of the sections whose headings start with ``heading``.

    A section ends at its first subsection.
    """
    text = (TOP / "docs/python" / f"{page}.md").read_text(encoding="utf-8")
    if replacements:
        pattern = "|".join(map(re.escape, replacements))
        text = re.sub(pattern, lambda match: replacements[match[0]], text)
    sections = [section for section in re.split(r"\n###? ", text) if section.startswith(heading)]
    assert sections, f"{page}.md has no section {heading!r}"
    for prose, language, code in _BLOCK.findall("\n".join(sections)):
        if language == "console":
            yield from (Command(line, output) for line, output in COMMAND.findall(code))
        elif language != "sh":
            match = _FILENAME.search(prose)
            assert match, f"{page}.md doesn't say where to save this code:\n{code}"
            yield File(match[2], code, append=match[1] == "to")


class Workspace:
    """A reader's home directory and background jobs. Each job logs to ``<name>.log``."""

    def __init__(self, home: Path, variables: Mapping[str, str]) -> None:
        self.directory = home
        self.jobs: dict[str, subprocess.Popen[bytes]] = {}
        self._commands: dict[str, str] = {}
        self._started: list[subprocess.Popen[bytes]] = []
        self._environ = {
            "HOME": str(home),
            "PATH": f"{sys.prefix}/bin:{os.environ['PATH']}",
            "VIRTUAL_ENV": sys.prefix,
            "LC_ALL": "C.UTF-8",
            **variables,
        }

    def perform(self, step: File | Command) -> None:
        """Carry out one step of a guide."""
        if isinstance(step, File):
            with (self.directory / step.name).open("a" if step.append else "w") as file:
                file.write(step.content)
        elif step.line.startswith("export "):
            name, _, value = step.line.removeprefix("export ").partition("=")
            self._environ[name] = value
        elif " && cd " in step.line:
            self.directory = Path(self.run(f"{step.line} && pwd").strip())
        elif step.line.endswith(" &"):
            name = step.line.split()[0].removeprefix("INSTANCE_NAME=")
            self.start(name, step.line.removesuffix(" &"))
        elif step.output:
            self._wait_for_output(step)
        else:
            self.run(step.line)

    def run(self, command: str, exit_code: int = 0) -> str:
        """Run a command, check its exit code, and return its standard output."""
        result = self._execute(command)
        assert result.returncode == exit_code, f"{command}\n{result.stdout}{result.stderr}"
        return result.stdout

    def start(self, name: str, command: str, stdin: int = subprocess.DEVNULL) -> None:
        """Start a background job in its own process group."""
        with (self.directory / f"{name}.log").open("ab") as log:
            self.jobs[name] = subprocess.Popen(
                ["bash", "-c", f"exec env {command}"],
                cwd=self.directory,
                env=self._environ,
                stdin=stdin,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._commands[name] = command
        self._started.append(self.jobs[name])

    def restart(self, name: str) -> None:
        """Send SIGTERM to a job's main process, and start it again once it has exited."""
        self.jobs[name].terminate()
        self.jobs[name].wait(TIMEOUT_SECONDS)
        self.start(name, self._commands[name])

    def log(self, name: str) -> str:
        """Return everything that a job has printed, including before any restarts."""
        return (self.directory / f"{name}.log").read_text(errors="replace")

    def close(self) -> None:
        """Kill all jobs and their children."""
        for process in self._started:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def _wait_for_output(self, command: Command) -> None:
        results = []

        def matches() -> bool:
            results.append(self._execute(command.line))
            return results[-1].stdout.strip() == command.output.strip()

        try:
            wait_until(matches, command.line, TIMEOUT_SECONDS)
        except WaitTimeout as error:
            error.add_note(f"expected {command.output!r}, got {results[-1]}")
            raise

    def _execute(self, command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["bash", "-ec", command],
            cwd=self.directory,
            env=self._environ,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
            # Linux shares CPU time between sessions, so the jobs would otherwise starve commands.
            start_new_session=True,
        )
