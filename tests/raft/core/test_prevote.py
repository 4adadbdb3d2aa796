"""Tests for pre-vote and check-quorum in the Raft core."""

import pytest

from raft.core.messages import Heartbeat, PreVoteRequest, PreVoteResponse, VoteRequest, VoteResponse
from raft.core.model import HardState
from raft.core.ready import LeaderChanged, RoleChanged
from raft.core.roles import Role
from raft.errors import InvariantViolation, NotLeader
from raft.testing.scripts.cluster import QUICK, Cluster

T = QUICK.election_ticks
H = QUICK.heartbeat_ticks


def led(ids: str = "abc") -> Cluster:
    """Return a cluster led by the first node, with its no-op entry committed on every node."""
    cluster = Cluster(ids)
    cluster.elect(ids[0])
    cluster.run(2 * H)
    return cluster


def test_a_returning_isolated_node_changes_neither_leader_nor_term() -> None:
    cluster = led()
    cluster.cut("c")
    cluster.run(20 * T)
    assert cluster["c"].term == 1
    assert cluster["c"].role is Role.PRE_CANDIDATE
    cluster.heal()
    cluster.run(3 * T)
    assert (cluster.leaders, cluster.terms) == (["a"], {1})
    assert cluster["c"].leader == "a"


def test_a_pre_vote_writes_nothing_to_disk() -> None:
    cluster = Cluster("abc")
    cluster.drop = lambda message: isinstance(message, PreVoteResponse)
    for node in "abc":
        cluster.hold_disk(node)
    cluster.run(2 * T, "a")
    assert cluster["a"].role is Role.PRE_CANDIDATE
    assert len(cluster.sent_since(0, PreVoteResponse)) == 4
    for server in cluster.servers.values():
        assert all(ready.hard_state is None for ready in server.unwritten)
        assert (server.running.term, server.running.status().vote) == (0, None)


@pytest.mark.parametrize("role", [Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE, Role.LEADER])
def test_answering_a_pre_vote_changes_no_state_in_any_role(role: Role) -> None:
    cluster = Cluster("abc")
    if role is Role.LEADER:
        cluster.elect("a")
    elif role is not Role.FOLLOWER:
        cluster.drop = lambda message: isinstance(
            message, VoteRequest if role is Role.CANDIDATE else PreVoteRequest
        )
        cluster.run(T, "a")
    cluster.tick("a")
    assert cluster["a"].role is role
    state = cluster["a"].state
    before = (cluster["a"].status(), state.election_elapsed, state.election_deadline, state.saved)
    mark = len(cluster.sent)
    for term in (state.term, state.term + 1, state.term + 9):
        cluster.hand_over(PreVoteRequest("b", "a", term, 9, term))
    assert (
        cluster["a"].status(),
        state.election_elapsed,
        state.election_deadline,
        state.saved,
    ) == before
    cluster.pump("a")
    granted = [
        sent.granted
        for sent in cluster.sent_since(mark, PreVoteResponse)
        if isinstance(sent, PreVoteResponse)
    ]
    assert granted == [False, role is not Role.LEADER, role is not Role.LEADER]


def test_late_pre_votes_do_not_count_as_votes() -> None:
    cluster = Cluster("abcde")
    cluster.drop = lambda message: isinstance(message, VoteRequest)
    cluster.run(T, "a")
    assert cluster["a"].role is Role.CANDIDATE
    for node in "bcde":
        cluster.hand_over(PreVoteResponse(node, "a", 1, granted=True))
        cluster.hand_over(PreVoteResponse(node, "a", 1, granted=False))
    assert (cluster["a"].role, cluster["a"].term) == (Role.CANDIDATE, 1)


def test_a_pre_vote_granted_for_another_term_is_ignored() -> None:
    cluster = Cluster("abc")
    cluster.drop = lambda message: isinstance(message, PreVoteRequest)
    cluster.run(T, "a")
    cluster.hand_over(PreVoteResponse("b", "a", 5, granted=True))
    assert (cluster["a"].role, cluster["a"].term) == (Role.PRE_CANDIDATE, 0)
    cluster.hand_over(PreVoteResponse("b", "a", 1, granted=True))
    assert cluster["a"].role is Role.CANDIDATE


def test_voters_refuse_candidates_while_they_hear_from_a_leader() -> None:
    cluster = led()
    mark = len(cluster.sent)
    cluster.hand_over(PreVoteRequest("c", "b", 2, 9, 9))
    cluster.hand_over(VoteRequest("c", "b", 5, 9, 9))
    cluster.pump("b")
    assert cluster.sent_since(mark) == [PreVoteResponse("b", "c", 1, granted=False)]
    assert (cluster["b"].term, cluster["b"].leader) == (1, "a")
    cluster.hand_over(VoteRequest("c", "b", 5, 9, 9, transfer=True))
    cluster.pump("b")
    assert cluster.sent_since(mark, VoteResponse) == [VoteResponse("b", "c", 5, granted=True)]


