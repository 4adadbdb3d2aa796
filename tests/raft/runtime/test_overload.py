"""Tests that an overloaded cluster rejects proposals early and keeps its memory use bounded."""

import asyncio
from dataclasses import replace

import pytest

from raft import DeadlinePassed, NotLeader, Outcome, RaftError, Rejected, UncommittedLimit
from raft.core.messages import (
    AppendAccepted,
    AppendRequest,
    Message,
    ProposeRequest,
    ProposeResponse,
)
from raft.core.model import ENTRY_OVERHEAD_BYTES
from raft.runtime.proposals import FORWARDED_MAX
from raft.testing.servers import FAST_CONFIG, Servers, outcome, until

COMMAND = b"x" * (1_000 - ENTRY_OVERHEAD_BYTES)
QUOTA = 100_000
WINDOW = 20_000
TIGHT = replace(
    FAST_CONFIG,
    proposal_bytes_max=1_000,
    uncommitted_bytes_max=QUOTA,
    append_bytes_max=2_000,
    inflight_bytes_max=WINDOW,
    inflight_appends_max=6,
    proposal_timeout_ms=60_000,
)


def ask(
    servers: Servers,
    name: str,
    count: int,
    command: bytes = COMMAND,
    timeout_seconds: float | None = None,
) -> list[asyncio.Task[RaftError | None]]:
    """Start concurrent proposals with the given timeout in seconds."""
    return [
        asyncio.create_task(outcome(servers[name].propose([command], timeout_seconds)))
        for _ in range(count)
    ]


async def refused(tasks: list[asyncio.Task[RaftError | None]], count: int) -> None:
    """Wait for the given number of rejections, and check that each reports the size and limit."""
    await until(lambda: sum(task.done() for task in tasks) >= count, f"{count} are refused")
    errors = [task.result() for task in tasks if task.done()]
    assert len(errors) == count
    for error in errors:
        assert isinstance(error, Rejected)
        assert error.outcome is Outcome.REJECTED
        assert (
            f"uncommitted bytes would be over the limit of {QUOTA} bytes (uncommitted_bytes_max)"
            in str(error)
        )


@pytest.mark.gate
async def test_a_leader_that_cannot_commit_refuses_proposals_over_its_limit() -> None:
    async with Servers("abc", config=TIGHT) as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].propose([b"first"])
        servers.network.drop = lambda message: isinstance(message, AppendAccepted)
        tasks = ask(servers, leader, 150)
        await refused(tasks, 50)
        assert any(peer.inflight for peer in servers[leader].status().peers)
        for _ in range(20):
            status = servers[leader].status()
            assert status.uncommitted_bytes <= QUOTA
            assert [
                peer.peer
                for peer in status.peers
                if peer.inflight > TIGHT.inflight_appends_max or peer.inflight_bytes > WINDOW
            ] == []
            await servers.ticks(leader, 1)
        with pytest.raises(UncommittedLimit) as caught:
            await servers[leader].propose([COMMAND])
        assert (caught.value.limit, caught.value.size > QUOTA) == (QUOTA, True)
        servers.network.drop = lambda _message: False
        assert [error for error in await asyncio.gather(*tasks[:100]) if error] == []
        assert [error for error in await asyncio.gather(*ask(servers, leader, 50)) if error] == []
        await servers.applied([b"first", *[COMMAND] * 150])


async def test_a_follower_passes_on_the_refusal_of_an_overloaded_leader() -> None:
    async with Servers("abc", config=TIGHT) as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].propose([b"first"])
        follower = next(name for name in "abc" if name != leader)
        servers.network.drop = lambda message: isinstance(message, AppendRequest)
        full = ask(servers, leader, 100)
        await until(
            lambda: servers[leader].status().uncommitted_bytes == QUOTA, "the leader is full"
        )
        await refused(ask(servers, follower, 30), 30)
        servers.network.drop = lambda _message: False
        assert [error for error in await asyncio.gather(*full) if error] == []


async def test_a_follower_limits_the_bytes_that_it_forwards_to_the_leader() -> None:
    async with Servers("abc", config=TIGHT) as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].propose([b"first"])
        follower = next(name for name in "abc" if name != leader)
        sent: list[int] = []

        def lose_answers(message: Message) -> bool:
            if isinstance(message, ProposeRequest):
                sent.append(sum(map(len, message.commands)))
            return isinstance(message, ProposeResponse | AppendRequest)

        servers.network.drop = lose_answers
        tasks = ask(servers, follower, 150)
        await refused(tasks, 50)
        await servers.ticks(follower, 10)
        assert len(sent) == WINDOW // 1_000
        assert servers[follower].driver.proposals.pending_bytes == QUOTA
        servers.network.drop = lambda _message: False
        await servers.stop(follower)
        ends = await asyncio.gather(*tasks)
        assert sum(error is not None and error.outcome is Outcome.UNKNOWN for error in ends) == len(
            sent
        )
        await servers.start(follower)


@pytest.mark.gate
async def test_thousands_of_forwarded_proposals_are_applied_once_and_in_order() -> None:
    async with Servers("abc", config=replace(FAST_CONFIG, proposal_timeout_ms=60_000)) as servers:
        leader = await servers.wait_for_leader()
        follower = next(name for name in "abc" if name != leader)
        under_way: list[int] = []

        def watch(message: Message) -> bool:
            if isinstance(message, ProposeRequest):
                under_way.append(len(servers[follower].driver.proposals._forwarded))
            return False

        servers.network.drop = watch
        commands = [b"%d" % number for number in range(3 * FORWARDED_MAX)]
        await asyncio.gather(*(servers[follower].propose([command]) for command in commands))
        await servers.applied(commands)
        assert max(under_way) <= FORWARDED_MAX


async def test_a_node_without_a_leader_limits_its_waiting_proposals() -> None:
    servers = Servers("abc", config=replace(TIGHT, proposal_timeout_ms=300))
    await servers.start("a")
    tasks = ask(servers, "a", 150)
    await refused(tasks, 50)
    ends = await asyncio.gather(*tasks[:100])
    assert {type(error) for error in ends} == {NotLeader}
    assert servers["a"].driver.proposals.pending_bytes == 0
    assert servers["a"].status().last_index == 0
    await servers.stop("a")


async def test_a_proposal_that_times_out_before_it_is_forwarded_is_rejected() -> None:
    async with Servers("abc", config=TIGHT) as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].propose([b"first"])
        follower = next(name for name in "abc" if name != leader)
        servers.network.drop = lambda message: isinstance(message, AppendRequest)
        sent = ask(servers, follower, WINDOW // 1_000)
        await servers.ticks(follower, 1)
        behind = await asyncio.gather(*ask(servers, follower, 20, timeout_seconds=0.3))
        assert {type(error) for error in behind} == {DeadlinePassed}
        assert all(leader in str(error) for error in behind)
        await servers.stop(follower)
        assert {error.outcome for error in await asyncio.gather(*sent) if error} == {
            Outcome.UNKNOWN
        }
        servers.network.drop = lambda _message: False
        await servers.start(follower)
