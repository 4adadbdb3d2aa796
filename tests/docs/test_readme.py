"""Tests that the commands in README.md work as printed."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum import Client
from tests.support.cluster import Cluster, running
from tests.support.polling import wait_until

TOP = Path(__file__).parents[2]
pytestmark = pytest.mark.processes

README = (TOP / "README.md").read_text(encoding="utf-8")
BLOCK = re.compile(r"^```sh\n(.*?)^```$", re.MULTILINE | re.DOTALL)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Start three nodes to substitute for ``make run``."""
    with running(tmp_path) as made:
        yield made


def block_with(word: str, cluster: Cluster) -> str:
    """Return the first code block that contains a word, using the test cluster's addresses."""
    block: str = next(found for found in BLOCK.findall(README) if word in found)
    for number, node in enumerate(cluster.nodes):
        block = block.replace(f"127.0.0.1:{8501 + number}", node.url.removeprefix("http://"))
    return block


def plain_environ() -> dict[str, str]:
    """Return the environment without the variables that point to a cluster."""
    return {k: v for k, v in os.environ.items() if not k.startswith(("KVORUM_", "CONSUL_"))}


def test_the_example_app_returns_to_its_old_value_after_a_failed_rollout(
    cluster: Cluster, tmp_path: Path
) -> None:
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
            wait_until(
                lambda: any(not found.unregistered for found in client.clients("myapp/").clients),
                "the program registers",
            )
            shell.stdin.write(block_with("kvorum apply", cluster).encode())
            wait_until(lambda: "became unhealthy" in log.read_text(), "the change is withdrawn")
            wait_until(lambda: "=2) -> App(pool_size=20)" in log.read_text(), "the value returns")
        finally:
            os.killpg(shell.pid, signal.SIGKILL)
