"""Tests for learner catch-up, promotion, and demotion in the Raft core."""

import pytest

from raft.core.membership import AddLearner, AddVoter, Demote, JointChange, LeaveJoint, Remove
from raft.core.messages import TimeoutNow
from raft.core.model import Promotion
from raft.core.roles import Role
from raft.errors import LearnerBehind
from raft.testing.scripts.cluster import QUICK, Cluster, member

T = QUICK.election_ticks
H = QUICK.heartbeat_ticks


def led(ids: str = "abc", learners: str = "") -> Cluster:
    """Return a cluster led by the first node, with all learners caught up."""
    cluster = Cluster([*ids, *learners], voters=ids, learners=learners)
    cluster.elect(ids[0])
    cluster.run(2 * H)
    return cluster


def test_a_demoted_voter_keeps_its_vote_until_the_joint_change_ends() -> None:
    cluster = led("abc", "d")
    cluster.change("a", JointChange((Demote("c"), AddVoter(member("d"))), leaves_by_itself=False))
    assert cluster.members("a") == "abd/abc//c"
    cluster.change("a", LeaveJoint())
    cluster.run(2 * H)
    assert cluster.members("c") == "abd//c/"
    cluster.hand_over(TimeoutNow("a", "c", 1))
    assert (cluster["c"].role, cluster["c"].term) == (Role.FOLLOWER, 1)
    cluster.cut("b")
    cluster.cut("d")
    commit = cluster["a"].status().commit_index
    cluster.write("a", b"x")
    assert cluster["a"].status().commit_index == commit


def test_a_learner_is_not_promoted_before_it_has_caught_up() -> None:
    cluster = led()
    with pytest.raises(
        LearnerBehind, match="d can't become a voter: it must be added as a learner first"
    ):
        cluster.change("a", AddVoter(member("d")))
    cluster.add_learner("a", "d")
    for change in (AddVoter(member("d")), JointChange((AddVoter(member("d")), Remove("b")))):
        with pytest.raises(
            LearnerBehind, match="d can't become a voter: it has the entries up to 0 of 2"
        ):
            cluster.change("a", change)
    cluster.add_server("d")
    cluster.run(2 * H)
    cluster.cut("d")
    cluster.write("a", b"x")
    cluster.run(2 * T)
    with pytest.raises(LearnerBehind, match="it has the entries up to 2 of 3"):
        cluster.change("a", AddVoter(member("d")))
    cluster.heal()
    cluster.run(2 * T)
    cluster.change("a", AddVoter(member("d")))
    assert cluster.members("a") == "abcd///"


def test_an_unreachable_learner_is_not_promoted_even_if_its_log_is_complete() -> None:
    """Here, promoting it would cost the cluster its quorum."""
    cluster = led("a", "b")
    cluster.run(2 * H)
    cluster.cut("b")
    cluster.run(T)
    with pytest.raises(LearnerBehind, match="hasn't responded for an election timeout"):
        cluster.change("a", AddVoter(member("b")))
    cluster.heal()
    cluster.run(2 * H)
    cluster.change("a", AddVoter(member("b")))
    assert cluster.members("a") == "ab///"


def test_a_learner_that_lags_by_an_election_timeout_is_not_promoted() -> None:
    cluster = led()
    cluster.add_server("d")
    cluster.add_learner("a", "d")
    cluster.run(2 * H)
    for _ in range(4):
        cluster.hold_disk("d")
        cluster.write("a", b"x")
        cluster.run(T + 2)
        cluster.write("a", b"y")
        cluster.release_disk("d")
        cluster.settle()
        assert not next(peer for peer in cluster["a"].status().peers if peer.peer == "d").caught_up
    cluster.run(2)
    assert next(peer for peer in cluster["a"].status().peers if peer.peer == "d").caught_up


def test_a_learner_is_promoted_automatically_when_it_has_caught_up() -> None:
    cluster = led()
    cluster.change("a", AddLearner(member("d"), promote=True))
    cluster.run(2 * T, "a", "b", "c")
    assert cluster.members("a") == "abc//d/"
    cluster.crash("a")
    cluster.elect("b")
    cluster.add_server("d")
    cluster.run(2 * T)
    assert cluster.members("b") == cluster.members("d") == "abcd///"
    assert cluster["b"].status().configuration.promotions == ()


def test_a_learner_replaces_a_member_in_one_change() -> None:
    for lost in (True, False):
        cluster = led()
        if lost:
            cluster.crash("c")
        cluster.change("a", AddLearner(member("d"), promote=True, replaces="c"))
        assert cluster.members("a") == "abc//d/"
        cluster.add_server("d")
        cluster.run(2 * T)
        assert cluster.members("a") == cluster.members("d") == "abd///"


def test_a_pending_learner_promotion_adapts_to_later_membership_changes() -> None:
    """Removing or manually promoting the learner cancels its pending promotion.

    If the member it was going to replace is removed, the learner no longer replaces anyone.
    """
    cluster = led("abc")
    cluster.change("a", AddLearner(member("d"), promote=True, replaces="c"))
    cluster.change("a", AddLearner(member("e"), promote=True, replaces="d"))
    cluster.change("a", Remove("c"))
    assert cluster["a"].status().configuration.promotions == (Promotion("d"), Promotion("e", "d"))
    cluster.change("a", Remove("d"))
    assert cluster["a"].status().configuration.promotions == (Promotion("e"),)
    cluster.add_server("e")
    cluster.run(2 * T)
    assert cluster.members("a") == "abe///"


def test_promotion_waits_while_another_change_is_pending() -> None:
    cluster = led("abc")
    cluster.add_server("d")
    cluster.change("a", AddLearner(member("d"), promote=True))
    for node in "bc":
        cluster.hold_disk(node)
    cluster.run(T // 2)
    index = cluster["a"].status().configuration_index
    cluster.run(T // 2 - 1)
    assert cluster["a"].status().configuration_index == index
    for node in "bc":
        cluster.release_disk(node)
    cluster.run(2 * T)
    assert cluster.members("a") == "abcd///"
