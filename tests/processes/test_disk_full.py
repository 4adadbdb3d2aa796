"""Tests that nodes recover automatically from full disks without losing acknowledged writes."""

import base64
import threading
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import requests

from tests.support.cluster import RELAXED_TIMEOUTS, Cluster, Node
from tests.support.polling import wait_until
from tests.support.small_disk import fill, fill_all_but, small_disk

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.timeout(240)]

DISK_MEBIBYTES = 96
"""Without ballast, a leader needs room for its state and two copies (27 MB), its log (10 MB), and a
write-ahead log whose size depends on timing (3 to 20 MB).
"""
VALUE_BYTES = 4_000


@pytest.fixture
def disks(tmp_path: Path) -> Iterator[list[Path]]:
    """A file system for each of three nodes."""
    with ExitStack() as stack:
        yield [
            stack.enter_context(small_disk(tmp_path / "disks" / f"n{number}", DISK_MEBIBYTES))
            for number in (1, 2, 3)
        ]


def use_disk(node: Node, disk: Path, socket_directory: Path) -> None:
    """Configure a node to keep its data on a disk."""
    node.data_dir = disk / node.name
    node.environ |= {
        "KVORUM_DATA_DIR": str(node.data_dir),
        "KVORUM_SOCKET_PATH": str(socket_directory / f"{node.name}.sock"),
    }


