"""Run the examples on a Markdown page and fill in the output that they really produce.

Two kinds of code blocks are examples:

* In a ``console`` block, a command starts with ``$`` and continues for as long as a quote is open
  or a line ends with a backslash. Its output follows it. Variables carry over to later commands.
* A ``python`` block is a complete program. Its output is in the ``text`` block right after it.
"""

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from service.domain.acl import rules
from tests.support.cluster import Cluster
from tests.support.polling import WAIT_TIMEOUT_SECONDS, wait_until

FIRST_DOCUMENTED_PORT = 8501
STOP_NODES = "docker compose stop "
CODE_BLOCK = re.compile(
    r"^```(?P<language>\w*)\n(?P<code>.*?)^```\n(?:\n```text\n.*?^```\n)?", re.MULTILINE | re.DOTALL
)

# Index 0 and the built-in IDs have fixed meanings, so they must match exactly.
INDEX = re.compile(
    r"""(?P<label>
        "(?:CreateIndex|ModifyIndex|modify_index|index)":\ ?
        | X-(?:Consul|Kvorum)-Index:\ | ETag:\ "
        | ModifyIndex\ is\ | modify\ index\ | \ !=\ | reset\ index:\ )
    (?P<value>[1-9]\d*)""",
    re.VERBOSE,
)
UUID = re.compile(r"(?P<label>\b)(?!0{8}-)(?P<value>[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})")
# The hash of a token or role depends on the random IDs that it links to.
HASH = re.compile(r'(?P<label>"Hash": ?")(?P<value>[\w+/]{43}=)')
TIME = re.compile(
    r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?Z"
    r"|(?<=Date: ).* GMT"
    r"|(?<=; expires at ).*"
    r"|(?<=X-Consul-Lastcontact: )[1-9]\d*"
)


def normalize(page: str) -> str:
    """Replace the indexes, IDs, and times that vary between runs with placeholders.

    Indexes and IDs are numbered by first appearance, so two pages only normalize to the same text
    if they agree on which values are equal.
    """
    numbers: dict[str, int] = {}

    def placeholder(match: re.Match[str]) -> str:
        number = numbers.setdefault(match["value"], len(numbers))
        return f"{match['label']}<{number}>"

    for pattern in (INDEX, UUID, HASH):
        page = pattern.sub(placeholder, page)
    return TIME.sub("<time>", page)


def commands(block: str) -> Iterator[str]:
    """Yield the commands in a console block, without their prompts or output."""
    lines = iter(block.splitlines())
    for line in lines:
        if line.startswith("$ "):
            command = line.removeprefix("$ ")
            while not _is_complete(command):
                command += "\n" + next(lines)
            yield command


def _is_complete(command: str) -> bool:
    try:
        shlex.split(command)
    except ValueError:
        return False
    return True


class ExampleRunner:
    """Runs examples against a cluster that stands in for the one in the quickstart.

    :param directory: the working directory for the examples.
    :param variables: environment variables that the page asks the reader to set.
    """

    def __init__(self, cluster: Cluster, directory: Path, **variables: str) -> None:
        self._cluster = cluster
        self._directory = directory
        self._environ = {"PATH": os.environ["PATH"], "CURL_HOME": str(directory), **variables}
        # curl only hides its progress meter by default when it writes to a terminal.
        (directory / ".curlrc").write_text("no-progress-meter\n")

    def render(self, page: str) -> str:
        """Run a page's examples in order, and return the page with their actual output."""
        return CODE_BLOCK.sub(self._render_block, page)

    def _render_block(self, block: re.Match[str]) -> str:
        language, code = block["language"], block["code"]
        if language == "console":
            transcript = "".join(f"$ {line}\n{self._shell(line)}" for line in commands(code))
            return f"```console\n{transcript}```\n"
        if language == "python":
            return f"```python\n{code}```\n\n```text\n{self._run([sys.executable], code)}```\n"
        if language == "hcl":
            assert rules.read(code, strict=True)
            assert not rules.unknown_resources(code)
            return block[0]
        raise AssertionError(f"can't check this block; use console, python, or hcl:\n{block[0]}")

    def _shell(self, command: str) -> str:
        if command.startswith(STOP_NODES):
            self._lose_quorum(command.removeprefix(STOP_NODES).split())
            return ""
        bash = ["bash", "-o", "allexport", "-euo", "pipefail"]
        output = self._run(bash, f"{command}\nenv -0 > environ")
        variables = (self._directory / "environ").read_text().rstrip("\0").split("\0")
        self._environ = dict(variable.split("=", 1) for variable in variables)
        return output

    def _run(self, interpreter: list[str], code: str) -> str:
        for port, node in enumerate(self._cluster.nodes, FIRST_DOCUMENTED_PORT):
            code = code.replace(f"http://127.0.0.1:{port}", node.url)
        # With a pipe instead of a file, we'd have to wait for background commands to finish.
        path = self._directory / "output"
        with path.open("w") as file:
            result = subprocess.run(
                [*interpreter, "-c", code],
                cwd=self._directory,
                env=self._environ,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                timeout=WAIT_TIMEOUT_SECONDS,
                check=False,
            )
        output = path.read_text()
        assert result.returncode == 0, f"{code}\nexited with {result.returncode}:\n{output}"
        return "".join(f"{line}\n" for line in output.splitlines())

    def _lose_quorum(self, names: list[str]) -> None:
        """Kill the named nodes, and wait until the only survivor knows that there's no leader."""
        (survivor,) = (node for node in self._cluster.nodes if node.name not in names)
        for node in self._cluster.nodes:
            if node is not survivor:
                node.kill()
        wait_until(
            lambda: survivor.get("any", "stale").headers["X-Consul-KnownLeader"] == "false",
            f"{survivor.name} has no leader",
        )
