"""Tests for checkpoints, log compaction, and snapshot catch-up on running servers."""

import asyncio
from dataclasses import replace

import pytest

from raft import SnapshotEvent, StorageFull
from raft.core.messages import InstallSnapshot
from raft.core.model import Boundary
from raft.ports.storage import SnapshotSink
from raft.runtime import snapshotter
from raft.testing.servers import FAST_CONFIG, Servers, outcome, until

SHORT_LOG = replace(FAST_CONFIG, snapshot_threshold_entries=10, trailing_entries=3)


def others(leader: str) -> list[str]:
    """Return the two followers of a three-node cluster."""
    return [name for name in "abc" if name != leader]


@pytest.mark.gate
@pytest.mark.parametrize("keeps", [False, True])
async def test_a_follower_far_behind_catches_up_by_snapshot(keeps: bool) -> None:
    async with Servers("abc", config=SHORT_LOG, keeps=keeps) as servers:
        leader = await servers.wait_for_leader()
        late = others(leader)[0]
        await servers.stop(late)
        commands = [b"%d" % number for number in range(40)]
        for command in commands:
            await servers[leader].propose([command])
        await until(lambda: servers[leader].status().boundary_index > 20, "the log is compacted")
        await servers.start(late)
        await servers.applied(commands)
        assert servers.machines[late].restored
        index = servers.machines[late].restored[-1]
        await until(
            lambda: SnapshotEvent("installed", index) in servers.observations[late],
            "the log has followed the machine",
        )
        await until(
            lambda: SnapshotEvent("sent", index, late) in servers.observations[leader],
            "the leader has seen it arrive",
        )
        assert any(
            isinstance(seen, SnapshotEvent) and seen.event == "compacted"
            for seen in servers.observations[leader]
        )
        assert servers[late].status().boundary_index > 0
        await servers.stop(late)
        await servers.start(late)
        await servers[late].barrier()
        await servers[leader].propose([b"later"])
        await servers.applied([*commands, b"later"])


@pytest.mark.gate
async def test_a_snapshot_whose_message_was_lost_does_not_block_the_next() -> None:
    async with Servers("abc", config=SHORT_LOG, keeps=True) as servers:
        leader = await servers.wait_for_leader()
        late = others(leader)[0]
        await servers.stop(late)
        commands = [b"%d" % number for number in range(40)]
        for command in commands:
            await servers[leader].propose([command])
        await until(lambda: servers[leader].status().boundary_index > 20, "the log is compacted")
        server = await servers.start(late)
        state = servers[leader].driver.node.state
        sink = server.driver.begin_snapshot(
            InstallSnapshot(leader, late, state.term, state.log.boundary)
        )
        sink.write(
            b"".join(b"%s\n" % command for command in commands[: state.log.boundary.index - 1])
        )
        sink.commit()  # and the connection breaks
        await servers.applied(commands)


async def test_a_checkpoint_is_made_when_the_state_machine_requests_one() -> None:
    async with Servers("a", keeps=True) as servers:
        machine = servers.machines["a"]
        await servers["a"].propose([b"x"])
        await servers["a"].propose([b"y"])
        assert machine.checkpoints == 0
        machine.wants_checkpoint = True
        await servers["a"].propose([b"z"])
        await until(lambda: machine.checkpoints > 0, "a checkpoint is made")


@pytest.mark.parametrize("keeps", [True, False])
async def test_a_full_disk_postpones_compaction(
    monkeypatch: pytest.MonkeyPatch, keeps: bool
) -> None:
    monkeypatch.setattr(snapshotter, "DISK_FULL_RETRY_SECONDS", 0.01)
    async with Servers("a", config=SHORT_LOG, keeps=keeps) as servers:
        server = servers["a"]
        machine = servers.machines["a"]
        machine.failing_checkpoint = StorageFull("writing the state", "no space")
        count = 0
        while server.postponed_count < 3:
            await server.propose([b"%d" % count])
            count += 1
        assert server.status().boundary_index == 0
        machine.failing_checkpoint = None
        while server.status().boundary_index == 0:
            await server.propose([b"%d" % count])
            count += 1
        assert machine.commands == [b"%d" % number for number in range(count)]