@pytest.fixture
def cluster(tmp_path: Path, disks: list[Path], request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Start three nodes on separate disks. The fixture parameter supplies their settings."""
    made = Cluster(tmp_path, settings=RELAXED_TIMEOUTS | getattr(request, "param", {}))
    for node, disk in zip(made.nodes, disks, strict=True):
        use_disk(node, disk, tmp_path)
    try:
        made.start_all()
        yield made
    finally:
        made.kill_all()


class Writers:
    """Writes unique keys to every node and records which were acknowledged or rejected."""

    def __init__(self, nodes: list[Node], pause_seconds: float = 0.02) -> None:
        self._pause_seconds = pause_seconds
        self.acknowledged: dict[str, bytes] = {}
        self.rejected: set[str] = set()
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=(node,)) for node in nodes]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Stop all writers."""
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def wait_for(self, count: int) -> None:
        """Wait until ``count`` more writes have been acknowledged."""
        target = len(self.acknowledged) + count
        wait_until(lambda: len(self.acknowledged) >= target, "writes are acknowledged")

    def _write(self, node: Node) -> None:
        number = 0
        while not self._stop.wait(self._pause_seconds):
            number += 1
            key = f"{node.name}/{number}"
            value = f"{key}:".encode() * (VALUE_BYTES // (len(key) + 1))
            with suppress(requests.RequestException):
                answer = node.put(key, value, seconds=20)
                if answer.text == "true":
                    self.acknowledged[key] = value
                elif answer.headers.get("X-Kvorum-Outcome") == "rejected":
                    self.rejected.add(key)
                    self._stop.wait(0.05)


def is_waiting(node: Node) -> bool:
    """Return whether the node reports that it's waiting for disk space."""
    return "disk full" in node.unready_reason()


def check_everything(cluster: Cluster, writers: Writers) -> None:
    """Check that acknowledged writes exist, rejected writes don't, and all replicas match."""
    assert writers.acknowledged
    for node in cluster.nodes:
        held = {
            row["Key"]: base64.b64decode(row["Value"])
            for row in requests.get(f"{node.url}/v1/kv/?recurse&consistent", timeout=30).json()
        }
        assert not [key for key, value in writers.acknowledged.items() if held.get(key) != value]
        assert not writers.rejected & held.keys()
    assert cluster.nodes[0].compare_replicas() == "equal"


@pytest.mark.parametrize("full", ["leader", "all"])
def test_nodes_recover_when_disk_space_returns(
    cluster: Cluster, disks: list[Path], full: str
) -> None:
    """Nodes with full disks report it and serve their existing data. Any remaining quorum
    continues.
    """
    leader = cluster.leader()
    nodes = cluster.nodes if full == "all" else [leader]
    pids = [node.agent_pid() for node in nodes]
    assert leader.put("before", b"1").text == "true"
    for node in nodes:
        wait_until(
            lambda node=node: node.get("before", "raw&stale").content == b"1", "it is everywhere"
        )  # type: ignore[misc]  # uses the loop variable
    writers = Writers(cluster.nodes)
    try:
        ballast = [fill(disks[cluster.nodes.index(node)]) for node in nodes]
        # Two full disks break the quorum, so the third node has nothing left to write.
        if full == "all":
            wait_until(
                lambda: sum(map(is_waiting, nodes)) >= 2, "two nodes say that their disks are full"
            )
        else:
            wait_until(lambda: is_waiting(leader), "the leader says that its disk is full")
        waiting = [node for node in nodes if is_waiting(node)]
        for node in waiting:
            assert requests.get(f"{node.url}/livez", timeout=30).status_code == 200
            assert node.get("before", "raw&stale").content == b"1"
        if len(nodes) == 1:
            rest = [node for node in cluster.nodes if node not in nodes]
            writers.wait_for(20)
            rest[0].store("meanwhile", b"1")
        for file in ballast:
            file.unlink()
        for node in cluster.nodes:
            wait_until(
                node.ready,
                f"{node.name} is ready again; its log ends with: {node.log()[-2000:]}",
            )
        writers.wait_for(20)
    finally:
        writers.stop()
    assert [node.agent_pid() for node in nodes] == pids, "no process has ended"
    check_everything(cluster, writers)
    assert all("Traceback" not in node.log() for node in cluster.nodes)


SHORT_LOG = {"KVORUM_RAFT_SNAPSHOT_THRESHOLD_ENTRIES": "40", "KVORUM_RAFT_TRAILING_ENTRIES": "4"}


def leave_room_in_files(node: Node) -> None:
    """Write and delete a lot of data, so that every node's databases can be written in place.

    As in a cluster that has run for a while, the first thing to fail on a full disk is then a new
    file, in the middle of a checkpoint.
    """
    for number in range(8):
        node.store(f"padding/{number}", bytes(400_000))
    requests.delete(f"{node.url}/v1/kv/padding/?recurse", timeout=30).raise_for_status()


@pytest.mark.timeout(1200)
def test_nodes_that_share_a_disk_survive_filling_it_repeatedly(tmp_path: Path) -> None:
    """All nodes run out of space together, as with Docker Compose, so none can repair another.

    Traffic is light because SQLite only resets its WAL if no write overlaps the checkpoint.
    """
    cluster = Cluster(tmp_path, settings=RELAXED_TIMEOUTS | SHORT_LOG)
    with small_disk(tmp_path / "disk", 3 * DISK_MEBIBYTES) as disk, ExitStack() as stack:
        for node in cluster.nodes:
            use_disk(node, disk, tmp_path)
        stack.callback(cluster.kill_all)
        cluster.start_all()
        url = cluster.leader().url
        requests.put(f"{url}/v1/retention", json={"Bytes": 2**20}, timeout=30).raise_for_status()
        writers = Writers(cluster.nodes, pause_seconds=0.15)
        stack.callback(writers.stop)
        for restart in [cluster.kill_all, cluster.stop_all] * 5:
            leave_room_in_files(cluster.leader())
            writers.wait_for(50)
            ballast = fill(disk)
            # Keep filling, because a node that pauses frees some space by closing its files.
            wait_until(
                lambda: fill(disk) and sum(map(is_waiting, cluster.nodes)) >= 2,
                "a majority of the nodes pause",
                120,
            )
            ballast.unlink()
            cluster.wait_ready()
            writers.wait_for(3)
            restart()
            cluster.start_all()
            assert not [node.name for node in cluster.nodes if "failed its checksum" in node.log()]
        writers.stop()
        check_everything(cluster, writers)
        assert not list(disk.glob("*/damaged-*"))


@pytest.mark.parametrize("cluster", [SHORT_LOG], indirect=True)
@pytest.mark.parametrize("full", ["sender", "receiver"])
def test_a_lagging_follower_receives_a_snapshot_once_disk_space_is_freed(
    cluster: Cluster, disks: list[Path], full: str
) -> None:
    """The full disk is either the leader's or the follower's. Neither process exits."""
    late = cluster.kill_follower()
    leader = cluster.leader()
    values = {f"key/{number}": bytes([number % 256]) * 100_000 for number in range(90)}
    for key, value in values.items():
        assert leader.put(key, value).text == "true"
    wait_until(lambda: leader.status()["node"]["snapshot_index"] > 20, "the log is shortened")
    for number in range(100):  # their checkpoints bring the files to their final sizes
        assert leader.put("small", b"%d" % number).text == "true"
    # Enough to run, too little for a copy of 9 MB.
    ballast = fill_all_but(disks[cluster.nodes.index(leader if full == "sender" else late)], 6)
    late.start()
    if full == "sender":
        wait_until(
            lambda: "postponing snapshot for" in leader.log(),
            "the leader says that there is no room for it",
        )
    else:
        wait_until(
            lambda: "snapshot transfer from" in late.log() or is_waiting(late),
            "the snapshot was refused for want of room",
        )
    assert leader.put("meanwhile", b"1").text == "true"
    pids = [node.agent_pid() for node in cluster.nodes]
    ballast.unlink()
    wait_until(
        late.ready,
        f"the follower is ready; its log ends with: {late.log()[-2000:]}",
    )
    wait_until(
        lambda: late.get("meanwhile", "raw&stale").content == b"1",
        "the follower has caught up",
    )
    assert all(late.get(key, "raw&stale").content == value for key, value in values.items())
    assert [node.agent_pid() for node in cluster.nodes] == pids
    assert cluster.leader() is leader
