"""Tests for the server's read, snapshot, conditional membership change, and metrics APIs."""

import asyncio

import pytest

from raft.core.membership import Demote
from raft.errors import ChangeOutdated, Rejected
from raft.runtime.measures import Measured
from raft.runtime.server import RaftServer
from raft.testing.servers import FAST_CONFIG, Servers, until


async def test_no_entry_is_applied_while_a_read_function_runs() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        follower = next(name for name in "abc" if name != leader)
        await servers[leader].propose([b"x"])
        machine = servers.machines[follower]

        def look() -> tuple[list[bytes], bool]:
            before = list(machine.commands)
            return before, before == machine.commands

        assert await servers[follower].read(look) == ([b"x"], True)
        with pytest.raises(ZeroDivisionError):
            await servers[follower].read(lambda: 1 // 0)


async def test_a_read_ends_when_the_node_stops() -> None:
    async with Servers("a") as servers:
        await servers.wait_for_leader()
        server = servers.running.pop("a")
        gate = servers.machines["a"].apply_gate
        gate.shut()
        proposing = asyncio.create_task(server.propose([b"x"]))
        await until(lambda: gate.waiting, "the machine is at work")
        reading = asyncio.create_task(server.read(lambda: 1, lease=True))
        await asyncio.sleep(0)
        stopping = asyncio.create_task(server.stop())
        with pytest.raises(Rejected):
            await reading
        gate.open()
        await stopping
        await asyncio.gather(proposing, return_exceptions=True)


async def test_a_snapshot_on_demand_holds_the_present_state() -> None:
    async with Servers("a") as servers:
        await servers.wait_for_leader()
        await servers["a"].propose([b"x"])
        source = await servers["a"].snapshot()
        assert source.boundary.index == servers["a"].status().applied_index
        assert b"x" in source.read_at(0, source.size)
        source.close()


async def test_a_change_based_on_an_outdated_configuration_is_refused() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].barrier()
        demoted, other = (name for name in "abc" if name != leader)
        seen = servers[leader].status().configuration_index
        await servers[leader].change(Demote(demoted), seen=seen)
        with pytest.raises(ChangeOutdated):
            await servers[leader].change(Demote(other), seen=seen)


def test_the_measure_callback_gets_the_durations_of_operations() -> None:

    async def scenario() -> None:
        servers = Servers("a")
        seconds: dict[Measured, float] = {}
        server = RaftServer(
            node_id="a", config=FAST_CONFIG, ports=servers.ports("a"), measure=seconds.__setitem__
        )
        await server.start()
        await server.propose([b"x"])
        await until(lambda: set(seconds) == set(Measured), "everything was measured")
        await server.stop()
        assert all(value >= 0 for value in seconds.values())

    asyncio.run(scenario())  # durations need a clock that skips no time
