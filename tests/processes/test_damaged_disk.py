"""Tests for disk corruption on real nodes.

A node repairs itself from its log or its peers when that's safe, and stops serving otherwise.
"""

import base64
import gzip
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import requests

from raft.core.model import HardState
from raft.ports import WriteBatch
from raft.storage.sqlite import SqliteLog
from tests.support.cluster import Cluster, Node, running, total_cpu_seconds
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.timeout(300)]

KEYS = 120
MARK = b"a part of a value "
SHORT_LOG = {"KVORUM_RAFT_SNAPSHOT_THRESHOLD_ENTRIES": "20", "KVORUM_RAFT_TRAILING_ENTRIES": "2"}


def fill(node: Node) -> None:
    """Write :data:`KEYS` keys using only a few log entries."""
    value = base64.b64encode(MARK * 80).decode()
    for start in range(0, KEYS, 20):
        keys = [f"key/{number}" for number in range(start, start + 20)]
        operations = [{"KV": {"Verb": "set", "Key": key, "Value": value}} for key in keys]
        requests.put(f"{node.url}/v1/txn", json=operations, timeout=30).raise_for_status()


def write_more(node: Node) -> None:
    """Write enough entries to compact a short log, leaving the key ``more`` set to 49."""
    for number in range(50):
        node.store("more", b"%d" % number)


@pytest.fixture
def cluster(shared: Cluster) -> Cluster:
    """Provide three populated nodes with no quarantined data."""
    fill(shared.leader())
    check_everything(shared)
    for node in shared.nodes:
        for place in node.data_dir.glob("damaged-*"):
            shutil.rmtree(place)
    return shared


@pytest.fixture
def short(tmp_path: Path) -> Iterator[Cluster]:
    """Start three populated nodes with compacted logs."""
    with running(tmp_path, settings=SHORT_LOG) as made:
        fill(made.leader())
        write_more(made.leader())
        for node in made.nodes:
            wait_until(lambda node=node: node.status()["node"]["first_index"] > 10, "a short log")
        yield made


def flip(path: Path, share: float) -> None:
    """Invert a few bytes at the given fraction of the file's length."""
    content = bytearray(path.read_bytes())
    begin = int(len(content) * share)
    content[begin : begin + 64] = bytes(byte ^ 0xFF for byte in content[begin : begin + 64])
    path.write_bytes(content)


def fold(path: Path) -> None:
    """Checkpoint the write-ahead log so that all data is in the main database file."""
    import sqlite3  # noqa: PLC0415 - the standard driver is sufficient here

    connection = sqlite3.connect(path, isolation_level=None)
    connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    connection.close()


def flip_log(directory: Path) -> None:
    """Flip a bit in the values that the log holds."""
    path = directory / "log.db"
    fold(path)
    path.write_bytes(path.read_bytes().replace(MARK, MARK.capitalize()))


