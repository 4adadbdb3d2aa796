"""``kvorum dev`` with real agents and web servers, used through the command line."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import requests

from kvorum import Client
from service.supervisor.processes import child_pids
from tests.support.cluster import RELAXED_TIMEOUTS
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.slow]
KVORUM = (sys.executable, "-m", "kvorum")
Alive = Callable[[int], bool]
WAIT_SECONDS = 60.0
"""A generous timeout, since stopping a cluster can take more than 10 seconds."""


class Cluster:
    """A running ``kvorum dev`` and the nodes that it printed."""

    def __init__(self, directory: Path, port: int, count: int) -> None:
        self.directory = directory
        environ = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("KVORUM_", "CONSUL_"))
        }
        options = ["--data-dir", str(directory), "--port", str(port), "--nodes", str(count)]
        self.process = subprocess.Popen(
            [*KVORUM, "dev", *options, "--json"],
            env=environ | RELAXED_TIMEOUTS,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        assert self.process.stdout is not None
        lines = [self.process.stdout.readline() for _node in range(count)]
        assert all(lines), self.process.communicate()[1]
        self.nodes: list[dict[str, Any]] = [json.loads(line) for line in lines]

    def run(self, node: int, *arguments: str) -> tuple[int, bytes, str]:
        """Run a CLI command against one node."""
        done = subprocess.run(
            [*KVORUM, *arguments, "--http-addr", self.nodes[node]["api"]],
            capture_output=True,
            check=False,
            timeout=60,
        )
        return done.returncode, done.stdout, done.stderr.decode()

    def wait_for_answer(self, node: int, path: str) -> None:
        """Wait until one node responds to a GET with status 200."""
        url = self.nodes[node]["api"] + path
        wait_until(lambda: requests.get(url, timeout=WAIT_SECONDS).ok, url)

    def pids(self, node: int) -> list[int]:
        """Return a node's process IDs."""
        pids = self.nodes[node]["pids"]
        return [pids["supervisor"], pids["agent"], *pids["workers"]]

    def leader(self) -> int:
        """Return the leader's position in the node list."""
        with Client(self.nodes[0]["api"]) as client:
            address = client.leader()
        return next(
            position
            for position, node in enumerate(self.nodes)
            if node["peer"] == f"https://{address}"
        )


@contextmanager
def dev(directory: Path, port: int, count: int = 3) -> Iterator[Cluster]:
    """Run ``kvorum dev``, and kill leftover processes afterward."""
    running = Cluster(directory, port, count)
    try:
        yield running
    finally:
        if running.process.poll() is None:
            running.process.kill()
            running.process.communicate()
        for log in sorted(directory.glob("*/node.log")):
            print(f"--- {log.parent.name}\n{log.read_text(errors='replace')[-4000:]}")  # noqa: T201 - pytest shows it when the test failed


@pytest.fixture
def cluster(tmp_path: Path, port: int) -> Iterator[Cluster]:
    """Three nodes that a test may kill."""
    with dev(tmp_path / "cluster", port) as running:
        yield running


def test_imported_keys_survive_the_death_of_the_leader(
    cluster: Cluster, tmp_path: Path, alive: Alive
) -> None:
    files = tmp_path / "files"
    files.mkdir()
    for number in range(60):
        (files / f"f{number}").write_bytes(os.urandom(number * 37))
    code, out, err = cluster.run(1, "kv", "import", str(files), "--prefix", "p/", "-o", "json")
    assert (code, json.loads(out)["written"]) == (0, 60), err
    leader = cluster.leader()
    survivor = (leader + 1) % 3
    os.kill(cluster.nodes[leader]["pids"]["supervisor"], signal.SIGKILL)
    for pid in cluster.pids(leader):
        wait_until(lambda pid=pid: not alive(pid), f"the end of {pid}")
    cluster.wait_for_answer(survivor, "/v1/kv/p/f1?consistent")
    code, _out, err = cluster.run(
        survivor,
        "kv",
        "export",
        "p/",
        "--format",
        "dir",
        "--to",
        str(tmp_path / "out"),
        "--consistent",
    )
    assert code == 0, err
    assert {path.name: path.read_bytes() for path in files.iterdir()} == {
        path.name: path.read_bytes() for path in (tmp_path / "out").iterdir()
    }
    assert cluster.run(survivor, "kv", "put", "after", "the leader's death")[0] == 0
    dead = cluster.nodes[leader]
    with subprocess.Popen(
        dead["argv"], env=dead["env"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    ) as again:
        cluster.wait_for_answer(leader, "/readyz")
        assert cluster.run(leader, "healthcheck", "--ready")[0] == 0
        assert cluster.run(leader, "kv", "get", "after")[1] == b"the leader's death"
        again.terminate()
        assert again.wait(WAIT_SECONDS) == 0
    cluster.process.send_signal(signal.SIGINT)
    _output, told = cluster.process.communicate(timeout=WAIT_SECONDS)
    assert cluster.process.returncode == 0, told
    assert not any(alive(pid) for node in range(3) for pid in cluster.pids(node))


def test_killed_worker_is_replaced_and_killing_the_dev_command_ends_all_processes(
    tmp_path: Path, port: int, alive: Alive
) -> None:
    with dev(tmp_path, port, 1) as cluster:
        supervisor, _agent, worker = cluster.pids(0)
        os.kill(worker, signal.SIGKILL)
        wait_until(lambda: not alive(worker), "the worker's end")
        cluster.wait_for_answer(0, "/readyz")
        assert "docs/operations/nodes.md#memory" in (tmp_path / "n1/node.log").read_text()
        pids = [supervisor]
        for pid in pids:
            pids += child_pids(pid)
        assert len(pids) == 4
        cluster.process.kill()
        cluster.process.communicate()
        wait_until(lambda: not any(map(alive, pids)), "the end of all processes")
