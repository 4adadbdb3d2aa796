"""Leadership transfer, both on request and before the leader is demoted or removed."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from raft.core.messages import TimeoutNow
from raft.testing.servers import FAST_CONFIG, until
from service.agent.membership.members import MemberRequestRejected
from service.ipc import membership as ask
from tests.support.agent.membership_cluster import (
    MembershipCluster,
    kind,
    others,
    servers_except,
    shorten_retry_intervals,
)
from tests.support.steady_loop import hide_process_pauses  # noqa: F401 - a fixture


@pytest.fixture(autouse=True)
def _impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    shorten_retry_intervals(monkeypatch)


async def test_transfer_to_an_unsuitable_member_is_refused(membership: MembershipCluster) -> None:
    """Covers an unknown name, the leader itself, a learner, and an unreachable voter."""
    [leader] = membership.servers.leaders()
    term = membership.servers[leader].status().term
    silent, asked = others(membership)
    await membership.empty("d", "d:8300")
    assert (await membership.ask(asked, ask.Add("d", "d:8300", voter=False)))[0] == 200
    await membership.servers.stop(silent)
    await until(
        lambda: any(
            peer.contact_ticks >= FAST_CONFIG.election_ticks
            for peer in membership.servers[leader].status().peers
        ),
        f"{silent} counts as silent",
    )
    for name, expected, text in (
        (
            "z",
            ask.NO_SUCH_MEMBER,
            "no member has the name or id 'z'; the members are a, b, c, d",
        ),
        (leader, ask.ALREADY_LEADER, f"{leader} ({leader}) is already the leader"),
        (
            "d",
            ask.REFUSED,
            "d is not a voter (learner): only voters can become the leader",
        ),
        (silent, ask.MEMBER_SILENT, f"{silent} at {silent} hasn't responded for"),
    ):
        reply = await membership.ask(asked, ask.Transfer(name))
        assert kind(reply) == expected
        assert text in reply[1]["detail"]
    assert membership.servers[leader].status().term == term
    assert (await membership.ask(asked, ask.Transfer()))[1]["id"] == asked, (
        "the silent one is not chosen"
    )


async def test_transfer_fails_if_all_followers_are_silent(membership: MembershipCluster) -> None:
    [leader] = membership.servers.leaders()
    mine = membership.members[leader]
    peers = tuple(
        replace(peer, contact_ticks=FAST_CONFIG.election_ticks)
        for peer in membership.servers[leader].status().peers
    )
    frozen = replace(membership.servers[leader].status(), peers=peers)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(membership.servers[leader], "status", lambda: frozen)
        with pytest.raises(
            MemberRequestRejected, match="none has sent a message within the election timeout"
        ):
            mine._changes._successor("")


async def test_transfer_without_a_name_picks_the_best_ranked_voter(
    membership: MembershipCluster,
) -> None:
    """The best-ranked reachable voter wins, even if another has a longer log."""
    [leader] = membership.servers.leaders()
    behind, ahead = others(membership)
    status = membership.servers[leader].status()
    found = {peer.peer: peer for peer in status.peers}
    ranked = (
        replace(found[behind], match_index=1, contact_ticks=0),
        replace(found[ahead], match_index=9, contact_ticks=0),
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(membership.servers[leader], "successors", lambda: ranked)
        assert membership.members[leader]._changes._successor("").id == behind
        patch.setattr(
            membership.servers[leader],
            "successors",
            lambda: (replace(ranked[0], contact_ticks=FAST_CONFIG.election_ticks), ranked[1]),
        )
        assert membership.members[leader]._changes._successor("").id == ahead


@pytest.mark.parametrize("at_the_leader", [False, True])
@pytest.mark.parametrize("operation", [ask.Remove, ask.Demote])
async def test_leader_transfers_leadership_before_it_stops_being_a_voter(
    membership: MembershipCluster, operation: Callable[[str], ask.Operation], at_the_leader: bool
) -> None:
    """The new leader makes the membership change, which avoids an election timeout."""
    [leader] = membership.servers.leaders()
    asked = leader if at_the_leader else others(membership)[0]
    term = membership.servers[leader].status().term

    async def refuse(_: object) -> None:
        raise AssertionError("the leader changed its own membership")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(membership.servers[leader], "change", refuse)
        status, answer = await membership.ask(asked, operation(leader))
    assert status == 200, answer
    assert answer["id"] == leader
    suffrages = {member["id"]: member["suffrage"] for member in answer["members"]}
    assert suffrages.get(leader, "removed") != "voter"
    [successor] = membership.servers.leaders()
    assert successor in servers_except(leader)
    assert membership.servers[successor].status().term == term + 1


@pytest.mark.parametrize("at_the_leader", [False, True])
async def test_leader_transfers_leadership_before_it_is_replaced(
    membership: MembershipCluster, at_the_leader: bool
) -> None:
    """The new leader adds the replacement, so the term changes only once."""
    [leader] = membership.servers.leaders()
    asked = leader if at_the_leader else others(membership)[0]
    term = membership.servers[leader].status().term
    await membership.empty("d", "d:8300")
    status, answer = await membership.ask(asked, ask.Add("d", "d:8300", replaces=leader))
    assert (status, answer["id"]) == (200, "d:8300")
    [successor] = membership.servers.leaders()
    assert successor in servers_except(leader)
    assert membership.servers[successor].status().term == term + 1
    await until(
        lambda: leader not in membership.servers[successor].status().configuration,
        "the old one is out",
    )
    assert (membership.servers[successor].leads, membership.servers[successor].status().term) == (
        True,
        term + 1,
    )


async def test_leader_keeps_leading_if_a_request_to_replace_it_is_refused(
    membership: MembershipCluster,
) -> None:
    [leader] = membership.servers.leaders()
    term = membership.servers[leader].status().term
    taken = others(membership)[0]
    await membership.empty(taken, "d:8300")
    assert (
        kind(await membership.ask(leader, ask.Add(taken, "d:8300", replaces=leader)))
        == ask.NAME_IN_USE
    )
    assert (membership.servers[leader].leads, membership.servers[leader].status().term) == (
        True,
        term,
    )


@pytest.mark.gate
async def test_leader_removes_itself_if_no_successor_takes_over(
    membership: MembershipCluster,
) -> None:
    [leader] = membership.servers.leaders()
    membership.servers.network.drop = lambda message: isinstance(message, TimeoutNow)
    status, answer = await membership.ask(leader, ask.Remove(leader))
    assert status == 200, answer
    assert leader not in [member["id"] for member in answer["members"]]
    membership.servers.network.drop = lambda _: False
    await membership.servers.wait_for_leader(*servers_except(leader))


async def test_transfer_to_a_silent_voter_has_an_unknown_outcome(
    membership: MembershipCluster,
) -> None:
    """The target may have received the request before it became unreachable."""
    [leader] = membership.servers.leaders()
    target, _asked = others(membership)
    membership.servers.network.cut(leader, target)
    reply = await membership.ask(leader, ask.Transfer(target))
    assert kind(reply) == ask.OUTCOME_UNKNOWN
    term = membership.servers[leader].status().term
    assert (
        reply[1]["detail"]
        == f"{target} did not become the leader in time, but may still do so; {leader} is still"
        f" the leader, in term {term}"
    )
