"""Tests that elections finish even if disks or processes are slower than the election timeout."""

import pytest

from raft.core.messages import PreVoteResponse, VoteRequest, VoteResponse
from raft.core.roles import Role
from raft.testing.scripts.cluster import QUICK, Cluster

T = QUICK.election_ticks


def campaigning(*, slow: str) -> Cluster:
    """Return a cluster in which c is down, a has won a pre-vote, and ``slow`` can't sync."""
    cluster = Cluster("abc")
    cluster.crash("c")
    cluster.tick("b", T)
    cluster.drop = lambda _message: True
    cluster.settle()
    cluster.drop = lambda _message: False
    for node in slow:
        cluster.hold_disk(node)
    cluster.tick("a", T)
    cluster.settle()
    assert (cluster["a"].role, cluster["a"].term) == (Role.CANDIDATE, 1)
    return cluster


@pytest.mark.parametrize("slow", ["a", "b", "ab"])
def test_an_election_waits_for_the_disks_of_a_bare_quorum(slow: str) -> None:
    cluster = campaigning(slow=slow)
    for node in slow:
        cluster.run(10 * T)
        cluster.release_disk(node)
        cluster.settle()
    assert (cluster.leaders, cluster["a"].term, cluster["b"].term) == (["a"], 1, 1)


@pytest.mark.parametrize("hung", ["a", "b"])
def test_a_quorum_does_not_wait_for_a_hung_disk(hung: str) -> None:
    cluster = campaigning(slow=hung)
    cluster.restart("c")
    cluster.run(10 * T)
    (leader,) = cluster.leaders
    assert leader != hung


def test_a_candidate_tries_the_next_term_if_a_vote_is_lost() -> None:
    cluster = campaigning(slow="b")
    cluster.drop = lambda message: isinstance(message, VoteResponse) and message.term == 1
    cluster.release_disk("b")
    cluster.settle()
    cluster.tick("a", T)
    cluster.settle()
    assert (cluster.leaders, cluster["a"].term) == (["a"], 2)


def test_a_candidate_does_not_add_pre_votes_to_its_votes() -> None:
    cluster = Cluster("abcde")
    cluster.drop = lambda message: isinstance(message, VoteRequest)
    cluster.tick("a", T)
    cluster.settle()
    cluster.tick("a", T)
    cluster.hand_over(VoteResponse("b", "a", 1, granted=True))
    cluster.hand_over(PreVoteResponse("c", "a", 2, granted=True))
    assert (cluster["a"].role, cluster["a"].term) == (Role.CANDIDATE, 1)


def test_simultaneous_timeouts_do_not_split_the_vote() -> None:
    """Over a long distance, most timeouts are less than one message's delay apart."""
    cluster = Cluster("abc")
    cluster.crash("c")
    for node in "ab":
        while cluster[node].role is Role.FOLLOWER:
            cluster.tick(node)
    cluster.settle()
    assert (cluster.leaders, cluster["b"].term) == (["b"], 1)


@pytest.mark.parametrize("is_ahead", [False, True])
def test_a_node_that_keeps_being_paused_still_votes_and_campaigns(is_ahead: bool) -> None:
    cluster = Cluster("abc")
    cluster.elect("c")
    cluster.cut("c", "a" if is_ahead else "b")
    cluster.write("c", b"only one follower gets this, so it has to win")
    cluster.crash("c")
    for _ in range(10):
        cluster["b"].clock_jumped()
        cluster.run(T // 2)
    assert cluster.leaders == ["b" if is_ahead else "a"]


def test_postponing_an_election_does_not_withhold_a_vote() -> None:
    cluster = Cluster("abc")
    cluster.crash("c")
    for _ in range(3):
        cluster.tick("b", T - 1)
        cluster["b"].postpone_election()
    assert cluster["b"].role is Role.FOLLOWER
    cluster.tick("a", T)
    cluster.settle()
    assert cluster.leaders == ["a"]
