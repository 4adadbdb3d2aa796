"""Tests for reads that skip the heartbeat round, because their request completes a quorum."""

import copy

import pytest

from raft.core.membership import AddVoter, JointChange, Remove
from raft.core.messages import AppendAccepted, Heartbeat, ReadIndexRequest
from raft.errors import NotLeader
from raft.testing.scripts.cluster import Cluster, member

JOINT = JointChange((AddVoter(member("d")), AddVoter(member("e")), Remove("b"), Remove("c")))


def led(voters: str = "abc", learners: str = "") -> Cluster:
    cluster = Cluster([*voters, *learners], voters=voters, learners=learners)
    cluster.elect("a")
    cluster.write("a", b"old")
    cluster.run(25)
    return cluster


def depose(cluster: Cluster, side: str, successor: str) -> None:
    """Freeze and isolate the leader's side, and write through a new leader."""
    for node in side:
        cluster.cut(node, *(other for other in cluster.servers if other not in side))
    cluster.elect(successor, frozen=side)
    cluster.write(successor, b"new")


def read_index(cluster: Cluster, node: str) -> int | None:
    """Read without letting time pass. None means that the read is still waiting."""
    context = cluster.read(node)
    cluster.settle()
    return cluster.servers[node].reads.get(context)


@pytest.mark.parametrize(
    ("voters", "learners", "reader"), [("abc", "", "b"), ("ab", "", "b"), ("a", "bc", "a")]
)
def test_a_read_needs_no_heartbeats_if_its_node_and_the_leader_form_a_quorum(
    voters: str, learners: str, reader: str
) -> None:
    cluster = led(voters, learners)
    mark = len(cluster.sent)
    assert read_index(cluster, reader) == cluster["a"].commit_index
    assert cluster.sent_since(mark, Heartbeat) == []


@pytest.mark.parametrize(("voters", "learners", "reader"), [("abcde", "", "e"), ("abc", "d", "d")])
def test_a_deposed_leader_confirms_no_read_for_a_node_on_its_side(
    voters: str, learners: str, reader: str
) -> None:
    cluster = led(voters, learners)
    depose(cluster, "a" + reader, "b")
    assert read_index(cluster, reader) is None


def test_half_of_the_voters_confirm_no_read() -> None:
    cluster = led("abcd")
    cluster.cut("a", "c", "d")
    assert read_index(cluster, "b") is None


@pytest.mark.parametrize("reader", "bd")
def test_one_side_of_a_joint_configuration_confirms_no_read(reader: str) -> None:
    cluster = led("abc", "de")
    cluster.drop = lambda message: isinstance(message, AppendAccepted)
    cluster.change("a", JOINT)
    assert cluster["a"].configuration.is_joint
    cluster.cut("a", *(node for node in "bcde" if node != reader))
    assert read_index(cluster, reader) is None


def test_a_leader_that_is_removing_itself_does_not_count_toward_the_quorum() -> None:
    cluster = led("abcd")
    for node in "ab":
        cluster.cut(node, "c", "d")
    cluster.change("a", Remove("a"))
    assert read_index(cluster, "b") is None


def test_a_new_leader_confirms_no_follower_read_before_its_first_commit() -> None:
    """Its commit index can be below that of an acknowledged write until then."""
    cluster = led()
    cluster.drop = lambda message: isinstance(message, Heartbeat)
    cluster.write("a", b"new")
    acknowledged = cluster["a"].commit_index
    cluster.crash("a")
    cluster.drop = lambda message: isinstance(message, AppendAccepted)
    cluster.elect("b")
    cluster.run(2)
    assert cluster["b"].commit_index < acknowledged
    assert read_index(cluster, "c") is None


def test_a_request_from_an_earlier_term_does_not_count_toward_the_quorum() -> None:
    cluster = led()
    mark = len(cluster.sent)
    cluster.hand_over(ReadIndexRequest("b", "a", cluster["a"].term - 1, 7))
    cluster.settle()
    assert len(cluster.sent_since(mark, Heartbeat)) == 2


def test_a_starting_node_requests_no_read_index() -> None:
    """With a rolled-back disk, it would vouch for a leader that it helped to replace."""
    cluster = led()
    old_disk = copy.deepcopy(cluster.servers["c"].log)
    depose(cluster, "a", "b")
    cluster.servers["c"].log = old_disk
    cluster.asks_after_start = True
    cluster.heal()
    cluster.cut("b")
    cluster.restart("c")
    cluster.run(2, "a")
    assert (cluster["c"].state.is_starting, cluster["c"].leader) == (True, "a")
    with pytest.raises(NotLeader):
        cluster.read("c")


def test_only_a_sole_voter_has_a_lease_by_default() -> None:
    cluster = led("a", "b")
    assert cluster["a"].lease_ns > 0
    cluster.change("a", AddVoter(member("b")))
    assert cluster["a"].lease_ns == 0
