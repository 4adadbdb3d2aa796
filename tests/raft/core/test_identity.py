"""Tests that a node with a wiped disk is treated as a new member with a new ID."""

import pytest

from raft.core.membership import AddLearner
from raft.core.messages import (
    AppendAccepted,
    AppendRequest,
    Heartbeat,
    HeartbeatResponse,
    PreVoteResponse,
    VoteRequest,
    VoteResponse,
)
from raft.core.roles import Role
from raft.errors import WrongRecipient
from raft.testing.scripts.cluster import QUICK, Cluster, append_request, entries, member

T = QUICK.election_ticks
H = QUICK.heartbeat_ticks


def wiped() -> Cluster:
    """Set up a cluster led by ``a`` in which ``c`` has lost its disk.

    ``c`` acknowledges two commands first, and comes back as ``c2``.
    """
    cluster = Cluster("abc")
    cluster.elect("a")
    cluster.write("a", b"x")
    cluster.write("a", b"y")
    cluster.run(2 * H)
    cluster.crash("c")
    cluster.add_server("c2")
    return cluster


@pytest.mark.parametrize(
    "message",
    [
        append_request("a", "c", 1, 3, 1, entries(1, first=4), 3),
        Heartbeat("a", "c", 1, 3, 9, 0),
        VoteRequest("b", "c", 2, 3, 1),
    ],
    ids=lambda message: type(message).__name__,
)
def test_a_wiped_node_refuses_messages_for_its_former_id(
    message: AppendRequest | Heartbeat | VoteRequest,
) -> None:
    cluster = wiped()
    before = cluster["c2"].status()
    with pytest.raises(WrongRecipient, match="the message is for c; this node is c2"):
        cluster["c2"].step(message)
    assert cluster["c2"].status() == before


def test_a_wiped_node_does_not_count_toward_the_quorum() -> None:
    cluster = wiped()
    cluster.crash("b")
    cluster.write("a", b"z")
    status = cluster["a"].status()
    cluster.hand_over(AppendAccepted("c2", "a", 1, status.last_index))
    cluster.hand_over(HeartbeatResponse("c2", "a", 1, 99))
    cluster.read("a")
    cluster.settle()
    assert cluster["a"].status().commit_index == status.commit_index == 3 < status.last_index
    assert cluster.servers["a"].reads == {}
    for _ in range(2 * T):
        cluster.hand_over(HeartbeatResponse("c2", "a", 1, 99))
        cluster.run(1, "a")
    assert cluster["a"].role is not Role.LEADER


def test_a_wiped_node_neither_elects_a_leader_nor_campaigns() -> None:
    cluster = wiped()
    cluster.crash("a")
    cluster.run(3 * T, "b")
    assert cluster["b"].role is Role.PRE_CANDIDATE
    term = cluster["b"].term
    cluster.hand_over(PreVoteResponse("c2", "b", term + 1, granted=True))
    assert cluster["b"].role is Role.PRE_CANDIDATE
    cluster.drop = lambda message: isinstance(message, VoteRequest)
    cluster.hand_over(PreVoteResponse("a", "b", term + 1, granted=True))
    cluster.settle()
    assert cluster["b"].role is Role.CANDIDATE
    cluster.hand_over(VoteResponse("c2", "b", term + 1, granted=True))
    assert cluster["b"].role is Role.CANDIDATE
    cluster.run(100 * T, "c2")
    assert (cluster["c2"].role, cluster["c2"].term) == (Role.FOLLOWER, 0)


def test_a_wiped_node_rejoins_and_replaces_its_former_id() -> None:
    cluster = wiped()
    cluster.change("a", AddLearner(member("c2"), promote=True, replaces="c"))
    cluster.run(2 * T)
    assert set(cluster["a"].status().configuration.voter_ids) == {"a", "b", "c2"}
    assert "c" not in cluster["a"].status().configuration
    assert cluster.commands("c2") == [b"x", b"y"]
    cluster.crash("b")
    cluster.write("a", b"z")
    cluster.run(2 * H)
    assert cluster.commands("c2") == [b"x", b"y", b"z"]
