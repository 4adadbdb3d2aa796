"""Tests for leadership transfer on running servers."""

import asyncio
from dataclasses import replace

import pytest

from raft import LeaderChanged, NotLeader, TransferRejected
from raft.core.membership import Demote
from raft.testing.servers import Servers


async def test_a_leader_hands_over_to_a_follower_and_refuses_invalid_targets() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].propose([b"x"])
        with pytest.raises(TransferRejected):
            await servers[leader].transfer("nobody")
        assert await servers[leader].hand_over(5)
        second = await servers.wait_for_leader()
        assert second != leader
        assert await servers[leader].hand_over(5)
        assert await servers.wait_for_leader() == second
        with pytest.raises(NotLeader):
            await servers[leader].transfer(second)
        assert any(
            isinstance(seen, LeaderChanged) and seen.leader == second
            for seen in servers.observations[leader]
        )


async def test_an_up_to_date_and_recently_restarted_voter_is_the_preferred_successor() -> None:
    """Voters are ranked by being caught up, then by most recent restart, then by log length."""
    async with Servers("abcd") as servers:
        leader = await servers.wait_for_leader()
        first, second, third = [name for name in "abcd" if name != leader]
        contact = servers[leader].driver.contact
        for returned, behind, expected in (
            ({}, {first}, (third, second, first)),
            ({first: 5.0, second: 9.0}, set(), (second, first, third)),
            ({first: 9.0, third: 5.0}, {first}, (third, second, first)),
        ):
            status = servers[leader].status()
            match = {first: 1, second: 2, third: 3}
            peers = tuple(
                replace(
                    status_of_peer,
                    match_index=match[status_of_peer.peer],
                    caught_up=status_of_peer.peer not in behind,
                    contact_ticks=0,
                )
                for status_of_peer in status.peers
            )
            frozen = replace(status, peers=peers)
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(servers[leader], "status", lambda frozen=frozen: frozen)
                patch.setattr(
                    contact,
                    "reconnected_at",
                    lambda peer, returned=returned: returned.get(peer, 0.0),
                )
                assert (
                    tuple(successor.peer for successor in servers[leader].successors()) == expected
                )
        await servers[leader].propose([b"x"])
        await servers[leader].change(Demote(third))
        assert {successor.peer for successor in servers[leader].successors()} == {first, second}
        assert servers[first].successors() == ()


async def test_a_leader_without_a_reachable_voter_stays_leader() -> None:
    async with Servers("a") as servers:
        await servers.wait_for_leader()
        assert not await servers["a"].hand_over(5)
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        servers.network.drop = lambda message: message.sender == leader
        assert not await servers[leader].hand_over(0.02)


async def test_proposals_during_a_transfer_wait_for_the_new_leader() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        target, other = [name for name in "abc" if name != leader]
        transfer = asyncio.create_task(servers[leader].transfer(target))
        await asyncio.sleep(0)
        results = await asyncio.gather(
            *(servers[name].propose([name.encode()]) for name in (leader, target, other))
        )
        assert await transfer == target
        assert len(results) == 3
        assert await servers.wait_for_leader() == target
        await servers["a"].barrier()
        assert sorted(servers.machines["a"].commands) == [b"a", b"b", b"c"]
