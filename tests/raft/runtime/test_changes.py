"""Tests for membership changes on running servers."""

import pytest

from raft import NotLeader, OutcomeUnknown, RaftServer
from raft.core.membership import AddLearner, Demote, Remove
from raft.core.model import Boundary, HardState, Member
from raft.errors import ChangeRejected
from raft.storage.memory import MemorySnapshots
from raft.testing.servers import ListMachine, Servers, SlowLog, until


async def start_empty(servers: Servers, name: str) -> RaftServer:
    """Start a server that has its peers' addresses but no configuration."""
    servers.names += (name,)
    servers.logs[name] = SlowLog()
    servers.logs[name].reset(Boundary(), HardState())
    servers.snapshots[name] = MemorySnapshots()
    servers.machines[name] = ListMachine()
    servers.observations[name] = []
    server = await servers.start(name)
    server.add_addresses({other: other for other in servers.names})
    return server


async def test_a_server_joins_and_becomes_a_voter() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].propose([b"x"])
        joined = await start_empty(servers, "d")
        await servers[leader].change(AddLearner(Member("d", "d", "d"), promote=True))
        await until(lambda: "d" in joined.status().configuration.voter_ids, "the server votes")
        await servers.applied([b"x"])
        await joined.propose([b"y"])
        await servers.applied([b"x", b"y"])


async def test_a_leader_acknowledges_its_own_removal_to_the_caller() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        rest = [name for name in "abc" if name != leader]
        await servers[leader].barrier()
        term = servers[leader].status().term
        await servers[leader].change(Remove(leader))
        assert not servers[leader].leads
        other = await servers.wait_for_leader(*rest)
        await servers[other].propose([b"after"])
        assert servers[other].status().configuration.voter_ids == tuple(rest)
        assert servers[other].status().term > term


async def test_refused_membership_changes_have_no_effect() -> None:
    async with Servers("ab") as servers:
        leader = await servers.wait_for_leader()
        follower = "b" if leader == "a" else "a"
        with pytest.raises(NotLeader, match=leader):
            await servers[follower].change(Remove(leader))
        await servers[leader].barrier()
        with pytest.raises(ChangeRejected, match="z is not a member"):
            await servers[leader].change(Remove("z"))
        assert servers[leader].status().configuration_index == 1


async def test_a_learner_reports_no_leader_after_losing_contact_with_the_leader() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        learner = next(name for name in "abc" if name != leader)
        await servers[leader].propose([b"x"])
        await servers[leader].change(Demote(learner))
        await servers[leader].propose([b"y"])
        # So the learner knows that its demotion is committed.
        await servers.applied([b"x", b"y"])
        other = next(name for name in "abc" if name not in {leader, learner})
        await servers.stop(other)  # first, so that nobody campaigns
        await servers.stop(leader)
        await until(lambda: servers[learner].leader is None, "the learner knows no leader")


async def test_a_stop_gives_a_pending_change_an_unknown_outcome() -> None:
    async with Servers("ab") as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].barrier()
        await servers.stop("b" if leader == "a" else "a")
        outcomes: list[object] = []
        servers[leader].driver.requests.change(Remove(leader), outcomes.append)
        await servers.stop(leader)
        assert [type(outcome) for outcome in outcomes] != []
        assert all(isinstance(outcome, OutcomeUnknown) for outcome in outcomes)
