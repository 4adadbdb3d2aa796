"""``open_node`` with real SQLite files and sockets."""

import asyncio
import sys
from contextlib import closing
from pathlib import Path

import pytest

from raft import (
    Boundary,
    ConfigInvalid,
    Configuration,
    DirectoryLocked,
    HardState,
    IdentityMismatch,
    Member,
    RaftConfig,
    RaftServer,
    open_node,
)
from raft.examples.counter import Counter
from raft.storage.machine import MemoryMachine
from raft.storage.sqlite import SqliteLog
from tests.support.closed_port import CLOSED_ADDRESS

CONFIG = RaftConfig(tick_ms=5, heartbeat_ms=20, election_timeout_ms=100)
A = Member("a", "a", "127.0.0.1:1")
B = Member("b", "b", CLOSED_ADDRESS)


def open_a(directory: Path, *voters: Member) -> RaftServer:
    """Open node A on a free port."""
    return open_node(
        directory, A, Counter(), cluster_id="test", voters=voters, config=CONFIG, bind="127.0.0.1:0"
    )


def increment(node: RaftServer) -> int:
    """Start the node, add one to its counter, stop it, and return the total."""

    async def run() -> int:
        await node.start()
        try:
            (total,) = await node.propose([b"1"], timeout_seconds=60)
        finally:
            await node.stop()
        return int(total)

    return asyncio.run(run())


def test_restart_keeps_the_data_and_ignores_the_initial_voters(tmp_path: Path) -> None:
    """Only an empty directory is bootstrapped, and stopping a node unlocks its directory."""
    directory = tmp_path / "new" / "a"
    assert increment(open_a(directory, A)) == 1
    assert increment(open_a(directory, A)) == 2
    assert increment(open_a(directory, A, B)) == 3


def test_two_nodes_cannot_share_a_directory(tmp_path: Path) -> None:
    first = open_a(tmp_path, A)
    with pytest.raises(DirectoryLocked, match="in use by process"):
        open_a(tmp_path, A)
    assert increment(first) == 1


@pytest.mark.parametrize(
    ("voters", "error", "message"),
    [
        ([B], ConfigInvalid, "voters must include"),
        ([A, A], ConfigInvalid, "unique"),
        ([A, B._replace(address="nowhere")], ValueError, "'nowhere' is not an address"),
    ],
)
def test_invalid_voters_leave_the_directory_usable(
    tmp_path: Path, voters: list[Member], error: type[Exception], message: str
) -> None:
    """A corrected call succeeds, because the failed one stored nothing and released its lock."""
    with pytest.raises(error, match=message):
        open_a(tmp_path, *voters)
    assert increment(open_a(tmp_path, A)) == 1


def test_missing_extras_are_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "raft.storage.sqlite", None)
    with pytest.raises(ImportError, match=r"kvorum-raft\[sqlite,http\]"):
        open_a(tmp_path, A)


@pytest.mark.parametrize(("member", "cluster_id"), [(B, "test"), (A, "other")])
def test_a_directory_rejects_other_ids(tmp_path: Path, member: Member, cluster_id: str) -> None:
    assert increment(open_a(tmp_path, A)) == 1
    with pytest.raises(IdentityMismatch, match="belongs to node 'a' in cluster 'test'"):
        open_node(tmp_path, member, Counter(), cluster_id=cluster_id)
    assert increment(open_a(tmp_path)) == 2


def test_a_directory_from_an_older_version_adopts_the_first_ids(tmp_path: Path) -> None:
    with closing(SqliteLog(tmp_path)) as log:
        log.reset(Boundary(configuration=Configuration(voters=(A,))), HardState(term=3))
    assert increment(open_a(tmp_path)) == 1
    with pytest.raises(IdentityMismatch):
        open_node(tmp_path, B, Counter(), cluster_id="test")


def test_stopping_an_unstarted_node_frees_its_empty_directory(tmp_path: Path) -> None:
    asyncio.run(open_node(tmp_path, B, Counter(), cluster_id="typo").stop())
    assert increment(open_a(tmp_path, A)) == 1


def test_a_state_machine_class_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(TypeError, match=r"pass Counter\(\)"):
        open_node(tmp_path, A, Counter, cluster_id="test")


async def test_missing_snapshot_methods_are_logged_on_open(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    await open_a(tmp_path).stop()
    assert "doesn't implement" not in caplog.text
    await open_node(tmp_path, A, MemoryMachine(), cluster_id="test").stop()
    assert "doesn't implement dump()" in caplog.text
    assert "doesn't implement load()" in caplog.text
