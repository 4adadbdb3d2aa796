"""Tests for follower catch-up while the leader keeps writing and compacting its log."""

import asyncio
from dataclasses import replace

import pytest

from raft.core.model import NodeId
from raft.runtime import applier
from raft.runtime.snapshotter import LOG_RETENTION_FACTOR
from raft.testing.servers import FAST_CONFIG, Servers, until
from raft.transport.memory import MemoryTransport

SHORT_LOG = replace(FAST_CONFIG, snapshot_threshold_entries=20, trailing_entries=3)


async def installing(servers: Servers, commands: list[bytes]) -> tuple[NodeId, NodeId]:
    """Set up a lagging follower that is blocked while installing a snapshot.

    :returns: the leader and the follower.
    """
    leader = await servers.wait_for_leader()
    late = next(name for name in "abc" if name != leader)
    await lose(servers, leader, late)
    await write(servers, leader, commands, 60)
    await until(lambda: servers[leader].status().first_index > 30, "the leader cuts its log")
    servers.machines[late].restore_gate.shut()
    await servers.start(late)
    await until(
        lambda: servers.machines[late].restore_gate.waiting, "the snapshot is being installed"
    )
    return leader, late


async def lose(servers: Servers, leader: NodeId, peer: NodeId) -> None:
    """Stop a follower and wait until the leader notices, so that it won't send a snapshot yet."""
    await servers.stop(peer)
    node = servers[leader].driver.node
    await until(
        lambda: node.ticks_since_contact(peer) > node.config.election_ticks,
        "the leader misses the follower",
    )


async def write(servers: Servers, leader: NodeId, commands: list[bytes], count: int) -> None:
    """Write commands one at a time, so that compaction is considered after each."""
    for _ in range(count):
        commands.append(b"%d" % len(commands))
        await servers[leader].propose(commands[-1:])


@pytest.mark.gate
async def test_a_follower_needs_only_one_snapshot_under_constant_writes() -> None:
    """The leader retains the entries after the snapshot, even beyond its compaction threshold."""
    async with Servers("abc", config=SHORT_LOG, keeps=True) as servers:
        commands: list[bytes] = []
        leader, late = await installing(servers, commands)
        await write(servers, leader, commands, 60)
        servers.machines[late].restore_gate.open()
        await servers.applied(commands)
        assert len(servers.machines[late].restored) == 1
        await write(servers, leader, commands, 30)

        def is_compacted() -> bool:
            log = servers[leader].status()
            return log.last_index - log.first_index <= SHORT_LOG.snapshot_threshold_entries + 3

        await until(is_compacted, "the leader drops the entries that nobody needs")


@pytest.mark.gate
async def test_the_leader_compacts_its_log_if_a_snapshot_transfer_takes_too_long() -> None:
    async with Servers("abc", config=SHORT_LOG, keeps=True) as servers:
        commands: list[bytes] = []
        leader, late = await installing(servers, commands)
        for _ in range(LOG_RETENTION_FACTOR + 2):
            await write(servers, leader, commands, 20)
            status = servers[leader].status()
            assert (
                status.last_index - status.first_index
                <= LOG_RETENTION_FACTOR * SHORT_LOG.snapshot_threshold_entries + 5
            )
        servers.machines[late].restore_gate.open()
        await servers.applied(commands)
        assert len(servers.machines[late].restored) > 1


@pytest.mark.gate
async def test_the_leader_compacts_its_log_after_a_failed_snapshot_transfer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with Servers("abc", config=SHORT_LOG, keeps=True) as servers:
        sending = asyncio.Event()
        broken = asyncio.Event()

        async def send_snapshot(*_: object) -> None:
            sending.set()
            await broken.wait()
            raise OSError("the connection broke")

        monkeypatch.setattr(MemoryTransport, "send_snapshot", send_snapshot)
        commands: list[bytes] = []
        leader = await servers.wait_for_leader()
        late = next(name for name in "abc" if name != leader)
        await lose(servers, leader, late)
        await write(servers, leader, commands, 30)
        await until(lambda: servers[leader].status().first_index > 1, "the leader cuts its log")
        await servers.start(late)
        await until(sending.is_set, "the leader sends a snapshot")
        await write(servers, leader, commands, 40)
        held = servers[leader].status()
        assert held.last_index - held.first_index > SHORT_LOG.snapshot_threshold_entries + 5, (
            "the log is kept for the follower"
        )
        await servers.stop(late)
        broken.set()
        await until(
            lambda: length(servers, leader) <= SHORT_LOG.snapshot_threshold_entries,
            "the log is cut",
        )


def length(servers: Servers, node: NodeId) -> int:
    """Return the length of a server's log."""
    status = servers[node].status()
    return status.last_index - status.first_index


async def test_a_follower_that_applies_slowly_accepts_no_more_entries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """This backpressure keeps unapplied entries from exhausting the follower's memory."""
    monkeypatch.setattr(applier, "QUEUED_BYTES_MAX", 100)
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        slow = next(name for name in "abc" if name != leader)
        servers.machines[slow].apply_gate.shut()
        commands = [bytes(101)]
        await servers[leader].propose(commands)
        await until(lambda: servers[slow].driver.applier.is_behind, "the entry waits")
        held = servers[slow].status().last_index
        await write(servers, leader, commands, 10)
        await servers.ticks(slow, 5)
        assert servers[slow].status().last_index == held
        servers.machines[slow].apply_gate.open()
        await servers.applied(commands)
