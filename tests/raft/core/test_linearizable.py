"""Tests for linearizable reads (ReadIndex) in the Raft core."""

import pytest

from raft.core.messages import (
    AppendRequest,
    Heartbeat,
    HeartbeatResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    VoteResponse,
)
from raft.core.model import HardState
from raft.core.roles import Role
from raft.errors import NotLeader
from raft.testing.scripts.cluster import QUICK, Cluster, entries

T = QUICK.election_ticks
H = QUICK.heartbeat_ticks


def led(ids: str = "abc", learners: str = "") -> Cluster:
    """Return a cluster led by the first node, with its no-op entry committed on every node."""
    cluster = Cluster([*ids, *learners], voters=ids, learners=learners)
    cluster.elect(ids[0])
    cluster.run(2 * H)
    return cluster


def answers(cluster: Cluster, node: str) -> list[int]:
    """Return the read indexes a node received, in request order. 0 means the read was rejected."""
    return [index for _, index in sorted(cluster.servers[node].reads.items())]


def test_a_read_waits_for_the_next_round_of_heartbeats() -> None:
    cluster = led()
    cluster.write("a", b"x")
    mark = len(cluster.sent)
    for _ in range(50):
        cluster.read("a")
    cluster.pump("a")
    assert answers(cluster, "a") == []
    cluster.settle()
    assert answers(cluster, "a") == [2] * 50
    assert len(cluster.sent_since(mark, Heartbeat)) == 2


def test_responses_to_earlier_heartbeats_confirm_no_read() -> None:
    cluster = led("abcde")
    cluster.tick("a", H)
    cluster.pump("a")
    earlier = cluster["a"].state.reads.round
    cluster.read("a")
    cluster.pump("a")  # both rounds are now in flight
    answered = [*((node, earlier) for node in "bcde"), ("b", earlier + 1), ("c", earlier + 1)]
    served = []
    for node, round_ in answered:
        cluster.hand_over(HeartbeatResponse(node, "a", 1, round_))
        cluster.pump("a")
        served.append(answers(cluster, "a"))
    assert served == [[]] * 5 + [[1]]


def test_the_next_heartbeat_confirms_a_read_after_lost_heartbeats() -> None:
    cluster = led()
    cluster.drop = lambda message: isinstance(message, Heartbeat)
    cluster.read("a")
    cluster.settle()
    assert answers(cluster, "a") == []
    cluster.drop = lambda _message: False
    cluster.run(H)
    assert answers(cluster, "a") == [1]


def test_a_new_leader_serves_no_read_before_its_first_commit() -> None:
    cluster = Cluster("abc", logs={node: (entries(1, 1), HardState(1, None, 2)) for node in "abc"})
    cluster.drop = lambda message: isinstance(message, AppendRequest)
    cluster.elect("a")
    assert cluster["a"].status().commit_index == 2
    cluster.read("a")
    cluster.run(2 * H)
    assert answers(cluster, "a") == []
    cluster.drop = lambda _message: False
    cluster.run(2 * H)
    assert answers(cluster, "a") == [3]


def test_a_partitioned_old_leader_confirms_no_read() -> None:
    cluster = led()
    cluster.cut("a")
    cluster.elect("b", frozen="a")
    cluster.write("b", b"newer")
    cluster.read("a")
    cluster.settle()
    assert answers(cluster, "a") == []
    cluster.run(2 * T, "a")
    assert answers(cluster, "a") == [0]
    assert cluster["a"].role is not Role.LEADER


def test_a_follower_gets_its_read_index_from_the_leader() -> None:
    cluster = led()
    cluster.write("a", b"x")
    cluster.read("b")
    cluster.settle()
    assert answers(cluster, "b") == [2]


@pytest.mark.parametrize("loss", ["later term", "another leader", "the leader goes"])
def test_a_read_sent_to_a_former_leader_is_refused_at_once(loss: str) -> None:
    cluster = led()
    cluster.drop = lambda message: isinstance(message, ReadIndexRequest)
    cluster.read("b")
    cluster.settle()
    if loss == "later term":
        cluster.hand_over(VoteResponse("c", "b", 9, granted=False))
    elif loss == "another leader":
        cluster.hand_over(Heartbeat("c", "b", 9, 0, 1, 0))
    else:
        cluster.tick("b", 2 * T)
    cluster.pump("b")
    assert answers(cluster, "b") == [0]


def test_a_leader_that_steps_down_refuses_its_waiting_reads() -> None:
    cluster = led("abcde")
    cluster.drop = lambda message: message.to == "a"
    cluster["a"].step(ReadIndexRequest("b", "a", 1, 77))
    cluster.read("a")
    cluster.settle()
    cluster.run(2 * T, "a")
    assert answers(cluster, "a") == [0]
    assert ReadIndexResponse("a", "b", 1, 77, 0) in cluster.sent


def test_a_follower_refuses_a_request_for_a_read_index() -> None:
    cluster = led()
    mark = len(cluster.sent)
    cluster.hand_over(ReadIndexRequest("c", "b", 1, 5))
    cluster.hand_over(ReadIndexRequest("c", "b", 4, 6))
    cluster.pump("b")
    assert cluster.sent_since(mark) == [
        ReadIndexResponse("b", "c", 1, 5, 0),
        ReadIndexResponse("b", "c", 4, 6, 0),
    ]
    with pytest.raises(NotLeader):
        cluster.read("b")


def test_a_read_index_response_without_a_waiting_read_is_ignored() -> None:
    cluster = led()
    context = cluster.read("b")
    cluster.settle()
    cluster.servers["b"].reads.clear()
    cluster.hand_over(ReadIndexResponse("a", "b", 1, context, 9))
    cluster.settle()
    assert answers(cluster, "b") == []


def test_a_single_node_reads_its_own_writes_even_after_a_restart() -> None:
    cluster = Cluster("a")
    cluster.elect("a")
    cluster.write("a", b"x")
    cluster.read("a")
    cluster.settle()
    assert answers(cluster, "a") == [2]
    cluster.restart("a")
    cluster.servers["a"].reads.clear()
    with pytest.raises(NotLeader):
        cluster.read("a")
    cluster.elect("a")
    cluster.read("a")
    cluster.settle()
    assert answers(cluster, "a") == [3]


def test_reads_do_not_count_learners() -> None:
    cluster = led("abc", "de")
    cluster.cut("a", "b", "c")
    cluster.read("a")
    cluster.settle()
    assert answers(cluster, "a") == []
    cluster.heal()
    cluster.run(H)
    assert answers(cluster, "a") == [1]
