"""Runs a guide's shell commands the way a reader would."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

from tests.support.polling import WaitTimeout, wait_until

TOP = Path(__file__).parents[2]
FILE = re.compile(r"as\s`([\w/]+\.(?:py|hcl|json))`[^$]*?```\w+\n(.*?)```", re.DOTALL)
COMMAND = re.compile(r"^\$ (.*)\n((?:(?!\$ |```).*\n)*)", re.MULTILINE)
INDEX = re.compile(r"(?:(?<=revision )|(?<=token )|(?<=  ))\d+")


def documentation(page: str) -> str:
    """Return a page in ``docs``, or just one of its sections if given as ``name.md#Heading``."""
    name, _, heading = page.partition("#")
    text = (TOP / "docs" / name).read_text()
    return text.split(f"\n## {heading}\n")[1].partition("\n## ")[0] if heading else text


def shell_blocks(page: Path, heading: str) -> list[str]:
    """Return the ``sh`` code blocks between a heading of a Markdown page and the next heading."""
    section = page.read_text().split(f"# {heading}\n")[1].split("\n##")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


def without_indexes(output: str) -> list[str]:
    """Split output into words, masking the indexes that vary between runs."""
    return INDEX.sub("N", output).split()


class Terminal:
    """Simulates a shell session by replaying setup such as ``export`` before each command."""

    def __init__(self, home: Path) -> None:
        self.jobs = ExitStack()
        self._prelude = ""
        self._started: dict[str, subprocess.Popen[bytes]] = {}
        others = ("KVORUM_", "CONSUL_", "XDG_")
        self._environ = {key: os.environ[key] for key in os.environ if not key.startswith(others)}
        self._environ |= {"HOME": str(home), "PATH": f"{sys.prefix}/bin:{os.environ['PATH']}"}

    def type(self, command: str, expected: str = "") -> str:
        """Run a command. If ``expected`` is given, retry until the output matches.

        :returns: stdout and stderr, or an empty string for a background job.
        """
        if command.startswith(("export ", "unset ", "umask ", "mkdir ")):
            self._prelude += f"{command}\n"
        elif command.endswith("&"):
            argv = ["bash", "-ec", f"{self._prelude}exec env {command.removesuffix('&')}"]
            job = self.jobs.enter_context(subprocess.Popen(argv, cwd=TOP, env=self._environ))
            self.jobs.callback(job.terminate)
            self._started |= {f"%{word}": job for word in command.split()}
        elif command.startswith("kill "):
            for name in command.split()[1:]:
                self._started[name].terminate()
                self._started[name].wait()
        elif not command.startswith(". "):
            runs: list[subprocess.CompletedProcess[str]] = []

            def is_done() -> bool:
                runs.append(self._run(command))
                return not expected or without_indexes(runs[-1].stdout) == without_indexes(expected)

            with suppress(WaitTimeout):
                wait_until(is_done, command)
            done = runs[-1]
            assert done.returncode == 0, str(done)
            assert not expected or without_indexes(done.stdout) == without_indexes(expected), done
            return done.stdout + done.stderr
        return ""

    def _run(self, command: str) -> subprocess.CompletedProcess[str]:
        argv = ["bash", "-ec", self._prelude + command]
        return subprocess.run(
            argv, cwd=TOP, env=self._environ, capture_output=True, text=True, check=False
        )
