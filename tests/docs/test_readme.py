"""The commands of README.md do what it says, typed as they stand there."""

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum import Client
from tests.support.cluster import Cluster, running, wait_until

TOP = Path(__file__).parents[2]
pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(
        shutil.which("curl") is None,
        reason="curl is not installed: the commands of README.md can't be typed",
    ),
]

README = (TOP / "README.md").read_text(encoding="utf-8")
MARK = "-- done --"
BLOCK = re.compile(r"^```sh\n(.*?)^```$", re.MULTILINE | re.DOTALL)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes in place of those of `make run`."""
    with running(tmp_path) as made:
        yield made


def block_with(word: str, cluster: Cluster) -> str:
    """The first block of commands that contains a word, with the addresses of a cluster."""
    block: str = next(found for found in BLOCK.findall(README) if word in found)
    for number, node in enumerate(cluster.nodes):
        block = block.replace(f"127.0.0.1:{8501 + number}", node.url.removeprefix("http://"))
    return block


def plain_environ() -> dict[str, str]:
    """The variables of this process, without those that name a cluster."""
    return {k: v for k, v in os.environ.items() if not k.startswith(("KVORUM_", "CONSUL_"))}


def follow(word: str, cluster: Cluster, prelude: str, **variables: str) -> None:
    """Run the first block that contains a word, at the top of the repository. Each command must
    succeed, and print what its comment says.
    """
    block = block_with(word, cluster).replace(".venv/bin/kvorum", f"{sys.executable} -P -m kvorum")
    lines = [line.partition("  # ") for line in block.splitlines()]
    script = "\n".join(f"{command}\necho {MARK}" for command, _, _ in lines)
    done = subprocess.run(
        ["bash", "-ec", f"{prelude}\n{script}"],
        cwd=TOP,
        env=plain_environ() | variables,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    printed = zip(done.stdout.split(MARK), lines, strict=False)
    pairs = [(output.strip(), comment) for output, (_, _, comment) in printed if comment]
    assert pairs
    assert [output for output, _ in pairs] == [comment for _, comment in pairs]


def test_the_commands(cluster: Cluster) -> None:
    """The requests work, and so does the import of the example. Processes take the place of the
    containers here; ``tests/docker/test_compose.py`` runs their block with containers.
    """
    follow("curl", cluster, "docker() { :; }")
    follow("kv import", cluster, "", KVORUM_HTTP_ADDR=cluster.nodes[0].url)


def test_the_own_application(cluster: Cluster, tmp_path: Path) -> None:
    """The program tries the bad value, and returns to the stored one."""
    (tmp_path / "app.py").write_text(re.findall(r"```python\n(.*?)```", README, re.DOTALL)[0])
    (tmp_path / ".venv").symlink_to(sys.prefix)
    log = tmp_path / "terminal.log"
    with (
        log.open("w") as output,
        Client(cluster.nodes[0].url) as client,
        subprocess.Popen(
            ["bash"],
            cwd=tmp_path,
            env=plain_environ() | {"KVORUM_COPY_DIR": str(tmp_path), "PYTHONUNBUFFERED": "1"},
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
            bufsize=0,
            process_group=0,
        ) as shell,
    ):
        try:
            assert shell.stdin is not None
            shell.stdin.write(block_with("python app.py", cluster).encode())
            wait_until(lambda: client.clients("myapp/").clients, "the program reports")
            shell.stdin.write(block_with("kvorum apply", cluster).encode())
            wait_until(lambda: "turned unhealthy" in log.read_text(), "the change is withdrawn")
            wait_until(lambda: "=2) -> App(pool_size=20)" in log.read_text(), "the value returns")
        finally:
            os.killpg(shell.pid, signal.SIGKILL)
