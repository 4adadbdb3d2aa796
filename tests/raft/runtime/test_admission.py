"""Tests that invalid calls are rejected before they change state or send messages."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import replace
from math import inf, nan
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as some

from raft import (
    AddLearner,
    AddVoter,
    BatchTooLarge,
    ChangeRejected,
    DeadlinePassed,
    Demote,
    EmptyProposal,
    JointChange,
    LeaveJoint,
    Member,
    Outcome,
    ProposalInvalid,
    ProposalTooLarge,
    RaftError,
    RaftServer,
    Rejected,
    Relocate,
    Remove,
)
from raft.core.messages import ProposeRequest
from raft.core.progress import Progress
from raft.runtime.driver import Driver
from raft.testing.servers import FAST_CONFIG, Servers, outcome

SMALL = replace(FAST_CONFIG, proposal_bytes_max=50, uncommitted_bytes_max=130)


def dump(value: Any) -> Any:
    """Return a node's entire state as plain, comparable values."""
    if isinstance(value, Progress):
        return {name: dump(getattr(value, name)) for name in Progress.__slots__}
    if hasattr(value, "__dict__") and type(value).__module__.startswith("raft.core"):
        return {name: dump(item) for name, item in vars(value).items() if not callable(item)}
    if isinstance(value, dict):
        return {key: dump(item) for key, item in value.items()}
    return list(value) if type(value).__name__ in {"list", "deque"} else value


def everything(driver: Driver) -> Any:
    """Capture the state that a rejected call must not change."""
    return (
        dump(driver.node.state),
        driver.requests.waiting,
        driver._address_updater.addresses.peer_addresses(""),
    )


TEXTS: Any = some.sampled_from(["a", "b", "x", "", None, 7, b"a"])
MEMBERS = some.one_of(TEXTS, some.builds(Member, TEXTS, TEXTS, TEXTS))
STEPS = some.one_of(
    some.builds(AddLearner, MEMBERS, some.sampled_from([True, False, None, "yes"]), TEXTS),
    some.builds(AddVoter, MEMBERS),
    some.builds(Demote, TEXTS),
    some.builds(Remove, TEXTS),
    some.builds(Relocate, TEXTS, TEXTS),
)
CHANGES: Any = some.one_of(
    STEPS,
    some.builds(LeaveJoint),
    some.builds(
        JointChange,
        some.lists(STEPS, max_size=3).map(tuple),
        some.sampled_from([True, False, "no"]),
    ),
    some.sampled_from(
        [JointChange([Remove("a")]), JointChange((LeaveJoint(),)), "remove a", None, 7]
    ),  # type: ignore[arg-type,list-item]  # deliberately invalid
)
COMMANDS = some.lists(
    some.one_of(some.binary(max_size=60), some.sampled_from(["text", 7, None, bytearray(b"x")])),
    max_size=4,
)
DEADLINES = some.sampled_from([None, None, None, 0, -1, -inf, inf, 5.0, nan, "5", True])
CALLS = some.one_of(
    some.tuples(some.just("propose"), COMMANDS, DEADLINES),
    some.tuples(some.just("change"), CHANGES, DEADLINES),
    some.tuples(some.just("transfer"), TEXTS, DEADLINES),
    some.tuples(some.just("read"), some.none(), DEADLINES),
    some.tuples(
        some.just("add_addresses"), some.dictionaries(TEXTS, TEXTS, max_size=2), some.none()
    ),
)


def do(driver: Driver, call: tuple[str, Any, Any], settle: Callable[[Any], None]) -> None:
    name, argument, timeout = call
    if name == "add_addresses":
        driver.add_addresses(argument)
    elif name == "read":
        driver.requests.read(settle, timeout)
    else:
        getattr(driver.requests, name)(argument, settle, timeout)


