"""Tests for crashes, shutdowns, and quorum loss in a real cluster."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import requests

from tests.support.cluster import Cluster, Node
from tests.support.polling import wait_until

pytestmark = pytest.mark.processes


@pytest.mark.smoke
def test_a_write_at_one_node_is_readable_at_once_at_every_other_node(shared: Cluster) -> None:
    """Covers both default and consistent reads."""
    for number, node in enumerate(shared.nodes):
        assert node.put(f"from/{node.name}", b"value %d" % number).text == "true"
        for other in shared.nodes:
            assert other.get(f"from/{node.name}").content == b"value %d" % number
            assert other.get(f"from/{node.name}", "raw&consistent").content == b"value %d" % number


def test_no_elections_under_load(shared: Cluster) -> None:
    """The term stays the same while many clients send large and small writes."""
    before = shared.leader().status()["node"]["term"]

    def write(number: int) -> None:
        node = shared.nodes[number % 3]
        value = b"x" * (400_000 if number == 0 else 100)
        for count in range(15):
            answer = node.put(f"load/{number}-{count}", value)
            assert answer.status_code == 200, answer.text

    with ThreadPoolExecutor(24) as pool:
        list(pool.map(write, range(24)))
    assert shared.leader().status()["node"]["term"] == before


def test_agent_threads_run_under_the_linux_batch_scheduling_policy(shared: Cluster) -> None:
    """SCHED_BATCH keeps agent threads from preempting others. Web workers use the default
    policy.
    """
    node = shared.leader()
    threads = [int(path.name) for path in Path(f"/proc/{node.agent_pid()}/task").iterdir()]
    assert len(threads) >= 3
    assert {os.sched_getscheduler(thread) for thread in threads} == {os.SCHED_BATCH}
    assert {os.sched_getscheduler(worker) for worker in node.worker_pids()} == {os.SCHED_OTHER}


@pytest.mark.smoke
def test_cluster_keeps_its_data_and_accepts_writes_after_the_leader_is_killed(
    shared: Cluster,
) -> None:
    leader = shared.leader()
    leader.store("before", b"1")
    leader.kill()
    writer, reader = (node for node in shared.nodes if node is not leader)
    writer.store("after", b"2")
    assert [reader.get(key).content for key in ("before", "after")] == [b"1", b"2"]


@pytest.mark.gate
def test_acknowledged_writes_survive_the_kill_of_everything(shared: Cluster) -> None:
    """Every process gets SIGKILL under load. Each key must have its acknowledged value or a later
    one.
    """
    acknowledged: dict[str, int] = {}
    attempted: dict[str, int] = {}
    stopping = threading.Event()

    def write(number: int) -> None:
        node = shared.nodes[number % 3]
        key = f"writer/{number}"
        for value in range(1, 100_000):
            if stopping.is_set():
                return
            attempted[key] = value
            try:
                if node.put(key, b"%d" % value).status_code == 200:
                    acknowledged[key] = value
            except requests.RequestException:
                return

    with ThreadPoolExecutor(8) as pool:
        for number in range(8):
            pool.submit(write, number)
        wait_until(
            lambda: len(acknowledged) == 8 and min(acknowledged.values()) > 10,
            "every writer has written",
        )
        for node in shared.nodes:
            node.kill()
        stopping.set()
    shared.start_all()
    for key, value in acknowledged.items():
        for node in shared.nodes:
            found = int(node.get(key).text)
            assert value <= found <= attempted[key], (
                f"{key} at {node.name}: {found}, {value} was acknowledged"
            )


@pytest.mark.gate
def test_a_stopping_leader_answers_blocking_queries_and_transfers_leadership(
    shared: Cluster,
) -> None:
    """After SIGTERM, the leader exits with 0 and the others have a leader in a later term."""
    leader = shared.leader()
    index = leader.put("watched", b"1") and leader.get("watched").headers["X-Consul-Index"]
    before = leader.status()["node"]["term"]
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(leader.get, "watched", f"index={index}&wait=10m", 150)
        wait_until(lambda: _blocking_queries(leader) == 1, "the query waits")
        assert leader.terminate() == 0
        assert waiting.result().status_code == 200
        assert waiting.result().headers["Connection"] == "close"
    other = shared.followers()[0]
    other.store("after", b"x")
    assert other.status()["node"]["term"] > before


def _blocking_queries(node: Node) -> float:
    lines = requests.get(f"{node.url}/metrics", timeout=30).text.splitlines()
    return sum(
        float(line.split()[-1]) for line in lines if line.startswith("kvorum_blocking_queries")
    )


@pytest.mark.gate
def test_a_node_without_a_quorum_reports_no_leader_but_serves_stale_reads(shared: Cluster) -> None:
    """Writes and default reads are rejected, and /readyz explains why."""
    node = shared.followers()[0]
    assert node.put("kept", b"before").text == "true"
    wait_until(
        lambda: node.get("kept", "raw&stale").content == b"before",
        "the follower has applied the write",
    )
    for other in shared.nodes:
        if other is not node:
            other.kill()
    wait_until(lambda: "no leader" in node.unready_reason(), "the node says why it is not ready")
    wait_until(
        lambda: node.get("kept", "raw&stale").headers["X-Consul-KnownLeader"] == "false",
        "the worker knows no leader",
    )
    assert requests.get(f"{node.url}/livez", timeout=30).status_code == 200
    stale = node.get("kept", "raw&stale")
    assert (stale.status_code, stale.content) == (200, b"before")
    assert int(stale.headers["X-Consul-LastContact"]) > 0
    with ThreadPoolExecutor(2) as pool:
        read = pool.submit(node.get, "kept")
        write = pool.submit(node.put, "kept", b"after")
        assert (read.result().status_code, read.result().text) == (500, "No cluster leader")
        assert (write.result().status_code, write.result().text) == (500, "No cluster leader")
        assert write.result().headers["X-Kvorum-Outcome"] == "rejected"
    assert node.get("kept", "raw&stale").content == b"before"
