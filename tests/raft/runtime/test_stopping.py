"""Tests for pending calls when a node shuts down or the caller cancels."""

import asyncio
import random
from collections.abc import Coroutine
from dataclasses import replace
from typing import Any

import pytest

from raft import (
    AddLearner,
    Member,
    NodeStopped,
    NotLeader,
    Outcome,
    OutcomeUnknown,
    RaftError,
    RaftServer,
)
from raft.core.messages import AppendRequest, TimeoutNow
from raft.testing.servers import FAST_CONFIG, Servers, outcome, until

REFUSING = replace(FAST_CONFIG, forwarding=0)


def operation(
    server: RaftServer, rng: random.Random, command: bytes
) -> Coroutine[Any, Any, object]:
    """Pick a random operation with a random deadline."""
    timeout_seconds = rng.choice([None, None, 0.0, 0.02, 5.0])
    kind = rng.choice(["propose"] * 4 + ["barrier"] * 2 + ["transfer", "change"])
    if kind == "propose":
        return server.propose([command], timeout_seconds)
    if kind == "barrier":
        return server.barrier(timeout_seconds)
    if kind == "transfer":
        return server.transfer(rng.choice("abc"), timeout_seconds)
    return server.change(AddLearner(Member(command.decode(), "x", "x:1")), timeout_seconds)


@pytest.mark.gate
@pytest.mark.parametrize("seed", range(8))
async def test_a_stop_at_any_moment_reports_no_wrong_outcome_to_any_caller(seed: int) -> None:
    """Rejected commands must never be applied, and acknowledged commands must always be."""
    print(f"seed {seed}")  # noqa: T201 - shown when the test fails
    rng = random.Random(seed)
    async with Servers("abc") as servers:
        await servers.wait_for_leader()
        asked: dict[bytes, tuple[str, asyncio.Task[RaftError | None]]] = {}
        for number in range(rng.randrange(20, 120)):
            name = rng.choice("abc")
            command = b"%d" % number
            asked[command] = (
                name,
                asyncio.create_task(outcome(operation(servers[name], rng, command))),
            )
            if rng.random() < 0.15:
                servers.network.drop = rng.choice(
                    [
                        lambda _: False,
                        lambda m: isinstance(m, AppendRequest),
                        lambda m: m.to == "a",
                        lambda m: isinstance(m, TimeoutNow),
                    ]
                )
            if rng.random() < 0.1:
                await asyncio.sleep(0)
                rng.choice(list(asked.values()))[1].cancel()
            if rng.random() < 0.3:
                await asyncio.sleep(rng.choice([0, 0, 0.002, 0.01]))
        victim = rng.choice("abc")
        driver = servers[victim].driver
        stopping = asyncio.create_task(servers.stop(victim))
        await asyncio.sleep(0)
        assert driver.requests.waiting == 0
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        assert [
            command for command, (name, task) in asked.items() if name == victim and not task.done()
        ] == []
        await stopping
        servers.network.drop = lambda _: False
        await asyncio.gather(*(task for _, task in asked.values()), return_exceptions=True)
        await servers.start(victim)
        await servers.wait_for_leader()
        await asyncio.gather(*(servers[name].barrier() for name in "abc"))
        for name in "abc":
            held = servers.machines[name].commands
            assert len(held) == len(set(held))
            for command, (_, task) in asked.items():
                error = None if task.cancelled() else task.result()
                assert error is None or error.outcome is Outcome.UNKNOWN or command not in held


async def test_a_cancelled_proposal_that_was_still_waiting_is_never_sent() -> None:
    servers = Servers("abc")
    await servers.start("a")
    calls = [servers["a"].propose([b"x"], 1_000), servers["a"].barrier(1_000)]
    tasks = [asyncio.create_task(call) for call in calls]  # type: ignore[arg-type]  # one list of both kinds
    await servers.ticks("a", 2)
    assert servers["a"].driver.requests.waiting == 2
    for task in tasks:
        task.cancel()
    await servers.ticks("a", 2)
    assert servers["a"].driver.requests.waiting == 0
    await servers.start("b")
    await servers.wait_for_leader()
    await servers["a"].propose([b"y"])
    await servers.applied([b"y"])
    for name in "ab":
        await servers.stop(name)