@pytest.mark.slow
@pytest.mark.parametrize("who", ["leader", "follower"])
async def test_a_refused_call_leaves_the_node_unchanged(who: str) -> None:
    async with Servers("abc", config=SMALL) as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].propose([b"x"])
        driver = servers[
            leader if who == "leader" else next(name for name in "abc" if name != leader)
        ].driver
        refused: set[str] = set()

        @settings(max_examples=400, deadline=None, derandomize=True, database=None)
        @given(call=CALLS)
        def whatever(call: tuple[str, Any, Any]) -> None:
            before = everything(driver)
            told = []
            try:
                do(driver, call, told.append)
            except (TypeError, ValueError) as error:
                told.append(error)
            if told and isinstance(told[0], Exception):
                assert not isinstance(told[0], RaftError) or told[0].outcome is Outcome.REJECTED
                assert everything(driver) == before, call
                refused.add(call[0])

        whatever()
        assert refused == {"propose", "change", "transfer", "read", "add_addresses"}


@pytest.mark.parametrize(
    ("commands", "error", "words"),
    [
        ([], EmptyProposal, "at least one"),
        ([b"x", "text"], ProposalInvalid, "proposal 1 of the batch is of type str"),
        ([bytearray(b"x")], ProposalInvalid, "proposal 0 of the batch is of type bytearray"),
        (b"ab", ProposalInvalid, "expected a list of commands, got bytes"),
        ([b"x" * 51], ProposalTooLarge, "51 bytes is over the limit of 50"),
        (
            [b"x", b"", b"", b"", b""],
            BatchTooLarge,
            (
                r"a batch of 5 proposals and 161 bytes is over the limit of 130 bytes"
                r" \(uncommitted_bytes_max; "
            ),
        ),
    ],
    ids=lambda value: repr(value)[:30],
)
async def test_leader_and_followers_refuse_the_same_invalid_batches(
    commands: Any, error: type[Rejected], words: str
) -> None:
    async with Servers("abc", config=SMALL) as servers:
        await servers.wait_for_leader()
        for name in "abc":
            with pytest.raises(error, match=words) as caught:
                await servers[name].propose(commands)
            assert caught.value.outcome is Outcome.REJECTED
            await servers[name].propose([b"x" * 50, b"y" * 16])
            await servers[name].propose([b"", b"", b"", b""])
        await servers.applied([b"x" * 50, b"y" * 16, b"", b"", b"", b""] * 3)


async def test_a_batch_over_the_transport_limit_is_refused_before_sending() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        follower = next(name for name in "abc" if name != leader)
        sent: list[int] = []

        def watch(message: object) -> bool:
            if isinstance(message, ProposeRequest):
                sent.append(len(message.commands))
            return False

        servers.network.drop = watch
        for name in (leader, follower):
            servers[name]._ports.transport.message_bytes_max = 1_000  # type: ignore[misc]  # writable on the in-memory transport
            error = await outcome(servers[name].propose([b"x" * 100] * 10))
            assert isinstance(error, BatchTooLarge)
            assert (error.size > 1_000, error.limit, error.count) == (True, 1_000, 10)
        assert sent == []
        await servers[follower].propose([b"x" * 100] * 8)
        assert sent == [8]


async def test_results_over_the_transport_limit_are_computed_by_the_follower() -> None:
    """The commands are applied, but their results are too large to return to the follower."""
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        follower = next(name for name in "abc" if name != leader)
        servers[leader]._ports.transport.message_bytes_max = 1_000  # type: ignore[misc]  # writable on the in-memory transport
        results = await servers[follower].propose([b"x" * 100] * 12, timeout_seconds=inf)
        assert results == tuple(b"%d:%s" % (index, b"x" * 100) for index in range(2, 14))
        await servers.applied([b"x" * 100] * 12)


def operations(
    server: RaftServer, target: str
) -> dict[str, Callable[[Any], Coroutine[Any, Any, Any]]]:
    """Return every operation that accepts a deadline."""
    return {
        "propose": lambda timeout_seconds: server.propose([b"late"], timeout_seconds),
        "barrier": server.barrier,
        "lease": lambda timeout_seconds: server.barrier(timeout_seconds, lease=True),
        "change": lambda timeout_seconds: server.change(
            AddLearner(Member("d", "d", "d")), timeout_seconds
        ),
        "transfer": lambda timeout_seconds: server.transfer(target, timeout_seconds),
    }


