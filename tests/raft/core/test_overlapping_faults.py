"""Tests for overlapping faults, such as a leader change during snapshot installation."""

import pytest

from raft.core.membership import AddLearner
from raft.core.messages import (
    AppendRequest,
    HeartbeatResponse,
    InstallSnapshot,
    ReadIndexRequest,
    ReadIndexResponse,
)
from raft.core.roles import Role
from raft.testing.scripts.cluster import QUICK, Cluster, member

T = QUICK.election_ticks
H = QUICK.heartbeat_ticks


def led(ids: str = "abc", learners: str = "") -> Cluster:
    """Return a cluster led by the first node, with its no-op entry committed on every node."""
    cluster = Cluster([*ids, *learners], voters=ids, learners=learners)
    cluster.elect(ids[0])
    cluster.run(2 * H)
    return cluster


def installing() -> Cluster:
    """Set up five nodes led by ``a``, with ``c`` blocked while writing a snapshot to disk.

    The other nodes still have the full log.
    """
    cluster = led("abcde")
    cluster.cut("c")
    for number in range(10):
        cluster.write("a", b"%d" % number)
    cluster.run(H, *"abde")
    cluster.compact("a", 8)
    cluster.heal()
    cluster.hold_disk("c")
    cluster.run(2 * H, *"abde")
    assert cluster["c"].status().boundary_index == 8
    return cluster


def test_a_leader_change_during_a_snapshot_install_needs_no_second_snapshot() -> None:
    cluster = installing()
    cluster.crash("a")
    cluster.elect("b")
    cluster.write("b", b"new")
    mark = len(cluster.sent)
    cluster.release_disk("c")
    cluster.run(3 * H, *"bcde")
    assert cluster.sent_since(mark, InstallSnapshot) == []
    assert (
        cluster.commands("c")
        == cluster.commands("b")
        == [*[b"%d" % number for number in range(10)], b"new"]
    )


def test_a_follower_catches_up_if_the_leader_restarts_during_a_snapshot() -> None:
    cluster = installing()
    cluster.restart("a")
    cluster.servers["c"].disk_held = False
    cluster.restart("c")
    cluster.elect("a")
    cluster.run(4 * H)
    assert cluster.commands("c") == cluster.commands("a") == cluster.commands("b")


def test_a_former_follower_sends_its_own_snapshot_once_it_leads() -> None:
    cluster = led()
    cluster.cut("c")
    for number in range(10):
        cluster.write("a", b"%d" % number)
    cluster.run(H, "a", "b")
    cluster.compact("b", 9)
    assert (cluster["a"].status().first_index, cluster["b"].status().first_index) == (1, 10)
    cluster.crash("a")
    cluster.heal()
    cluster.elect("b")
    cluster.run(3 * H)
    sent = [message for message in cluster.sent if isinstance(message, InstallSnapshot)]
    assert [(message.sender, message.boundary.index) for message in sent] == [("b", 9)]
    assert cluster.commands("c") == cluster.commands("b")


def test_a_learner_added_after_a_compaction_gets_a_snapshot() -> None:
    cluster = led()
    for number in range(10):
        cluster.write("a", b"%d" % number)
    cluster.compact("a", 9)
    cluster.add_server("d")
    cluster.change("a", AddLearner(member("d")))
    cluster.run(4 * H)
    assert cluster["d"].status().boundary_index == 9
    assert cluster.commands("d") == cluster.commands("a")
    assert not cluster["d"].status().configuration.is_voter("d")
    assert "d" in cluster["d"].status().configuration


