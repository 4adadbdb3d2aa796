"""Tests for the outcomes that callers see during partitions and leader changes."""

import asyncio

import pytest

from raft import NotLeader, OutcomeUnknown, ReadRejected
from raft.core.messages import CONTROL
from raft.testing.servers import FAST_CONFIG, Servers, outcome, until

T = FAST_CONFIG.election_ticks


def isolate(servers: Servers, name: str) -> None:
    """Cut a server off from all others."""
    for other in servers.names:
        if other != name:
            servers.network.cut(name, other)


@pytest.mark.gate
async def test_a_proposal_without_a_quorum_has_an_unknown_outcome() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        servers.network.drop = lambda message: message.to == leader
        assert isinstance(await outcome(servers[leader].propose([b"tail"])), OutcomeUnknown)
        assert servers.machines[leader].commands == []
        servers.network.drop = lambda _message: False
        await servers[await servers.wait_for_leader()].propose([b"after"])
        await servers.applied([b"tail", b"after"])


async def test_a_proposal_at_a_deposed_leader_has_an_unknown_outcome() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].propose([b"before"])
        isolate(servers, leader)
        assert isinstance(await outcome(servers[leader].propose([b"tail"])), OutcomeUnknown)
        second = await servers.wait_for_leader(*[name for name in "abc" if name != leader])
        await servers[second].propose([b"after"])
        assert servers.machines[leader].commands == [b"before"]
        servers.network.heal()
        await servers.applied([b"before", b"after"])


@pytest.mark.gate
async def test_a_leader_that_loses_its_quorum_ends_all_waiting_calls() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        isolate(servers, leader)
        began = servers[leader].driver.node.state.tick_count
        proposal = asyncio.create_task(outcome(servers[leader].propose([b"x"])))
        read = asyncio.create_task(outcome(servers[leader].barrier(timeout_seconds=0.3)))
        await until(lambda: not servers[leader].leads, "the leader steps down")
        assert servers[leader].driver.node.state.tick_count - began <= 2 * T
        assert servers[leader].leader is None
        assert isinstance(await proposal, OutcomeUnknown)
        assert isinstance(await read, ReadRejected | NotLeader)


async def test_a_follower_read_waits_until_earlier_writes_are_applied() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        follower = next(name for name in "abc" if name != leader)
        gate = servers.machines[follower].apply_gate
        await servers[leader].propose([b"x"])
        await servers.applied([b"x"])
        gate.shut()
        await servers[leader].propose([b"y"])
        read = asyncio.create_task(servers[follower].barrier())
        await until(lambda: gate.waiting, "the follower's machine waits")
        await servers.ticks(follower, 2 * T)
        assert not read.done()
        gate.open()
        assert await read == servers.machines[leader].position[0]
        assert servers.machines[follower].commands == [b"x", b"y"]


async def test_an_isolated_node_reports_no_leader_and_growing_staleness() -> None:
    async with Servers("abc", keeps=True) as servers:
        leader = await servers.wait_for_leader()
        alone = next(name for name in "abc" if name != leader)
        await servers[leader].propose([b"x"])
        await servers.applied([b"x"])
        assert servers[alone].leader == leader
        assert servers[leader].silence_seconds == 0
        isolate(servers, alone)
        before = servers[alone].silence_seconds
        await until(
            lambda: servers[alone].silence_seconds > before + FAST_CONFIG.heartbeat_ms / 1000,
            "its age grows while it still hopes",
        )
        await until(lambda: servers[alone].leader is None, "it knows of no leader")
        await servers[leader].propose([b"y"])
        held = servers.machines[alone].position
        assert servers.machines[alone].commands == [b"x"]
        await servers.stop(alone)
        await servers.start(alone)
        assert servers[alone].leader is None
        assert servers.machines[alone].position >= held
        servers.network.heal()
        await servers.applied([b"x", b"y"])


@pytest.mark.parametrize("copies", [0, 1, 2])
async def test_a_forwarded_proposal_gets_its_results_after_the_leader_fails(copies: int) -> None:
    """It applies exactly once, however many followers the leader had replicated it to."""
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].propose([b"before"])
        await servers.applied([b"before"])
        other, origin = followers = [name for name in "abc" if name != leader]
        holders = [leader, *followers[:copies]]
        servers.machines[leader].apply_gate.shut()
        servers.network.drop = lambda message: (
            message.to not in holders and not isinstance(message, CONTROL)
        )
        proposal = asyncio.create_task(servers[origin].propose([b"x", b"y"]))
        await until(
            lambda: all(servers[name].status().last_index == 4 for name in holders),
            "the batch is appended",
        )
        isolate(servers, leader)
        servers.network.drop = lambda _message: False
        assert await proposal == ((b"3:x", b"4:y") if copies else (b"4:x", b"5:y"))
        await servers[origin].propose([b"after"])
        await servers.applied([b"before", b"x", b"y", b"after"], other, origin)


async def test_a_follower_that_only_gets_heartbeats_knows_that_it_is_behind() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        follower = next(name for name in "abc" if name != leader)
        servers.network.hold_bulk(leader, follower)
        await servers[leader].propose([b"x"])
        await servers.ticks(follower, T)
        assert servers[follower].driver.latest_known_index == 2
