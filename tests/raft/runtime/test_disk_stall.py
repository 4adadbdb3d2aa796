"""Tests that a leader steps down if its disk hangs, but not if the disk is only slow."""

import asyncio
from dataclasses import replace

import pytest

from raft import CommitStalled, OutcomeUnknown
from raft.testing.servers import FAST_CONFIG, Servers, outcome, until

T = FAST_CONFIG.election_ticks
STALL = 2 * T
EAGER = replace(FAST_CONFIG, disk_stall_ms=STALL * FAST_CONFIG.tick_ms)


@pytest.mark.gate
async def test_a_leader_whose_disk_hangs_transfers_leadership() -> None:
    """The leader is still sending heartbeats, so it has to detect the stall itself."""
    async with Servers("abc", config=EAGER) as servers:
        first = await servers.wait_for_leader()
        others = [name for name in "abc" if name != first]
        await servers[first].propose([b"before"])
        servers.observations[first].clear()
        servers.logs[first].gate.shut()
        waiting = asyncio.create_task(outcome(servers[first].propose([b"during"])))
        await until(lambda: servers.logs[first].gate.waiting, "the disk hangs")
        await until(lambda: not servers[first].leads, "the leader gives way")
        begin = servers[others[0]].driver.node.state.tick_count
        second = await servers.wait_for_leader(*others)
        await servers[second].propose([b"after"])
        print(  # noqa: T201 - informational only
            f"{servers[others[0]].driver.node.state.tick_count - begin} ticks; an election"
            f" timeout has {T}"
        )
        assert CommitStalled("disk") in servers.observations[first]
        term = servers[second].status().term
        for name in "abc":
            await servers.ticks(name, 2 * STALL)
        assert (servers.leaders(), servers[second].status().term) == ([second], term)
        servers.logs[first].gate.open()
        error = await waiting
        assert error is None or isinstance(error, OutcomeUnknown)
        await until(
            lambda: servers.machines[first].commands == servers.machines[second].commands,
            "the first catches up",
        )


@pytest.mark.gate
async def test_a_leader_keeps_leading_if_each_disk_write_ends_within_the_stall_timeout() -> None:
    async with Servers("abc", config=EAGER) as servers:
        leader = await servers.wait_for_leader()
        term = servers[leader].status().term
        gate = servers.logs[leader].gate
        for number in range(4):
            gate.shut()
            waiting = asyncio.create_task(servers[leader].propose([b"%d" % number]))
            await until(lambda: gate.waiting, "a write is under way")
            await servers.ticks(leader, STALL - T // 2)
            gate.open()
            await waiting
        assert (servers.leaders(), servers[leader].status().term) == ([leader], term)


async def test_a_single_node_stays_leader_while_its_disk_hangs() -> None:
    async with Servers("a", config=EAGER) as servers:
        await servers.wait_for_leader()
        servers.logs["a"].gate.shut()
        waiting = asyncio.create_task(servers["a"].propose([b"x"]))
        await until(lambda: servers.logs["a"].gate.waiting, "the disk hangs")
        await servers.ticks("a", 2 * STALL)
        assert servers["a"].leads
        servers.logs["a"].gate.open()
        await waiting