def test_a_heartbeat_response_of_an_earlier_term_confirms_no_read() -> None:
    """Round numbers restart in each term, so an old response can have a higher number."""
    cluster = led()
    cluster.run(50 * H)
    old = cluster["a"].state.reads.round
    cluster.elect("b", frozen="a")
    cluster.elect("a", frozen="b")
    cluster.run(2 * H)
    assert cluster["a"].state.reads.round < old
    cluster.drop = lambda message: message.sender in {"b", "c"}
    read = cluster.read("a")
    cluster.settle()
    for node in "bc":
        cluster.hand_over(HeartbeatResponse(node, "a", 1, old))
    cluster.settle()
    assert read not in cluster.servers["a"].reads


def test_a_response_with_a_future_round_number_confirms_no_later_read() -> None:
    """The round number is clamped to the latest round that the leader has started."""
    cluster = led()
    cluster.drop = lambda message: message.sender in {"b", "c"}
    for node in "bc":
        cluster.hand_over(HeartbeatResponse(node, "a", 1, 1_000_000))
    read = cluster.read("a")
    cluster.settle()
    assert read not in cluster.servers["a"].reads


def test_a_forwarded_read_waits_for_the_first_commit_of_the_term() -> None:
    cluster = Cluster("abc")
    cluster.drop = lambda message: isinstance(message, AppendRequest)
    cluster.elect("a")
    cluster.run(H)
    read = cluster.read("b")
    cluster.run(2 * H)
    assert cluster.servers["b"].reads == {}
    cluster.drop = lambda _message: False
    cluster.run(2 * H)
    assert cluster.servers["b"].reads == {read: 1}


def test_a_leadership_transfer_refuses_the_waiting_reads() -> None:
    cluster = led("abcde")
    cluster.cut("a", "c")
    cluster.drop = lambda message: isinstance(message, HeartbeatResponse)
    own = cluster.read("a")
    cluster["a"].step(ReadIndexRequest("b", "a", 1, 77))
    cluster["a"].transfer("b")
    cluster.settle()
    assert cluster.leaders == ["b"]
    assert cluster.servers["a"].reads == {own: 0}
    assert [sent for sent in cluster.sent if isinstance(sent, ReadIndexResponse)] == [
        ReadIndexResponse("a", "b", 2, 77, 0)
    ]


def test_a_follower_cut_off_only_from_the_leader_causes_no_election() -> None:
    cluster = led()
    cluster.cut("a", "c")
    for number in range(5):
        cluster.write("a", b"%d" % number)
        cluster.run(10 * T)
    assert (cluster.leaders, cluster.terms) == (["a"], {1})
    assert cluster["c"].role is Role.PRE_CANDIDATE
    assert cluster.commands("b") == cluster.commands("a")
    cluster.heal()
    cluster.run(2 * H)
    assert cluster.commands("c") == cluster.commands("a")


@pytest.mark.parametrize("bridge", ["a", "b"])
def test_two_partitions_bridged_by_one_node_find_a_leader(bridge: str) -> None:
    cluster = led("abcde")
    left, right = (
        [node for node in "abcde" if node != bridge][:2],
        [node for node in "abcde" if node != bridge][2:],
    )
    for node in left:
        cluster.cut(node, *right)
    cluster.run(10 * T)
    latest = max(cluster.leaders, key=lambda node: cluster[node].term)
    cluster.write(latest, b"x")
    cluster.run(2 * H)
    assert cluster.commands(latest) == [b"x"]
    assert sum(cluster.commands(node) == [b"x"] for node in "abcde") >= 3


@pytest.mark.parametrize("order", ["abc", "cab", "bca"])
def test_an_uncommitted_membership_change_survives_only_if_the_next_leader_has_it(
    order: str,
) -> None:
    cluster = led()
    cluster.cut("a")
    cluster.change("a", AddLearner(member("z")))
    cluster.crash("a")
    cluster.heal()
    cluster.restart("a")
    successor = order[0]
    cluster.elect(successor)
    cluster.run(2 * H)
    learners = {
        node: [found.id for found in cluster[node].status().configuration.learners]
        for node in "abc"
    }
    assert learners == dict.fromkeys("abc", ["z"] if successor == "a" else [])
