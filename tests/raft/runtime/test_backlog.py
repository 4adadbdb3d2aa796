"""Tests that committed entries are batched before being applied, unless a caller is waiting."""

import asyncio
from dataclasses import replace

import pytest

from raft import Entry
from raft.runtime import backlog
from raft.runtime.backlog import DELAY_SECONDS, ENTRIES_MAX, Apply, Backlog
from raft.testing.scripts.cluster import entries
from raft.testing.servers import FAST_CONFIG, Servers, until

NEVER = 3_600.0


def into(left: list[tuple[Entry, ...]]) -> Apply:
    """Return an apply callback that records its entries in a list."""

    def apply(found: tuple[Entry, ...], *, awaited: bool) -> None:
        assert isinstance(awaited, bool)
        left.append(found)

    return apply


async def test_entries_in_quick_succession_are_applied_together_after_a_delay() -> None:
    left: list[tuple[Entry, ...]] = []
    loop = asyncio.get_running_loop()
    gathering = Backlog(loop, into(left))
    first = entries(1, 1)
    second = entries(1, first=3)
    third = entries(1, 1, first=4)
    since = loop.time()
    gathering.add(first, awaited=False)
    await until(lambda: left == [first], "the first have left")
    gathering.add(second, awaited=False)
    gathering.add(third, awaited=False)
    assert left == [first]
    await until(lambda: len(left) > 1, "the others have left")
    assert loop.time() - since > DELAY_SECONDS / 2
    assert left == [first, (*second, *third)]
    gathering.flush()
    assert len(left) == 2


async def test_queued_entries_are_applied_at_once_when_a_caller_awaits_a_result() -> None:
    left: list[tuple[Entry, ...]] = []
    gathering = Backlog(asyncio.get_running_loop(), into(left))
    gathering.add(entries(1), awaited=False)
    gathering.add(entries(1, first=2), awaited=True)
    assert [entry.index for entry in left[0]] == [1, 2]
    await asyncio.sleep(2 * DELAY_SECONDS)
    assert len(left) == 1


async def test_only_the_leader_asks_its_state_machine_for_results() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        for number in range(3):
            await servers[leader].propose([b"%d" % number])
        follower = next(name for name in "abc" if name != leader)
        assert await servers[follower].propose([b"forwarded"])
        await servers.applied([b"0", b"1", b"2", b"forwarded"])
        assert {name: machine.awaited[-1] for name, machine in servers.machines.items()} == {
            name: name == leader for name in "abc"
        }


async def test_queued_entries_are_applied_at_once_when_they_reach_the_batch_size_limit() -> None:
    left: list[tuple[Entry, ...]] = []
    gathering = Backlog(asyncio.get_running_loop(), into(left))
    gathering.add(entries(*[1] * (ENTRIES_MAX - 1)), awaited=False)
    assert left == []
    gathering.add(entries(1, first=ENTRIES_MAX), awaited=False)
    assert len(left[0]) == ENTRIES_MAX


async def test_reads_and_writes_do_not_wait_for_the_batching_delay_of_the_state_machine(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(backlog, "DELAY_SECONDS", NEVER)
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        for name in (leader, *(name for name in "abc" if name != leader)):
            await asyncio.wait_for(servers[name].propose([name.encode()]), 20)
        for name in "abc":
            index = await asyncio.wait_for(servers[name].barrier(20), 25)
            assert servers[name].status().applied_index >= index
            assert len(servers.machines[name].commands) == 3


@pytest.mark.gate
async def test_queued_entries_are_applied_before_a_snapshot_is_installed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Applying them afterward would move the state machine backward and stop the node."""
    monkeypatch.setattr(backlog, "DELAY_SECONDS", NEVER)
    async with Servers(
        "abc",
        config=replace(FAST_CONFIG, snapshot_threshold_entries=20, trailing_entries=3),
        keeps=True,
    ) as servers:
        leader = await servers.wait_for_leader()
        late = next(name for name in "abc" if name != leader)
        await servers[leader].propose([b"first"])
        await until(
            lambda: servers[late].status().commit_index == servers[leader].status().commit_index,
            "the follower knows that it is committed",
        )
        for other in set("abc") - {late}:
            servers.network.cut(late, other)
        for number in range(60):
            await servers[leader].propose([b"%d" % number])
        await until(lambda: servers[leader].status().first_index > 30, "the leader cuts its log")
        servers.network.heal()
        await until(lambda: bool(servers.machines[late].restored), "a snapshot is installed")
        await asyncio.wait_for(servers[late].barrier(20), 25)
        assert servers.machines[late].commands == servers.machines[leader].commands


async def test_queued_entries_are_applied_at_the_byte_limit_or_the_earliest_deadline() -> None:
    left: list[tuple[Entry, ...]] = []
    gathering = Backlog(asyncio.get_running_loop(), into(left))
    gathering.delay = lambda found, usual: usual if found[0].index == 3 else NEVER
    gathering.add((entries(1)[0]._replace(data=bytes(backlog.BYTES_MAX)),), awaited=False)
    for index in (2, 3, 4):
        gathering.add(entries(1, first=index), awaited=False)
    assert len(left) == 1
    await until(lambda: len(left) == 2, "the shorter delay has ended")
    assert [entry.index for entry in left[1]] == [2, 3, 4]
