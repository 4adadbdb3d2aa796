"""A removal or demotion is rejected if the remaining voters couldn't form a quorum."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import pytest

from raft.core.messages import AppendRequest, Message
from raft.testing.servers import FAST_CONFIG, Servers, until
from service.agent.membership import changes
from service.ipc import membership as ask
from tests.support.agent.membership_cluster import (
    Admission,
    MembershipCluster,
    kind,
    shorten_retry_intervals,
)
from tests.support.steady_loop import hide_process_pauses  # noqa: F401 - a fixture

Build = Callable[[str], ask.Operation]


@pytest.fixture(autouse=True)
def _impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    shorten_retry_intervals(monkeypatch)
    monkeypatch.setattr(changes, "CONTACT_SECONDS", 0.5)


@asynccontextmanager
async def led_by_a(names: str, *, down: str = "") -> AsyncIterator[MembershipCluster]:
    """Run a cluster whose leader is ``a``, and which has lost contact with the ``down`` voters."""
    async with Servers(names) as servers:
        if (leader := await servers.wait_for_leader()) != "a":
            await servers[leader].transfer("a")
        await servers["a"].propose([b"first"])
        await servers.applied([b"first"])
        for name in down:
            await servers.stop(name)
        node = servers["a"].driver.node
        await until(
            lambda: all(
                node.ticks_since_contact(name) > FAST_CONFIG.election_ticks for name in down
            ),
            "the leader misses the stopped voters",
        )
        yield MembershipCluster(servers)


async def voters_after_a_write(cluster: MembershipCluster, name: str = "a") -> set[str]:
    """Check that the cluster still accepts writes, and return its voters."""
    await cluster.servers[name].propose([b"probe"])
    return set(cluster.servers[name].status().configuration.voter_ids)


@pytest.mark.parametrize("operation", [ask.Remove, ask.Demote])
@pytest.mark.parametrize("leaving", ["a", "b"], ids=["leader", "follower"])
async def test_losing_a_needed_voter_is_rejected_and_changes_nothing(
    operation: Build, leaving: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    revoke = AsyncMock(return_value="")
    monkeypatch.setattr(Admission, "revoke", revoke)
    async with led_by_a("abc", down="c") as cluster:
        before = cluster.servers["a"].status()
        reply = await cluster.ask("b", operation(leaving))
        assert kind(reply) == ask.MEMBER_SILENT
        assert reply[1]["detail"].endswith("down or behind: c")
        after = cluster.servers["a"].status()
        assert (after.leader, after.term, after.last_index) == ("a", before.term, before.last_index)
        revoke.assert_not_called()
        assert await voters_after_a_write(cluster) == set("abc")


@pytest.mark.parametrize("operation", [ask.Remove, ask.Demote])
async def test_losing_the_last_voter_is_rejected_and_changes_nothing(
    operation: Build, monkeypatch: pytest.MonkeyPatch
) -> None:
    revoke = AsyncMock(return_value="")
    monkeypatch.setattr(Admission, "revoke", revoke)
    async with led_by_a("a") as cluster:
        reply = await cluster.ask("a", operation("a"))
        revoke.assert_not_called()
        assert kind(reply) == ask.REFUSED
        assert reply[1]["detail"] == "no voter would remain; the voters are a"
        assert await voters_after_a_write(cluster) == {"a"}


@pytest.mark.parametrize(
    "operation", [ask.Remove("b"), ask.Demote("b"), ask.Keep(["a", "c"])], ids=repr
)
async def test_a_voter_counts_only_once_it_has_caught_up(operation: ask.Operation) -> None:
    async with led_by_a("abc") as cluster:
        servers = cluster.servers
        servers.network.drop = lambda sent: isinstance(sent, AppendRequest) and sent.to == "c"
        await servers["a"].propose([b"second"])
        reply = await cluster.ask("a", operation)
        assert kind(reply) == ask.MEMBER_SILENT
        assert reply[1]["detail"].endswith("down or behind: c")
        assert servers["c"].leader == "a", "it still gets heartbeats"

        servers.network.drop = lambda _: False
        await servers.applied([b"first", b"second"])
        assert (await cluster.ask("a", operation))[0] == 200
        assert await voters_after_a_write(cluster) == set("ac")


async def test_a_voter_need_not_keep_up_with_writes_that_arrive_during_the_check(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Under steady writes, a healthy voter may always trail the latest commit index."""
    monkeypatch.setattr(changes, "CONTACT_SECONDS", 5)
    async with led_by_a("abc") as cluster:
        servers = cluster.servers
        delayed: list[Message] = []

        def delay_appends_to_c(sent: Message) -> bool:
            if is_delayed := isinstance(sent, AppendRequest) and sent.to == "c":
                delayed.append(sent)
            return is_delayed

        async def revoke(*_: object) -> str:
            servers.network.drop = lambda _: False  # the check has passed
            return ""

        monkeypatch.setattr(Admission, "revoke", revoke)
        servers.network.drop = delay_appends_to_c
        await servers["a"].propose([b"second"])
        removal = asyncio.create_task(cluster.ask("a", ask.Remove("b")))
        while not removal.done():  # keep c one write behind
            earlier_appends = tuple(delayed)
            delayed.clear()
            await servers["a"].propose([b"next"])
            servers["c"].driver.receive(earlier_appends)
        assert removal.result()[0] == 200
        assert await voters_after_a_write(cluster) == set("ac")


@pytest.mark.parametrize("operation", [ask.Remove, ask.Demote])
async def test_concurrent_changes_cannot_share_a_spare_voter(operation: Build) -> None:
    """With one of five voters down, any two of these changes are safe, but all three aren't."""
    async with led_by_a("abcde", down="e") as cluster:
        replies = await asyncio.gather(*(cluster.ask("a", operation(name)) for name in "bcd"))
        assert sorted(status for status, _ in replies) == [200, 200, 409]
        assert len(await voters_after_a_write(cluster)) == 3


async def test_keep_waits_for_a_removal_that_has_passed_its_check(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each change is safe by itself, but together they'd leave only ``a`` and the dead ``e``."""
    async with led_by_a("abcde", down="e") as cluster:

        async def revoke(*_: object) -> str:
            await cluster.servers["a"].propose([b"revocation"])  # as it does with TLS
            return ""

        monkeypatch.setattr(Admission, "revoke", revoke)
        removed, kept = await asyncio.gather(
            cluster.ask("a", ask.Remove("b")), cluster.ask("a", ask.Keep(["a", "b", "e"]))
        )
        assert (removed[0], kind(kept)) == (200, ask.MEMBER_SILENT)
        assert await voters_after_a_write(cluster) == set("acde")


@pytest.mark.parametrize("operation", [ask.Remove, ask.Demote])
async def test_dead_voters_can_always_leave(operation: Build) -> None:
    async with led_by_a("abcde", down="de") as cluster:
        for name in "dea":
            assert (await cluster.ask("b", operation(name)))[0] == 200
        assert await voters_after_a_write(cluster, "b") == set("bc")


async def test_a_learner_can_be_removed_while_a_voter_is_down() -> None:
    async with led_by_a("abcd", down="c") as cluster:
        for operation in (ask.Demote("d"), ask.Remove("d")):
            assert (await cluster.ask("a", operation))[0] == 200
        assert await voters_after_a_write(cluster) == set("abc")
