"""The commands and programs of ``docs/applications.md`` do what the page says."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.support.cluster import NotInTime, free_ports, running, wait_until

TOP = Path(__file__).parents[2]
pytestmark = pytest.mark.processes

FILE = re.compile(r"as\s`(\w+\.py)`[^$]*?```python\n(.*?)```", re.DOTALL)
COMMAND = re.compile(r"^\$ (.*)\n((?:(?!\$ |```).*\n)*)", re.MULTILINE)
INDEX = re.compile(r"(?:(?<=revision )|(?<=token )|(?<=  ))\d+")


def without_indexes(output: str) -> list[str]:
    """The words of an output, without the numbers that differ from run to run."""
    return INDEX.sub("N", output).split()


class Terminal:
    """Runs each command in a new shell, after the earlier commands that change a shell."""

    def __init__(self, home: Path) -> None:
        self.jobs = ExitStack()
        self._prelude = ""
        others = ("KVORUM_", "CONSUL_", "XDG_")
        self._environ = {key: os.environ[key] for key in os.environ if not key.startswith(others)}
        self._environ |= {"HOME": str(home), "PATH": f"{sys.prefix}/bin:{os.environ['PATH']}"}

    def type(self, command: str, expected: str = "") -> None:
        """Run a command. If the page shows its output, repeat it until it prints this output."""
        if command.startswith(("export ", "mkdir ")):
            self._prelude += f"{command}\n"
        elif command.endswith("&"):
            argv = ["bash", "-ec", f"{self._prelude}exec env {command.removesuffix('&')}"]
            job = self.jobs.enter_context(subprocess.Popen(argv, cwd=TOP, env=self._environ))
            self.jobs.callback(job.terminate)
        elif not command.startswith(". "):
            runs: list[subprocess.CompletedProcess[str]] = []

            def is_done() -> bool:
                runs.append(self._run(command))
                return not expected or without_indexes(runs[-1].stdout) == without_indexes(expected)

            with suppress(NotInTime):
                wait_until(is_done, command)
            done = runs[-1]
            assert done.returncode == 0, done
            assert not expected or without_indexes(done.stdout) == without_indexes(expected), done

    def _run(self, command: str) -> subprocess.CompletedProcess[str]:
        argv = ["bash", "-ec", self._prelude + command]
        return subprocess.run(
            argv, cwd=TOP, env=self._environ, capture_output=True, text=True, check=False
        )


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    """A terminal whose home is empty."""
    made = Terminal(tmp_path)
    with made.jobs:
        yield made


def test_the_commands_of_the_guide_print_what_the_page_shows(
    terminal: Terminal, tmp_path: Path
) -> None:
    """Each command succeeds and prints what the page shows, and the page's own test passes. One
    node takes the place of the three.
    """
    page = (TOP / "docs" / "applications.md").read_text(encoding="utf-8")
    (tmp_path / "my-shop").mkdir()
    for name, program in FILE.findall(page):
        (tmp_path / "my-shop" / name).write_text(program)
    for printed, port in zip((8001, 8002), free_ports(2), strict=True):
        page = page.replace(f":{printed}", f":{port}")
    with running(tmp_path, 1) as cluster:
        page = re.sub(r"127\.0\.0\.1:8501\S*", cluster.nodes[0].url, page)
        commands = COMMAND.findall(page)
        assert len(commands) > 15
        for command, expected in commands:
            terminal.type(command, expected)
    terminal.type("pytest")