async def test_a_full_disk_postpones_the_snapshot_for_a_follower(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(snapshotter, "DISK_FULL_RETRY_SECONDS", 0.01)
    async with Servers("abc", config=SHORT_LOG, keeps=True) as servers:
        leader = await servers.wait_for_leader()
        late = others(leader)[0]
        create = servers.snapshots[leader].create

        def refuse(_boundary: Boundary) -> SnapshotSink:
            raise StorageFull("beginning a snapshot", "no space")

        monkeypatch.setattr(servers.snapshots[leader], "create", refuse)
        await servers.stop(late)
        commands = [b"%d" % number for number in range(40)]
        for command in commands:
            await servers[leader].propose([command])
        await until(lambda: servers[leader].status().boundary_index > 20, "the log is compacted")
        await servers.start(late)
        await until(lambda: servers[leader].postponed_count > 1, "it was put off, and tried again")
        assert servers.leaders() == [leader]
        monkeypatch.setattr(servers.snapshots[leader], "create", create)
        await servers.applied(commands)
        assert servers.machines[late].restored
        assert servers.machines[leader].captures_open == 0


async def test_a_stop_waits_for_a_running_checkpoint() -> None:
    """This makes it safe to close the state machine's files after stopping the server."""
    async with Servers("a", config=SHORT_LOG, keeps=True) as servers:
        gate = servers.machines["a"].checkpoint_gate
        gate.shut()
        for number in range(SHORT_LOG.snapshot_threshold_entries):
            await servers["a"].propose([b"%d" % number])
        await until(lambda: gate.waiting, "a checkpoint is under way")
        stopping = asyncio.create_task(servers.stop("a"))
        await asyncio.sleep(0)
        for _ in range(20):
            await asyncio.sleep(0.001)
        assert not stopping.done()
        gate.open()
        await stopping
        assert gate.waiting == 0


@pytest.mark.parametrize("step", ["capture", "compact"])
async def test_a_node_stops_cleanly_during_a_compaction(step: str) -> None:
    async with Servers("a", config=SHORT_LOG) as servers:
        machine = servers.machines["a"]
        log = servers.logs["a"]
        gate = machine.capture_gate if step == "capture" else log.compact_gate
        gate.shut()
        waiting = [
            asyncio.create_task(outcome(servers["a"].propose([b"%d" % number])))
            for number in range(20)
        ]
        await until(lambda: gate.waiting, f"{step} is under way")
        server = servers.running.pop("a")
        stopping = asyncio.create_task(server.stop())
        await until(lambda: server._stop_task is not None, "the stop has begun")
        await asyncio.sleep(0)
        gate.open()
        await stopping
        await asyncio.gather(*waiting)
        assert machine.captures_open == 0
        assert log.closed == 1


@pytest.mark.gate
async def test_the_log_stays_bounded_under_many_writes() -> None:
    for keeps in (False, True):
        async with Servers("abc", config=SHORT_LOG, keeps=keeps) as servers:
            leader = await servers.wait_for_leader()
            for number in range(100):
                await servers[leader].propose([b"%d" % number])
            for name in "abc":
                await until(
                    lambda name=name: servers[name].status().applied_index == 101,
                    "everything is applied",
                )
                await until(
                    lambda name=name: (
                        servers[name].status().last_index - servers[name].status().boundary_index
                        <= 2 * 10
                    ),
                    f"the log of {name} is short",
                )
                assert len(servers.logs[name].load().entries) <= 2 * 10


async def test_writes_that_arrive_during_a_checkpoint_are_compacted_too() -> None:
    async with Servers("a", config=SHORT_LOG, keeps=True) as servers:
        gate = servers.machines["a"].checkpoint_gate
        gate.shut()
        while not gate.waiting:
            await servers["a"].propose([b"before"])
        await servers["a"].propose([b"during"] * 30)
        gate.open()
        await until(lambda: len(servers.logs["a"].load().entries) <= 10, "the log is short")


async def test_a_request_to_erase_log_and_snapshots_succeeds_while_a_follower_is_down() -> None:
    async with Servers("abc", keeps=True) as servers:
        leader = await servers.wait_for_leader()
        server = servers[leader]
        late = others(leader)[0]
        await servers.stop(late)
        await server.propose([b"x"])
        (await server.snapshot()).close()
        index = await server.barrier()
        assert not await server.erase(index + 100)
        assert await server.erase(index)
        assert server.status().boundary_index == index
        assert server.driver.snapshotter._store.latest() is None
        await servers.start(late)
        await servers.applied([b"x"])
        assert servers.machines[late].restored
