"""Tests for proposals and reads on running servers, using in-memory storage and transport."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace

import pytest

from raft import (
    NodeStopped,
    NotLeader,
    Outcome,
    OutcomeUnknown,
    RaftError,
    RaftServer,
    ReadRejected,
)
from raft.core.messages import AppendRequest, ProposeRequest, ProposeResponse
from raft.testing.servers import FAST_CONFIG, Servers, outcome, until

IMPATIENT = replace(FAST_CONFIG, proposal_timeout_ms=150)


async def test_every_node_serves_proposals_and_reads() -> None:
    async with Servers("abc") as servers:
        await servers.wait_for_leader()
        done: list[bytes] = []
        for number, name in enumerate("abcabc"):
            results = await servers[name].propose([b"%d" % number, b"%d'" % number])
            assert (type(results), type(results[0])) == (tuple, bytes)
            assert [result.split(b":")[1] for result in results] == [
                b"%d" % number,
                b"%d'" % number,
            ]
            done += [b"%d" % number, b"%d'" % number]
            for reader in "abc":
                assert await servers[reader].barrier() >= int(results[-1].split(b":")[0])
                assert servers.machines[reader].commands == done


async def test_concurrent_proposals_each_get_their_own_result() -> None:
    async with Servers("abc") as servers:
        await servers.wait_for_leader()
        commands = [b"%s%d" % (name.encode(), number) for name in "abc" for number in range(150)]
        results = await asyncio.gather(
            *(servers[chr(command[0])].propose([command]) for command in commands)
        )
        assert [result[0].split(b":")[1] for result in results] == commands
        await servers.applied(servers.machines["a"].commands)
        assert sorted(servers.machines["a"].commands) == sorted(commands)


async def test_a_single_server_commits_and_keeps_its_data_across_a_restart() -> None:
    async with Servers("a") as servers:
        assert (await servers["a"].propose([b"x"]))[0].endswith(b":x")
        await servers.stop("a")
        await servers.start("a")
        await servers["a"].barrier()
        assert servers.machines["a"].commands == [b"x"]


@pytest.mark.gate
async def test_reported_proposal_outcomes_match_the_applied_commands_across_failovers() -> None:
    async with Servers("abc") as servers:
        await servers.wait_for_leader()
        results: dict[bytes, RaftError | None] = {}

        async def client(name: str) -> None:
            for number in range(40):
                command = b"%s-%d" % (name.encode(), number)
                if name in servers.running:
                    results[command] = await outcome(servers[name].propose([command]))
                await asyncio.sleep(0.005)

        clients = [asyncio.create_task(client(name)) for name in "abc"]
        for _ in range(2):
            leader = await servers.wait_for_leader()
            await servers.stop(leader)
            await servers.wait_for_leader()
            await servers.start(leader)
        await asyncio.gather(*clients)
        await servers.wait_for_leader()
        await servers["a"].barrier()
        held = servers.machines["a"].commands
        assert len(held) == len(set(held))
        for command, error in results.items():
            if error is None:
                assert command in held
            elif error.outcome is Outcome.REJECTED:
                assert command not in held, (command, error)


@pytest.mark.parametrize("operation", ["propose", "barrier"])
async def test_proposals_and_reads_are_rejected_at_their_deadline_if_there_is_no_leader(
    operation: str,
) -> None:
    async with Servers("abc", config=IMPATIENT) as servers:
        leader = await servers.wait_for_leader()
        left, gone = [name for name in "abc" if name != leader]
        await servers.stop(leader)
        await servers.stop(gone)
        await until(lambda: servers[left].leader is None, "the leader is missed")
        action = (
            servers[left].propose([b"x"]) if operation == "propose" else servers[left].barrier()
        )
        error = await outcome(action)
        assert isinstance(error, NotLeader)
        assert error.outcome is Outcome.REJECTED
        assert servers[left].status().last_index == 1


async def test_a_queued_proposal_times_out_on_time_even_if_an_earlier_one_still_waits() -> None:
    servers = Servers("abc")
    await servers.start("a")
    patient = asyncio.create_task(servers["a"].propose([b"long"], timeout_seconds=1_000))
    error = await outcome(servers["a"].propose([b"short"], timeout_seconds=0.01))
    assert isinstance(error, NotLeader)
    assert not patient.done()
    await servers.stop("a")
    assert isinstance(await outcome(patient), NodeStopped)  # type: ignore[arg-type]  # a task is awaitable too


async def test_a_proposal_at_an_isolated_leader_has_an_unknown_outcome() -> None:
    async with Servers("abc", config=IMPATIENT) as servers:
        leader = await servers.wait_for_leader()
        follower, other = [name for name in "abc" if name != leader]
        servers.network.drop = lambda message: isinstance(message, AppendRequest)
        own = asyncio.create_task(outcome(servers[leader].propose([b"own"])))
        forwarded = asyncio.create_task(outcome(servers[follower].propose([b"forwarded"])))
        for error in (await own, await forwarded):
            assert isinstance(error, OutcomeUnknown), error
        assert other


@pytest.mark.parametrize("lost", [ProposeRequest, ProposeResponse])
async def test_a_proposal_applies_once_if_a_forwarding_message_is_lost(lost: type) -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        follower = next(name for name in "abc" if name != leader)
        once = iter([True])
        servers.network.drop = lambda message: isinstance(message, lost) and next(once, False)
        assert await servers[follower].propose([b"x"]) == (b"2:x",)
        await servers[follower].propose([b"y"])
        await servers.applied([b"x", b"y"])


async def test_a_stop_ends_all_waiting_calls() -> None:
    """Appended proposals get an unknown outcome. Reads and later calls are rejected."""
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        server = servers[leader]
        servers.network.drop = lambda message: (
            message.to == leader or isinstance(message, AppendRequest)
        )
        proposals = [
            asyncio.create_task(outcome(server.propose([b"%d" % number]))) for number in range(3)
        ]
        read = asyncio.create_task(outcome(server.barrier()))
        await until(lambda: server.status().last_index > 3, "the proposals are in the log")
        await servers.stop(leader)
        for task in proposals:
            assert isinstance(await task, OutcomeUnknown)
        assert isinstance(await read, ReadRejected)
        for action in (server.propose([b"late"]), server.barrier()):
            assert isinstance(await outcome(action), NodeStopped)
        with pytest.raises(NodeStopped):
            server.status()
        await server.stop()  # a second time: nothing happens
        servers.network.drop = lambda _message: False


async def test_a_server_can_be_stopped_twice_and_before_its_start() -> None:
    servers = Servers("a")
    server = await servers.start("a")
    await servers.stop("a")
    fresh = type(server)(node_id="z", config=FAST_CONFIG, ports=servers.ports("a"))
    assert (fresh.leads, fresh.leader) == (False, None)
    with pytest.raises(NodeStopped):
        fresh.status()
    with pytest.raises(NodeStopped):
        await fresh.failure()
    await fresh.stop()


async def test_the_callback_that_rewrites_commands_runs_once_per_command_on_the_leader() -> None:
    servers = Servers("abc")
    async with servers:
        await servers.wait_for_leader()
        for name in "abc":
            servers[name].driver.requests.stamp = lambda command, name=name: (
                command + b"@" + name.encode()
            )
        leader = await servers.wait_for_leader()
        for name in "abc":
            await servers[name].propose([name.encode()])
        expected = [name.encode() + b"@" + leader.encode() for name in "abc"]
        await servers.applied(expected)


async def test_a_callback_can_insert_commands_into_the_log_just_before_a_proposed_batch() -> None:
    def precede(commands: Sequence[bytes]) -> list[bytes]:
        return [b"before " + command for command in commands if command.startswith(b"!")]

    servers = Servers("abc")
    async with servers:
        leader = await servers.wait_for_leader()
        for name in "abc":
            driver = servers[name].driver
            driver.requests.stamp = lambda command: command + b"@"
            driver.requests._precede = driver._forwarded._precede = precede
        expected: list[bytes] = []
        for name in (leader, *(name for name in "abc" if name != leader)):
            batch = [b"plain", b"!" + name.encode()]
            appended = [command + b"@" for command in batch]
            results = await servers[name].propose(batch)
            assert [result.split(b":")[1] for result in results] == appended
            expected += [b"before !" + name.encode() + b"@", *appended]
        await servers.applied(expected)


async def test_the_callback_gets_applied_indexes_in_rising_order() -> None:
    servers = Servers("a")
    seen: list[int] = []
    server = RaftServer(
        node_id="a", config=FAST_CONFIG, ports=servers.ports("a"), on_applied=seen.append
    )
    await server.start()
    for number in range(5):
        index = int((await server.propose([b"%d" % number]))[0].split(b":")[0])
        assert seen[-1] >= index
    assert seen == sorted(seen)
    assert server.disk_statistics.writes >= 5
    assert server.disk_statistics.entries == 6
    assert server.silence_seconds == 0
    await server.stop()