async def test_with_forwarding_disabled_a_follower_refuses_calls_and_names_the_leader() -> None:
    async with Servers("abc", config=REFUSING) as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].propose([b"x"])
        await servers[leader].barrier()
        for name in set("abc") - {leader}:
            for action in (servers[name].propose([b"y"]), servers[name].barrier()):
                error = await outcome(action)  # type: ignore[arg-type]  # two kinds of result
                assert isinstance(error, NotLeader)
                assert error.leader == leader
        assert servers.machines[leader].commands == [b"x"]


async def test_a_transfer_to_an_unreachable_target_has_an_unknown_outcome() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].propose([b"x"])
        target = next(name for name in "abc" if name != leader)
        servers.network.drop = lambda message: isinstance(message, TimeoutNow)
        for timeout_seconds in (None, 0.01):
            error = await outcome(servers[leader].transfer(target, timeout_seconds))
            assert isinstance(error, OutcomeUnknown)
            assert f"timed out waiting for {target} to take over" in str(error)
            assert servers[leader].leads
        servers.network.drop = lambda _: False


@pytest.mark.gate
@pytest.mark.parametrize("who", ["leader", "follower"])
async def test_retiring_a_node_under_load_leaves_no_write_with_an_unknown_outcome(who: str) -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        retiring = leader if who == "leader" else next(name for name in "abc" if name != leader)
        ended = asyncio.Event()
        seen: list[tuple[str, RaftError | None]] = []

        async def client(name: str, number: int) -> None:
            for attempt in range(10_000):
                if ended.is_set() or name not in servers.running:
                    return
                error = await outcome(
                    servers[name].propose([b"%s-%d-%d" % (name.encode(), number, attempt)])
                )
                seen.append((name, error))
                if error is not None:
                    await asyncio.sleep(0.005)

        clients = [
            asyncio.create_task(client(name, number)) for name in "abc" for number in range(8)
        ]
        await until(lambda: len(seen) > 200, "the load runs")
        assert await servers[retiring].retire(5)
        assert not servers[retiring].leads
        await servers.stop(retiring)
        others = [name for name in "abc" if name != retiring]
        await servers.wait_for_leader(*others)
        before = len(seen)
        await until(lambda: len(seen) > before + 200, "the others go on")
        ended.set()
        await asyncio.gather(*clients)
        assert {(name, type(error)) for name, error in seen if error is not None} <= {
            (retiring, NodeStopped)
        }


async def test_a_node_preparing_to_shut_down_does_not_become_leader() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].propose([b"x"])
        retiring, other = [name for name in "abc" if name != leader]
        await servers[retiring].retire(1)
        assert isinstance(await outcome(servers[leader].transfer(retiring)), OutcomeUnknown)
        assert await servers[leader].hand_over(5)
        assert await servers.wait_for_leader(leader, other) == other
        await servers.stop(leader)
        await servers.stop(other)
        term = servers[retiring].status().term
        driver = servers[retiring].driver
        await until(lambda: driver._should_suppress_election, "its patience has ended")
        await asyncio.sleep(3 * FAST_CONFIG.tick_ms / 1000)
        assert (servers[retiring].status().term, servers[retiring].status().role.value) == (
            term,
            "follower",
        )


async def test_a_node_preparing_to_shut_down_still_grants_votes() -> None:
    """The node skips the tick that would start its election, but must still grant its vote."""
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].propose([b"x"])
        await servers.applied([b"x"])
        retiring, other = [name for name in "abc" if name != leader]
        await servers[retiring].retire(1)
        node = servers[retiring].driver.node
        node.state.election_deadline = node.config.election_ticks
        await servers.stop(leader)
        await until(lambda: servers[other].leads, "the other node is elected")


async def test_a_single_node_retires_without_handing_over_leadership() -> None:
    async with Servers("a") as servers:
        await servers.wait_for_leader()
        waiting = asyncio.create_task(servers["a"].propose([b"x"]))
        await asyncio.sleep(0)
        assert not await servers["a"].retire(5)
        assert waiting.done()
        for action in (servers["a"].propose([b"y"]), servers["a"].barrier()):
            assert isinstance(await outcome(action), NodeStopped)  # type: ignore[arg-type]  # two kinds of result