@pytest.mark.parametrize(
    ("timeout_seconds", "expected"),
    [
        (0, DeadlinePassed),
        (-1.5, DeadlinePassed),
        (-inf, DeadlinePassed),
        (nan, ValueError),
        ("5", TypeError),
    ],
)
async def test_a_call_with_an_expired_deadline_is_refused(
    timeout_seconds: Any, expected: type[Exception]
) -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].propose([b"x"])
        for name in "abc":
            driver = servers[name].driver
            for operation in operations(
                servers[name], next(other for other in "abc" if other != name)
            ).values():
                before = everything(driver)
                with pytest.raises(expected):
                    await operation(timeout_seconds)
                assert everything(driver) == before


async def test_a_call_with_an_infinite_deadline_waits_for_its_result() -> None:
    servers = Servers("abc", config=replace(FAST_CONFIG, proposal_timeout_ms=100))
    await servers.start("a")
    waiting = [
        asyncio.create_task(servers["a"].propose([b"x"], inf)),
        asyncio.create_task(servers["a"].barrier(inf)),
    ]
    await servers.ticks("a", 100)
    assert not any(task.done() for task in waiting)
    await servers.start("b")
    await asyncio.gather(*waiting)
    leader = await servers.wait_for_leader()
    await servers[leader].change(AddLearner(Member("d", "d", "d")), inf)
    assert await servers[leader].transfer("b" if leader == "a" else "a", inf) != leader
    for name in "ab":
        await servers.stop(name)


@pytest.mark.parametrize("fault", [ValueError("no time"), "text"])
async def test_a_batch_is_rejected_if_the_callback_that_stamps_commands_fails(
    fault: object,
) -> None:
    def stamp(command: bytes) -> Any:
        if command != b"bad":
            return command
        if isinstance(fault, Exception):
            raise fault
        return fault

    async with Servers("abc") as servers:
        await servers.wait_for_leader()
        for name in "abc":
            servers[name].driver.requests.stamp = stamp
        for name in "abc":
            good, bad, more = await asyncio.gather(
                outcome(servers[name].propose([b"1"])),
                outcome(servers[name].propose([b"x", b"bad"])),
                outcome(servers[name].propose([b"2"])),
            )
            assert (good, more) == (None, None)
            assert isinstance(bad, Rejected)
            assert "proposal 1" in str(bad)
        await servers.applied([b"1", b"2"] * 3)


@pytest.mark.gate
async def test_a_batch_is_rejected_if_the_callback_that_prepends_commands_fails() -> None:
    def precede(commands: Sequence[bytes]) -> list[bytes]:
        if b"raises" in commands:
            raise ValueError("no clock")
        return [b"x" * 100_000_000] if b"long" in commands else []

    async with Servers("abc") as servers:
        await servers.wait_for_leader()
        for name in "abc":
            driver = servers[name].driver
            driver.requests._precede = driver._forwarded._precede = precede
        for name in "abc":
            for command in (b"raises", b"long"):
                assert isinstance(await outcome(servers[name].propose([command])), Rejected)
            assert await outcome(servers[name].propose([b"1"])) is None
        await servers.applied([b"1"] * 3)


async def test_a_malformed_membership_change_is_refused() -> None:
    async with Servers("a") as servers:
        await servers.wait_for_leader()
        await servers["a"].propose([b"x"])
        last = servers["a"].status().last_index
        nonsense: Any = [
            None,
            "remove a",
            AddLearner(Member("d", "d", "")),
            AddLearner(Member("d", None, "d")),
            JointChange((7,)),
        ]  # type: ignore[arg-type]  # deliberately invalid
        for wanted in nonsense:
            with pytest.raises(ChangeRejected):
                await servers["a"].change(wanted)
        assert servers["a"].status().last_index == last
        await servers["a"].propose([b"y"])
