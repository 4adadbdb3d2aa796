"""Tests for a follower that stored a snapshot but stopped before installing it."""

from contextlib import closing
from dataclasses import replace

import pytest

from raft.core.messages import InstallSnapshot
from raft.core.model import NodeId
from raft.errors import StorageFailed
from raft.ports.storage import SnapshotSink, SnapshotSource
from raft.testing.servers import FAST_CONFIG, Servers, fake_startup_check, until

SHORT_LOG = replace(FAST_CONFIG, snapshot_threshold_entries=20, trailing_entries=3)


async def write(servers: Servers, leader: NodeId, commands: list[bytes], count: int) -> None:
    for _ in range(count):
        commands.append(b"%d" % len(commands))
        await servers[leader].propose(commands[-1:])
    await servers.applied(commands)


def copy(source: SnapshotSource, sink: SnapshotSink) -> None:
    with closing(source):
        sink.write(source.read_at(0, source.size))
        sink.commit()


async def leave_c_behind(servers: Servers, commands: list[bytes]) -> None:
    """Stop ``c``, and write until ``a``, the leader, and ``b`` have compacted their logs."""
    if (leader := await servers.wait_for_leader()) != "a":
        await servers[leader].transfer("a")
    await write(servers, "a", commands, 1)
    await servers.stop("c")
    while any(servers[name].status().boundary_index < 10 for name in "ab"):
        await write(servers, "a", commands, 1)


async def store_on_c(servers: Servers, leader: NodeId) -> int:
    """Put a new snapshot in the stopped follower's store, and return its index."""
    source = await servers[leader].snapshot()
    copy(source, servers.snapshots["c"].create(source.boundary))
    return source.boundary.index


async def give_c_a_newer_snapshot_than_b(servers: Servers, commands: list[bytes]) -> int:
    """Leave ``c`` stopped with a snapshot that it hasn't installed, and return its index."""
    await leave_c_behind(servers, commands)
    (await servers["b"].snapshot()).close()
    await write(servers, "a", commands, 1)
    return await store_on_c(servers, "a")


@pytest.mark.parametrize("is_needed_for_quorum", [False, True])
async def test_a_follower_catches_up_although_the_leaders_snapshot_is_older(
    *, is_needed_for_quorum: bool
) -> None:
    async with Servers("abc", config=SHORT_LOG, keeps=True) as servers:
        commands: list[bytes] = []
        stored_index = await give_c_a_newer_snapshot_than_b(servers, commands)

        if is_needed_for_quorum:
            await servers.stop("a")
        else:
            await servers["a"].transfer("b")
        await servers.start("c")
        await servers.applied(commands)
        assert servers.machines["c"].restored == [stored_index]
        await write(servers, await servers.wait_for_leader(), commands, 1)


async def test_a_stored_snapshot_cannot_be_replaced_while_it_is_being_installed() -> None:
    async with Servers("abc", config=SHORT_LOG, keeps=True) as servers:
        commands: list[bytes] = []
        stored_index = await give_c_a_newer_snapshot_than_b(servers, commands)
        await servers["a"].transfer("b")
        await write(servers, "b", commands, 1)

        gate = servers.machines["c"].restore_gate
        gate.shut()
        follower = await servers.start("c")
        await until(lambda: gate.waiting > 0, "c installs its own snapshot in place of b's")
        newer = await servers["b"].snapshot()
        message = InstallSnapshot("b", "c", newer.boundary.term, newer.boundary)
        with pytest.raises(StorageFailed, match="another snapshot is being installed"):
            copy(newer, follower.driver.begin_snapshot(message))

        gate.open()
        await servers.applied(commands)
        assert servers.machines["c"].restored == [stored_index]


async def test_a_deposed_leader_cannot_install_a_stored_snapshot_from_a_later_term() -> None:
    async with Servers("abc", config=SHORT_LOG, keeps=True) as servers:
        commands: list[bytes] = []
        await leave_c_behind(servers, commands)
        old = await servers["a"].snapshot()
        await servers["a"].transfer("b")
        await write(servers, "b", commands, 1)
        stored_index = await store_on_c(servers, "b")
        await servers.stop("a")
        await servers.stop("b")

        follower = await servers.start("c")
        fake_startup_check(follower, "a", old.boundary.term)
        await until(lambda: not follower.driver.node.state.is_starting, "c has started")
        message = InstallSnapshot("a", "c", old.boundary.term, old.boundary)
        copy(old, follower.driver.begin_snapshot(message))
        follower.driver.receive((message,))
        await servers.ticks("c", 2)
        assert follower.status().commit_index < old.boundary.index

        await servers.start("a")
        await servers.applied(commands)
        assert servers.machines["c"].restored == [stored_index]
