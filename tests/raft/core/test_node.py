"""Tests for the status and other state that a node exposes to its driver."""

import pytest

from raft.core.messages import Heartbeat, ProposeRequest
from raft.core.model import Boundary, HardState
from raft.core.ready import Ready
from raft.errors import InvariantViolation
from raft.testing.scripts.cluster import QUICK, Cluster, entries


def test_the_status_of_a_leader_shows_its_log_and_its_followers() -> None:
    cluster = Cluster("abc")
    cluster.elect("a")
    cluster.write("a", b"one", b"two")
    cluster.run(QUICK.heartbeat_ticks)
    node = cluster["a"]
    assert (node.commit_index, node.applied_index, node.last_index) == (3, 3, 3)
    assert (node.commit_term, node.log_boundary.index) == (1, 0)
    assert node.log_bytes > len(b"onetwo")
    assert node.hard_state == HardState(1, "a", node.hard_state.commit)
    assert (node.installing, node.transfer_target) == (None, None)
    assert (node.match_index("b"), node.match_index("x")) == (3, None)
    assert node.ticks_since_contact("b") <= QUICK.heartbeat_ticks
    assert node.first_retained_index(2, 1_000_000) == 2
    assert (node.term_at(3), node.term_at(4)) == (1, None)
    assert node.configuration_at(3) == node.configuration
    assert (node.ticks_without_leader, node.campaigns_next) == (0, False)


def test_the_status_of_a_follower_shows_its_election_timer() -> None:
    cluster = Cluster("abc")
    cluster.elect("a")
    cluster.cut("b")
    node = cluster["b"]
    while not node.campaigns_next:
        cluster.tick("b")
    assert node.ticks_without_leader >= QUICK.election_ticks - 1
    assert node.match_index("a") is None
    before = node.role
    cluster.tick("b")
    assert node.role is not before


def test_the_config_of_a_node_can_be_replaced() -> None:
    cluster = Cluster("abc")
    node = cluster["a"]
    node.config = QUICK
    assert node.config is QUICK


def test_messages_and_already_committed_entries_require_no_disk_write() -> None:
    boundary = Boundary(1, 1)
    assert not Ready(
        1, messages=(Heartbeat("a", "b", 1, 0, 1, 0),), committed=entries(1)
    ).must_persist
    for ready in (
        Ready(1, hard_state=HardState(1, None, 0)),
        Ready(1, entries=entries(1)),
        Ready(1, snapshot=boundary),
    ):
        assert ready.must_persist


def test_a_commit_index_beyond_the_log_violates_an_invariant() -> None:
    """Scripts and simulations rely on this check, so it must be able to fail."""
    node = Cluster("abc")["a"]
    node.state.log.commit = 9
    with pytest.raises(InvariantViolation, match="beyond the end of the log"):
        node.check_invariants()


def test_a_follower_refuses_a_forwarded_proposal_and_allows_a_retry() -> None:
    """The sender may then forward the proposal to the real leader."""
    node = Cluster("abc")["a"]
    node.step(ProposeRequest("b", "a", 0, 7, (b"x",)))
    assert [(sent.context, sent.retry) for sent in node.ready().messages] == [(7, True)]
