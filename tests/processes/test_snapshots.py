"""Tests that snapshot restores are atomic, even if nodes are killed partway through."""

import io
import os
import random
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest
import requests

from kvorum import Client
from kvorum.cli.keys import import_command
from kvorum.snapshots.container import Writer
from service.features.backup import consul_records
from tests.support.cluster import Cluster, Node
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.timeout(300)]

KEYS = 3_000


def fill(node: Node, marker: str) -> None:
    """Write thousands of keys with the same marker, removing the keys with any other marker."""
    body = [{"KV": {"Verb": "delete-tree", "Key": "k/"}}]
    requests.put(f"{node.url}/v1/txn", json=body, timeout=30).raise_for_status()
    for start in range(0, KEYS, 60):
        operations = [
            {"KV": {"Verb": "set", "Key": f"k/{marker}/{number}", "Value": "djE="}}
            for number in range(start, start + 60)
        ]
        requests.put(f"{node.url}/v1/txn", json=operations, timeout=30).raise_for_status()


def state(node: Node) -> tuple[str, int]:
    """Return the markers and key count in a node's local state."""
    names = requests.get(f"{node.url}/v1/kv/k/?keys&stale", timeout=30).json()
    return "+".join(sorted({name.split("/")[1] for name in names})), len(names)


class Watcher:
    """Continuously polls every node's local state.

    :ivar seen: every state observed.
    """

    def __init__(self, nodes: list[Node]) -> None:
        self.seen: set[tuple[str, int]] = set()
        self._stopping = threading.Event()
        self._pool = ThreadPoolExecutor(len(nodes))
        self._running = [self._pool.submit(self._look, node) for node in nodes]

    def _look(self, node: Node) -> None:
        while not self._stopping.wait(0.1):
            with suppress(requests.RequestException, ValueError):
                self.seen.add(state(node))

    def stop(self) -> None:
        """Stop polling and re-raise any polling error."""
        self._stopping.set()
        self._pool.shutdown()
        for future in self._running:
            future.result()


def send(node: Node, archive: bytes) -> requests.Response | None:
    """Restore a snapshot through a node. Return None if the connection drops."""
    try:
        return requests.put(f"{node.url}/v1/snapshot", data=archive, timeout=120)
    except requests.RequestException:
        return None


@pytest.mark.parametrize("whom", ["leader", "follower", "worker"])
def test_restore_is_atomic_if_a_node_is_killed(
    shared: Cluster, whom: str, request: pytest.FixtureRequest
) -> None:
    """Readers only ever see the complete old or new state, and all nodes converge."""
    seed = int.from_bytes(os.urandom(4), "big")
    print(f"seed {seed}")  # noqa: T201  # reproduces the kill timing
    draw = random.Random(seed)
    leader = shared.leader()
    through = shared.followers()[0]
    victim = {"leader": leader, "follower": shared.followers()[1], "worker": through}[whom]
    fill(leader, "new")
    archive = requests.get(f"{through.url}/v1/snapshot", timeout=60).content
    fill(leader, "old")
    for node in shared.nodes:
        wait_until(lambda node=node: state(node) == ("old", KEYS), f"{node.name} has the old state")
    watcher = Watcher(shared.nodes)
    request.addfinalizer(watcher.stop)
    with ThreadPoolExecutor(1) as pool:
        job = pool.submit(send, through, archive)
        time.sleep(draw.uniform(0.0, 0.6))
        if whom == "worker":
            for pid in victim.worker_pids():
                os.kill(pid, signal.SIGKILL)
        else:
            victim.kill()
        answer = job.result()
    if whom != "worker":
        victim.start()
    shared.wait_ready()
    expected = {("old", KEYS), ("new", KEYS)}
    if answer is not None and answer.status_code == 200:
        expected = {("new", KEYS)}
    elif answer is not None and answer.headers.get("X-Kvorum-Outcome") == "rejected":
        expected = {("old", KEYS)}
    ends = wait_until(
        lambda: len(found := {state(node) for node in shared.nodes}) == 1 and found,
        "all nodes have the same state",
    )
    watcher.stop()
    assert ends <= expected
    assert watcher.seen <= {("old", KEYS), ("new", KEYS)}
    if whom == "follower":
        assert answer is not None
        assert answer.status_code == 200
    # The next restore must succeed regardless of how this one ended.
    assert (
        requests.put(f"{shared.leader().url}/v1/snapshot", data=archive, timeout=120).status_code
        == 200
    )
    for node in shared.nodes:
        wait_until(lambda node=node: state(node) == ("new", KEYS), f"{node.name} has the new state")


def test_indexes_after_a_restore_are_higher_than_those_of_the_archive(shared: Cluster) -> None:
    """The snapshot comes from another cluster.

    Imports start from the higher index, the offset survives a crash, and state checks still work.
    """
    high = 10**12
    writer = Writer(io.BytesIO())
    first = shared.nodes[0]
    writer.write(consul_records.pack_header(high))
    archive = b"".join(writer.finish(high, 1, 0))
    wait_until(lambda: send(first, archive), "the archive is restored")
    first.kill()
    first.start()
    shared.wait_ready()
    for node in shared.nodes:
        written = wait_until(partial(node.put, "a", node.name.encode()), "the key is written")
        read = wait_until(partial(first.get, "a", f"raw&index={high}"), "the key is read")
        assert read.text == node.name
        assert high < int(read.headers["X-Consul-Index"]) <= int(written.headers["X-Kvorum-Index"])
    with Client(first.url) as client:
        assert import_command._fetch_data_index(client) > high
    assert first.compare_replicas() == "equal"
