"""Tests for elections that start before the timeout because the leader seems dead."""

from dataclasses import replace
from itertools import permutations

import pytest

from raft.config import RaftConfig
from raft.core.membership import Remove
from raft.core.messages import Heartbeat, PreVoteRequest, VoteRequest
from raft.core.roles import Role
from raft.testing.scripts.cluster import Cluster

CONFIG = RaftConfig()
T = CONFIG.election_ticks
LEASE = CONFIG.ticks_covering(CONFIG.lease_ms)


def after_a_heartbeat(names: str = "abc") -> Cluster:
    """Return a cluster whose leader ``a`` has just renewed its lease."""
    cluster = Cluster(names, config=CONFIG)
    cluster.elect("a")
    cluster.read("a")
    cluster.settle()
    return cluster


def fake_crash(cluster: Cluster) -> None:
    """Isolate ``a``, and tell the others that it's dead."""
    cluster.cut("a")
    for node in cluster.servers.keys() - {"a"}:
        cluster[node].report_dead("a")


def ticks_until_replaced(cluster: Cluster) -> int:
    """Return how many ticks pass until another node is elected."""
    for ticks in range(1, 20 * T):
        cluster.run(1)
        if set(cluster.leaders) - {"a"}:
            return ticks
    pytest.fail("no other node was elected")


@pytest.mark.parametrize("names", ["abc", "abcde"])
def test_simultaneous_candidates_elect_a_leader_as_the_lease_expires(names: str) -> None:
    cluster = after_a_heartbeat(names)
    fake_crash(cluster)
    assert ticks_until_replaced(cluster) == LEASE
    assert cluster["b"].term == 2


@pytest.mark.parametrize("order", ["".join(order) for order in permutations("bcd")])
def test_the_only_electable_node_wins_whichever_lease_expires_first(order: str) -> None:
    cluster = after_a_heartbeat("abcd")
    cluster.cut("a", "c", "d")
    cluster.write("a", b"only b has this")
    fake_crash(cluster)
    for node in order:
        cluster.run(LEASE, node)
    cluster.run(1, "b")
    assert cluster["b"].role is Role.LEADER


def test_a_hint_does_not_release_the_vote_before_the_lease_expires() -> None:
    cluster = after_a_heartbeat()
    fake_crash(cluster)
    cluster.run(LEASE - 1)
    cluster.hand_over(VoteRequest("c", "b", 2, 99, 1))
    assert cluster["b"].term == 1


def test_hearing_from_the_leader_cancels_a_hint() -> None:
    cluster = after_a_heartbeat()
    cluster["b"].report_dead("a")
    cluster.run(CONFIG.heartbeat_ticks)
    cluster.cut("a")
    cluster["b"].report_dead("c")
    mark = len(cluster.sent)
    cluster.run(2 * LEASE)
    assert not cluster.sent_since(mark, PreVoteRequest)


def test_one_follower_cannot_depose_a_leader_that_the_other_still_hears() -> None:
    cluster = after_a_heartbeat()
    cluster.cut("a", "b")
    cluster["b"].report_dead("a")
    cluster.run(3 * T)
    assert (cluster.leaders, cluster.terms) == (["a"], {1})


def test_a_learner_does_not_campaign_early() -> None:
    cluster = Cluster("ab", voters="a", learners="b", config=CONFIG)
    cluster.elect("a")
    fake_crash(cluster)
    cluster.run(T)
    assert not cluster.sent_since(0, PreVoteRequest)


@pytest.mark.parametrize("seems_dead", [True, False])
def test_followers_honor_a_lease_longer_than_their_election_timeout(seems_dead: bool) -> None:
    cluster = after_a_heartbeat()
    cluster["a"].config = slow = replace(CONFIG, election_timeout_ms=6_000)
    cluster.read("a")
    cluster.write("a", b"an append doesn't shorten the promise")
    if seems_dead:
        fake_crash(cluster)
    cluster.cut("a")
    mark = len(cluster.sent)
    cluster.run(slow.lease_ms // CONFIG.tick_ms)
    assert not cluster.sent_since(mark, PreVoteRequest)
    assert cluster["b"].state.votes_suppressed
    assert ticks_until_replaced(cluster) < T


def test_a_restarted_node_keeps_the_promise_that_it_may_have_made() -> None:
    cluster = after_a_heartbeat()
    cluster.silent_after_start = True
    cluster.restart("b")
    cluster.write("a", b"b learns the leader, but not its lease")
    fake_crash(cluster)
    assert ticks_until_replaced(cluster) >= T


def test_reloading_the_heartbeat_interval_does_not_change_the_lease() -> None:
    assert replace(CONFIG, heartbeat_ms=20).lease_ms == CONFIG.lease_ms


def test_a_lease_does_not_outlive_the_voters_that_granted_it() -> None:
    """``d`` and ``e`` have missed the last heartbeat, and then become a majority."""
    cluster = after_a_heartbeat("abcde")
    cluster.drop = lambda message: isinstance(message, Heartbeat) and message.to in "de"
    cluster.run(LEASE)
    cluster.change("a", Remove("b"))
    cluster.change("a", Remove("c"))
    fake_crash(cluster)
    assert ticks_until_replaced(cluster) == 1
    assert (cluster["a"].role, cluster["a"].round_for_lease) == (Role.LEADER, 0)
