"""The commands of README.md do what it says, typed as they stand there."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import Cluster, running

TOP = Path(__file__).parents[2]
pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(
        shutil.which("curl") is None,
        reason="curl is not installed: the commands of README.md can't be typed",
    ),
]

MARK = "-- done --"
BLOCK = re.compile(r"^```sh\n(.*?)^```$", re.MULTILINE | re.DOTALL)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes in place of those of `make run`."""
    with running(tmp_path) as made:
        yield made


def follow(word: str, cluster: Cluster, prelude: str, **variables: str) -> None:
    """Run the first block that contains a word, at the top of the repository. Each command must
    succeed, and print what its comment says.
    """
    text = (TOP / "README.md").read_text(encoding="utf-8")
    block = next(found for found in BLOCK.findall(text) if word in found)
    for number, node in enumerate(cluster.nodes):
        block = block.replace(f"127.0.0.1:{8501 + number}", node.url.removeprefix("http://"))
    block = block.replace(".venv/bin/kvorum", f"{sys.executable} -P -m kvorum")
    environ = {
        key: value
        for key, value in os.environ.items()
        if not key.startswith(("KVORUM_", "CONSUL_"))
    }
    lines = [line.partition("  # ") for line in block.splitlines()]
    script = "\n".join(f"{command}\necho {MARK}" for command, _, _ in lines)
    done = subprocess.run(
        ["bash", "-ec", f"{prelude}\n{script}"],
        cwd=TOP,
        env=environ | variables,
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
    containers here; ``tests/docker/test_compose.py`` runs the first block with containers.
    """
    follow("curl", cluster, "docker() { :; }")
    follow("kv import", cluster, "", KVORUM_HTTP_ADDR=cluster.nodes[0].url)