def test_voters_grant_pre_votes_after_a_timeout_without_a_leader() -> None:
    cluster = led()
    cluster.hand_over(Heartbeat("a", "b", 1, 0, 0, 0))
    cluster.tick("b", T - 1)
    cluster.hand_over(PreVoteRequest("c", "b", 2, 9, 9))
    cluster.servers["b"].running.state.election_deadline = 2 * T
    cluster.tick("b", 1)
    cluster.hand_over(PreVoteRequest("c", "b", 2, 9, 9))
    cluster.pump("b")
    assert [
        sent.granted
        for sent in cluster.sent_since(0, PreVoteResponse)[-2:]
        if isinstance(sent, PreVoteResponse)
    ] == [False, True]


def test_a_leader_outlasts_a_pause_of_the_only_other_voter() -> None:
    cluster = led()
    cluster.cut("c")
    cluster.cut("b")
    cluster.propose("a", b"pending")
    cluster.run(T + T // 2, "a")
    cluster.heal()
    cluster.cut("c")
    cluster.run(2 * H, "a", "b")
    assert (cluster["a"].role, cluster["a"].term) == (Role.LEADER, 1)
    assert cluster.commands("a") == [b"pending"]


def test_a_leader_steps_down_without_contact_to_a_quorum() -> None:
    cluster = led("abcde")
    for node in "cde":
        cluster.cut("a", node)
    cluster.propose("a", b"pending")
    read = cluster.read("a")
    cluster.run(2 * T + H, "a", "b")
    assert cluster.servers["a"].reads == {read: 0}
    assert cluster.commands("a") == cluster.commands("b") == []
    assert (cluster["a"].role, cluster["a"].leader, cluster["a"].term) == (Role.FOLLOWER, None, 1)
    seen = cluster.servers["a"].observations
    assert RoleChanged(Role.FOLLOWER, 1, "lost contact with a quorum") in seen
    assert LeaderChanged(None, 1) in seen
    with pytest.raises(NotLeader):
        cluster.propose("a", b"x")


def test_a_leader_keeps_leading_when_only_a_minority_is_unreachable() -> None:
    cluster = led("abcde")
    for node in "de":
        cluster.cut("a", node)
    cluster.run(5 * T, "a", "b", "c")
    assert cluster.leaders == ["a"]


def test_a_leader_that_can_send_but_not_receive_steps_down() -> None:
    cluster = led()
    for node in "bc":
        cluster.cut(node, "a", one_way=True)
    cluster.run(6 * T)
    assert cluster.leaders in (["b"], ["c"])


@pytest.mark.gate
def test_a_follower_that_can_send_but_not_receive_causes_no_election() -> None:
    cluster = led()
    cluster.cut("a", "c", one_way=True)
    cluster.cut("b", "c", one_way=True)
    cluster.run(50 * T)
    assert cluster["c"].role is Role.PRE_CANDIDATE
    assert (cluster.leaders, cluster.terms) == (["a"], {1})


def test_a_node_with_a_higher_term_can_rejoin_the_cluster() -> None:
    """The cluster advances to the node's term, and the node doesn't have to win an election."""
    cluster = led()
    cluster.write("a", b"x")
    cluster.crash("c")
    cluster.servers["c"].log._hard_state = HardState(8, None, 0)
    cluster.servers["c"].log._entries.clear()
    cluster.restart("c")
    cluster.run(8 * T)
    assert len(cluster.leaders) == 1
    assert len(cluster.terms) == 1
    assert cluster.terms.pop() >= 8
    assert cluster.commands("c") == [b"x"]


def test_a_majority_that_lost_contact_with_the_leader_elects_a_new_one() -> None:
    cluster = led("abcde")
    for node in "cde":
        cluster.cut("a", node)
    cluster.elect("c", frozen="a")
    assert set(cluster.leaders) == {"a", "c"}
    assert cluster["c"].term > cluster["a"].term
    cluster.write("a", b"lost")
    cluster.heal()
    cluster.run(2 * T)
    assert cluster.leaders == ["c"]


def test_a_second_leader_in_the_same_term_raises_an_error() -> None:
    cluster = led()
    with pytest.raises(InvariantViolation, match="b and this node are both leaders in term 1"):
        cluster["a"].step(Heartbeat("b", "a", 1, 0, 0, 0))
