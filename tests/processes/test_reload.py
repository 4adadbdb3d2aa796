"""Tests for reloading server settings through SIGHUP, the HTTP API, and the CLI."""

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import requests

from tests.support.cluster import RELAXED_TIMEOUTS, Cluster, Node
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(180)]

DEFAULT_VALUE_BYTES = 524_288


class Files:
    """A settings file for each node of a cluster."""

    def __init__(self, cluster: Cluster) -> None:
        for node in cluster.nodes:
            self.path(node).write_text("")
            node.environ["KVORUM_CONFIG_FILE"] = str(self.path(node))

    def path(self, node: Node) -> Path:
        """The file of a node."""
        return node.data_dir.with_suffix(".toml")

    def write(self, node: Node, text: str) -> None:
        """Replace a node's file."""
        self.path(node).write_text(text)


@pytest.fixture
def made(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[tuple[Cluster, Files]]:
    """Create unstarted nodes with a settings file each. The parameter sets the count (default
    3).
    """
    cluster = Cluster(tmp_path, getattr(request, "param", 3), RELAXED_TIMEOUTS)
    try:
        yield cluster, Files(cluster)
    finally:
        cluster.kill_all()


def reload(node: Node) -> requests.Response:
    """Ask a node to read its settings again."""
    return requests.put(f"{node.url}/v1/agent/reload", timeout=20)


def in_force(node: Node) -> dict[str, Any]:
    """Return the effective settings reported by a node's web worker."""
    told: dict[str, Any] = requests.get(f"{node.url}/v1/agent/self", timeout=30).json()[
        "DebugConfig"
    ]["Settings"]
    return told


def number(node: Node, name: str) -> float:
    """Return one of the agent's metrics."""
    lines = requests.get(f"{node.url}/metrics", timeout=30).text.splitlines()
    return next(
        (float(line.split()[1]) for line in lines if line.startswith(f"kvorum_{name} ")), -1.0
    )


class Writers:
    """One writer per node, each using its own keys and recording acknowledged writes."""

    def __init__(self, nodes: list[Node]) -> None:
        self.acknowledged: dict[str, bytes] = {}
        self.refused: list[str] = []
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=(node,)) for node in nodes]
        for thread in self._threads:
            thread.start()

    def _write(self, node: Node) -> None:
        count = 0
        while not self._stop.wait(0.05):
            key = f"{node.name}/{count}"
            value = b"%d" % count
            answer = node.put(key, value)
            if answer.text == "true":
                self.acknowledged[key] = value
            else:
                self.refused.append(f"{node.name}: {answer.status_code} {answer.text}")
            count += 1

    def finish(self) -> None:
        """Stop writing."""
        self._stop.set()
        for thread in self._threads:
            thread.join()


def test_reloading_server_settings_under_load_neither_fails_nor_loses_a_write(
    made: tuple[Cluster, Files],
) -> None:
    """With all three reload methods, valid files apply immediately and invalid ones change
    nothing.
    """
    cluster, files = made
    cluster.start_all()
    writers = Writers(cluster.nodes)
    try:
        for turn, node in enumerate(cluster.nodes, 1):
            files.write(
                node,
                f"kv_value_bytes_max = {4_000 + turn}\nraft_heartbeat_ms = {20 * turn}\nlog_level ="
                " 'debug'\n",
            )
        first, second, third = cluster.nodes
        answer = reload(first)
        assert (answer.status_code, answer.content, answer.headers.get("Content-Type")) == (
            200,
            b"",
            None,
        )
        os.kill(second.process.pid, signal.SIGHUP)
        argv = [sys.executable, "-m", "kvorum", "reload", "--http-addr", third.url]
        assert subprocess.run(argv, capture_output=True, check=False, timeout=60).returncode == 0
        for turn, node in enumerate(cluster.nodes, 1):
            wait_until(lambda node=node: number(node, "config_reloads_total") == 1, "the reload")
            wait_until(
                lambda node=node: '"level": "debug"' in node.log(), "a line of the new level"
            )
            wait_until(
                lambda node=node: in_force(node)["kv_value_bytes_max"] != DEFAULT_VALUE_BYTES,
                "the worker has the new settings",
            )
            assert node.put("a", b"x" * (4_001 + turn)).status_code == 413
            assert node.put("a", b"x" * (4_000 + turn)).text == "true"
            assert f"raft_heartbeat_ms: 100 -> {20 * turn}" in node.log()
        for node in cluster.nodes:
            before = in_force(node)
            files.write(
                node,
                "kv_value_bytes_max = 5000\nlog_level = 'loud'\nspeed = 9\nraft_heartbeat_ms ="
                " 400\n",
            )
            answer = reload(node)
            assert (answer.status_code, answer.headers["X-Kvorum-Outcome"]) == (500, "rejected")
            assert "log_level: 'loud'" in answer.text
            assert f"speed: no such setting (from {files.path(node)})" in answer.text
            files.write(node, "kv_value_bytes_max = 5000\nworkers = 2\ndatacenter = 'dc2'\n")
            os.kill(node.process.pid, signal.SIGHUP)
            wait_until(
                lambda node=node: number(node, "config_reload_failures_total") == 2, "the refusal"
            )
            assert "workers: can't change from 1 to 2 without a restart" in node.log()
            assert in_force(node) == before
            assert node.put("a", b"x" * 5_000).status_code == 413
            assert number(node, "config_last_reload_successful") == 0
        wait_until(lambda: len(writers.acknowledged) > 30, "the writers have written")
    finally:
        writers.finish()
    assert writers.refused == []
    for node in cluster.nodes:
        held = requests.get(f"{node.url}/v1/kv/?keys&consistent", timeout=20).json()
        assert writers.acknowledged.keys() <= set(held)


@pytest.mark.parametrize("made", [1], indirect=True)
def test_a_worker_restarted_after_a_reload_uses_the_reloaded_settings(
    made: tuple[Cluster, Files],
) -> None:
    """Covers both a killed worker and one that Gunicorn recycles."""
    cluster, files = made
    cluster.start_all()
    node = cluster.nodes[0]
    files.write(node, "kv_value_bytes_max = 10\n")
    assert reload(node).status_code == 200
    # This edit is never reloaded, so a new worker must not pick it up.
    files.write(node, "kv_value_bytes_max = 20\n")
    old = node.worker_pids()
    for pid in old:
        os.kill(pid, signal.SIGKILL)
    wait_until(
        lambda: node.worker_pids() and not set(node.worker_pids()) & set(old), "a new worker"
    )
    wait_until(node.ready, "it serves")
    for _attempt in range(5):
        assert node.put("a", b"x" * 11).status_code == 413
        assert node.put("a", b"x" * 10).text == "true"
    assert in_force(node)["kv_value_bytes_max"] == 10
    assert node.terminate() == 0
    node.start()
    wait_until(node.ready, "the node is back")
    assert in_force(node)["kv_value_bytes_max"] == 20