def cut_log(directory: Path) -> None:
    """Truncate the log to half its size."""
    fold(directory / "log.db")
    path = directory / "log.db"
    path.write_bytes(path.read_bytes()[: path.stat().st_size // 2])


def lose_wal(directory: Path) -> None:
    """Discard the most recently acknowledged writes."""
    (directory / "log.db-wal").unlink()


def lose_log(directory: Path) -> None:
    """Delete only the log."""
    for path in directory.glob("log.db*"):
        path.unlink()


def use_up_terms(directory: Path) -> None:
    """Set the node's term to the maximum, as a forged message could."""
    log = SqliteLog(directory)
    log.write(WriteBatch(HardState(2**63 - 1)))
    log.close()


def wreck_state(directory: Path) -> None:
    """Make the state unreadable."""
    path = next(directory.glob("state-*.db"))
    for companion in directory.glob("state-*.db-*"):
        companion.unlink()
    path.write_bytes(b"\x55" * path.stat().st_size)


def is_voter_again(cluster: Cluster, node: Node, old: str | None) -> bool:
    """Return whether the node is a voter and the only member with its name.

    If ``old`` is given, the node must also have a new ID.
    """
    other = next(peer for peer in cluster.nodes if peer is not node)
    members = other.members()
    mine = [member for member in members if member["name"] == node.name]
    return (
        len(members) == 3
        and [member["suffrage"] for member in mine] == ["voter"]
        and mine[0]["id"] != old
        and node.ready()
    )


def check_everything(cluster: Cluster) -> None:
    """Check that every node has all the keys and an identical state."""
    for node in cluster.nodes:
        wait_until(node.ready, f"{node.name} is ready")
        assert (
            len(requests.get(f"{node.url}/v1/kv/key/?keys&consistent", timeout=30).json()) == KEYS
        )
    assert cluster.nodes[0].compare_replicas() == "equal"


def test_a_node_stops_serving_but_keeps_its_data_if_its_peers_have_lost_writes(
    tmp_path: Path,
) -> None:
    """Two nodes form a quorum that's missing writes: one was rolled back and the other was down.

    The third node reports why it stopped serving, even after a restart. Its data stays readable.
    """
    cluster = Cluster(tmp_path)
    copy = tmp_path / "copy"
    try:
        cluster.start_all()
        keeper, restored, behind = cluster.leader(), *cluster.followers()
        behind.terminate()
        restored.terminate()
        shutil.copytree(restored.data_dir, copy, ignore=shutil.ignore_patterns("*.sock"))
        restored.start()
        wait_until(lambda: keeper.put("lost", b"1").text == "true", "a write succeeds")
        wait_until(lambda: keeper.get("lost").content == b"1", "the write can be read")
        restored.kill()
        keeper.terminate()
        restored.wipe()
        copy.rename(restored.data_dir)
        for node in (restored, behind):
            node.start()
        wait_until(lambda: behind.put("new", b"2").text == "true", "the others continue")
        for _ in range(2):
            keeper.start()
            wait_until(
                lambda: "have lost acknowledged writes" in keeper.unready_reason(), "it says why"
            )
            assert keeper.get("lost", "raw&stale").status_code == 500
            wait_until(lambda: restored.get("new").content == b"2", "the others still work")
            assert keeper.terminate() == 0
    finally:
        cluster.stop_all()
    rescue = [Path(keeper.python).with_name("kvorum"), "data", "recover", keeper.data_dir]
    subprocess.run([*rescue, "--assume-fenced", "--yes"], env=keeper.environ, check=True)
    try:
        keeper.start()
        wait_until(lambda: keeper.get("lost").content == b"1", "the write is back")
    finally:
        cluster.kill_all()


def test_a_single_node_rebuilds_a_damaged_state_but_exits_on_a_damaged_log(tmp_path: Path) -> None:
    """The state can be rebuilt from a complete log, but repairing the log requires peers.

    The node exits with 3 and leaves the corrupt log in place.
    """
    with running(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        fill(node)
        node.kill()
        wreck_state(node.data_dir)
        cluster.start_all()
        check_everything(cluster)
        set_aside = list(node.data_dir.glob("damaged-*"))
        node.kill()
        flip_log(node.data_dir)
        node.start()
        assert node.wait() == 3
        assert "may be the last copy" in node.log()
        assert list(node.data_dir.glob("damaged-*")) == set_aside


def test_damaged_state_with_a_compacted_log_is_fetched_from_peers(short: Cluster) -> None:
    """The node receives a Raft snapshot and rejoins under a new ID.

    If that snapshot is corrupted later, the node starts from its state database.
    """
    node = short.followers()[0]
    old = node.status()["node"]["id"]
    node.kill()
    wreck_state(node.data_dir)
    node.start()
    wait_until(lambda: is_voter_again(short, node, old), "it votes again")
    check_everything(short)

    new = node.status()["node"]["id"]
    node.kill()
    snapshots = list((node.data_dir / "snapshots").glob("*.state"))
    assert snapshots
    for path in snapshots:
        flip(path, 0.5)
    short.start_all()
    assert node.status()["node"]["id"] == new
    check_everything(short)


def test_running_leader_repairs_its_damaged_state(short: Cluster) -> None:
    """The leader detects the corruption when a follower needs a snapshot.

    It recovers without restarting, and its readers close the corrupt file.
    """
    late = short.kill_follower()
    node = short.leader()
    write_more(node)
    agent = node.agent_pid()
    path = next(node.data_dir.glob("state-*.db"))
    with path.open("r+b") as file:
        file.write(b"\x55" * path.stat().st_size)
    late.start()
    wait_until(lambda: "moved the corrupt data to" in node.log(), "it has found the damage")
    wait_until(lambda: is_voter_again(short, node, None), "it votes again")
    assert node.agent_pid() == agent
    wait_until(late.ready, "the follower is ready")
    check_everything(short)
    assert node.get("more", "raw&stale").content == b"49"
    assert "Traceback" not in node.log()


@pytest.mark.parametrize(
    ("who", "damage"),
    [
        ("leader", flip_log),
        ("follower", cut_log),
        ("follower", lose_wal),
        ("follower", lose_log),
        ("follower", use_up_terms),
    ],
)
def test_a_damaged_log_is_repaired_from_the_peers(
    cluster: Cluster, who: str, damage: Callable[[Path], None]
) -> None:
    """The node quarantines its data and automatically rejoins as a voter under a new ID."""
    node = cluster.leader() if who == "leader" else cluster.followers()[0]
    old = node.status()["node"]["id"]
    node.kill()
    damage(node.data_dir)
    wait_until(lambda: cluster.leader() is not node, "the others have a leader")
    node.start()
    wait_until(
        lambda: is_voter_again(cluster, node, old),
        f"it votes again; its log ends with: {node.log()[-2000:]}",
    )
    assert len(list(node.data_dir.glob("damaged-*"))) == 1
    assert "moved the corrupt data to" in node.log()
    assert "Traceback" not in node.log()
    check_everything(cluster)
    with next(other for other in cluster.followers() if other is not node).paused():
        node.store("its vote counts", b"again")


def test_a_node_started_from_an_old_data_directory_is_repaired_by_its_peers(
    cluster: Cluster,
) -> None:
    """The old files are consistent with each other, so only the peers can detect the data loss."""
    node = cluster.followers()[0]
    copy = cluster.directory / "copy"
    old = node.status()["node"]["id"]
    node.terminate()
    shutil.copytree(node.data_dir, copy, ignore=shutil.ignore_patterns("*.sock"))
    cluster.start_all()
    for value in (b"%d" % number for number in range(20)):
        node.store("later", value)
        wait_until(
            lambda value=value: node.get("later", "raw&consistent").content == value,
            "the node has the write",
        )
    node.terminate()
    node.wipe()
    copy.rename(node.data_dir)
    wait_until(
        lambda: any(peer["last_contact_ms"] > 500 for peer in cluster.leader().status()["peers"]),
        "the leader has sent several heartbeats with the node's last position",
    )
    cluster.leader().store("meanwhile", b"")
    node.start()
    wait_until(lambda: node.ended() or is_voter_again(cluster, node, old), "it votes again")
    assert not node.ended(), node.log()
    assert "the disk holds an older copy" in node.log()
    check_everything(cluster)
    wait_until(lambda: node.get("later", "raw&stale").content == b"19", "no write is lost")

    def is_idle(pids: list[int]) -> bool:
        before = total_cpu_seconds(pids)
        time.sleep(1)
        return total_cpu_seconds(pids) - before < 0.1

    for member in cluster.nodes:
        wait_until(lambda member=member: is_idle(member.pids()), f"{member.name} has no busy loop")


def test_a_running_node_whose_files_are_overwritten_repairs_itself(cluster: Cluster) -> None:
    """The node notices without any further writes, and rejoins under a new ID."""
    node = cluster.followers()[0]
    old = node.status()["node"]["id"]
    backup = cluster.directory / "backup"
    node.store("host", b"old")
    with node.paused():
        shutil.copytree(node.data_dir, backup, ignore=shutil.ignore_patterns("*.sock"))
    node.store("host", b"new")
    wait_until(lambda: node.get("host", "raw&stale").content == b"new", "the node has the write")
    with node.paused():
        shutil.copytree(backup, node.data_dir, dirs_exist_ok=True)
    assert node.get("host", "raw&consistent").content != b"old"
    wait_until(lambda: is_voter_again(cluster, node, old), "it votes again")
    check_everything(cluster)


def test_two_damaged_nodes_of_three_do_not_repair_themselves(cluster: Cluster) -> None:
    """Without a healthy quorum, the corrupt data may be the last copy.

    Both nodes report the problem and wait without quarantining it. They can still be shut down.
    """
    nodes = cluster.followers()
    whole = {}
    for node in nodes:
        node.kill()
        fold(node.data_dir / "log.db")
        whole[node] = (node.data_dir / "log.db").read_bytes()
        flip_log(node.data_dir)
    wait_until(
        lambda: any(not member.ended() and member.unready_reason() for member in cluster.nodes),
        "no quorum",
    )
    for node in nodes:
        node.start()
    for node in nodes:
        wait_until(
            lambda node=node: "no leader" in node.log().partition("waiting for a repair")[2],
            "it waits",
        )
    for node in nodes:
        assert node.terminate() == 0
        assert not list(node.data_dir.glob("damaged-*"))
        assert (node.data_dir / "log.db").exists()
        (node.data_dir / "log.db").write_bytes(whole[node])  # for the next test


def test_a_node_whose_data_are_deleted_is_not_ready(tmp_path: Path) -> None:
    """The node keeps running and reports the reason in its status."""
    with running(tmp_path, 1) as alone:
        node = alone.leader()
        shutil.rmtree(node.data_dir)
        wait_until(
            lambda: "log.db was deleted" in node.unready_reason(), "it says why it is not ready"
        )
        assert "log.db was deleted" in node.status()["node"]["waits_for"]
        assert node.status()["node"]["condition"] == "data-deleted"


def test_a_node_whose_state_is_deleted_rejects_writes_but_saves_snapshots(tmp_path: Path) -> None:
    with running(tmp_path, 1) as alone:
        node = alone.leader()
        node.store("before", MARK)
        (node.data_dir / "state-1.db").unlink()
        wait_until(lambda: "Rescue deleted" in node.unready_reason(), "it explains what to do")
        assert node.put("after", b"1").status_code == 500
        snapshot = requests.get(f"{node.url}/v1/snapshot?stale", timeout=30)
        assert MARK in gzip.decompress(snapshot.content)
