"""Tests for the data loss check at startup.

A starting node asks its peers for the last log position it acknowledged, and stops if its disk has
been rolled back to an earlier one.
"""

import pytest

from raft.core.membership import Remove
from raft.core.messages import (
    AppendAccepted,
    AppendRequest,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    PositionNotice,
    PositionRequest,
    PositionResponse,
    PreVoteResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from raft.core.model import Boundary, Entry, EntryKind, Position
from raft.core.positions import Positions, decode_positions, encode_positions
from raft.core.ready import DiskRollbackDetected, TermsSkipped
from raft.core.roles import Role
from raft.core.startup import SKIPPED_TERMS_MIN
from raft.errors import AcknowledgedDataLost, LogDiverged, MalformedMessage
from raft.ports.storage import WriteBatch
from raft.storage.memory import MemoryLog
from raft.testing.scripts.cluster import QUICK, Cluster, append_request

T = QUICK.election_ticks
HEARTBEAT = QUICK.heartbeat_ticks


def with_entries(count: int) -> Cluster:
    """Return a three-node cluster led by ``a``, with the check enabled and commands replicated."""
    cluster = Cluster("abc")
    cluster.asks_after_start = True
    cluster.elect("a")
    for number in range(count):
        cluster.write("a", b"%d" % number)
    cluster.run(T + HEARTBEAT)
    return cluster


def copy_of(cluster: Cluster, node: str) -> MemoryLog:
    """Return a copy of a node's disk."""
    log = cluster.servers[node].log
    loaded = log.load()
    copy = MemoryLog()
    copy.reset(loaded.boundary, log.hard_state())
    copy.write(WriteBatch(log.hard_state(), loaded.entries))
    return copy


def put_back(cluster: Cluster, node: str, copy: MemoryLog) -> None:
    """Restart a node from a copy of its disk."""
    cluster.crash(node)
    cluster.servers[node].log = copy
    cluster.servers[node].positions = ()
    cluster.restart(node)


def test_a_follower_restored_from_an_old_disk_copy_stops() -> None:
    cluster = with_entries(2)
    copy = copy_of(cluster, "b")
    cluster.write("a", b"later")
    put_back(cluster, "b", copy)
    with pytest.raises(
        AcknowledgedDataLost,
        match=r"the log ends at entry 3 in term 1; a recorded .* entry 4 in term 1",
    ):
        cluster.settle()


def test_a_follower_restarted_without_data_loss_resumes_replication() -> None:
    cluster = with_entries(2)
    cluster.restart("b")
    assert cluster["b"].state.is_starting
    cluster.settle()
    assert not cluster["b"].state.is_starting
    cluster.write("a", b"later")
    cluster.run(2 * HEARTBEAT)
    assert cluster.commands("b")[-1] == b"later"


def test_an_old_disk_copy_is_detected_after_a_change_of_leader() -> None:
    """The new leader knows the position from the old leader's broadcasts."""
    cluster = with_entries(1)
    copy = copy_of(cluster, "b")
    cluster.write("a", b"later")
    cluster.run(HEARTBEAT)
    cluster.crash("b")
    cluster.crash("a")
    cluster.servers["b"].log = copy
    cluster.restart("b")
    with pytest.raises(AcknowledgedDataLost, match="c recorded"):
        cluster.settle()


def test_an_old_disk_copy_of_the_leader_is_detected() -> None:
    """The leader's disk counts toward the quorum, so followers track its position too."""
    cluster = with_entries(1)
    copy = copy_of(cluster, "a")
    cluster.write("a", b"later")
    cluster.run(HEARTBEAT)
    cluster.crash("a")
    cluster.elect("b")
    put_back(cluster, "a", copy)
    with pytest.raises(AcknowledgedDataLost):
        cluster.settle()


def test_a_node_restored_from_a_backup_older_than_its_last_vote_reports_data_loss() -> None:
    """The candidate that received the lost vote still remembers its term."""
    cluster = with_entries(1)
    copy = copy_of(cluster, "b")
    cluster.crash("a")
    cluster.drop = lambda message: isinstance(message, AppendRequest)
    cluster.elect("c")
    cluster.run(HEARTBEAT)
    put_back(cluster, "b", copy)
    with pytest.raises(AcknowledgedDataLost, match="in term 2"):
        cluster.settle()


def restored_beside_a_lagging_node() -> Cluster:
    """Set up a cluster in which only the unreachable node ``a`` has three committed entries.

    ``c`` never received them, and ``b`` is restored from an older disk. Both have just started.
    """
    cluster = with_entries(1)
    cluster.crash("c")
    copy = copy_of(cluster, "b")
    for _ in range(3):
        cluster.write("a", b"acknowledged")
    cluster.run(T + HEARTBEAT)
    cluster.cut("a")
    put_back(cluster, "b", copy)
    cluster.restart("c")
    cluster.settle()
    return cluster


def with_a_leader_that_lacks_entries() -> Cluster:
    """Extend the previous setup until ``b`` and ``c`` stop waiting for ``a`` and elect ``c``."""
    cluster = restored_beside_a_lagging_node()
    cluster.crash("a")
    cluster.run(2 * T)
    cluster._applied.clear()  # the test cluster would notice the loss
    cluster.elect("c")
    cluster.run(HEARTBEAT)
    return cluster


def test_a_starting_node_waits_two_election_timeouts_for_all_members_to_respond() -> None:
    """A quorum isn't enough, because the remaining member may be the only one aware of a loss."""
    cluster = restored_beside_a_lagging_node()
    cluster.run(2 * T - 1, "b", "c")
    assert cluster["b"].state.is_starting
    cluster.run(1, "b", "c")
    assert not cluster["b"].state.is_starting


@pytest.mark.parametrize("ticks", [T, 2 * T])
def test_a_node_restored_from_an_old_backup_stops_even_if_detection_is_delayed(ticks: int) -> None:
    cluster = restored_beside_a_lagging_node()
    cluster.run(ticks, "b", "c")
    cluster.heal()
    with pytest.raises(AcknowledgedDataLost, match="a recorded"):
        cluster.run(T, "b")


def test_a_running_node_stops_if_a_peer_remembers_a_term_that_the_node_forgot() -> None:
    """Starting nodes skip terms, so the forgotten term can be lower than the current one."""
    cluster = restored_beside_a_lagging_node()
    cluster.run(2 * T, "b", "c")
    start = cluster["b"].state.startup
    forgotten = cluster["b"].term + 1
    assert start is not None
    cluster["b"].step(PreVoteResponse("c", "b", forgotten + 1, granted=False))
    with pytest.raises(AcknowledgedDataLost, match="a recorded"):
        cluster["b"].step(PositionResponse("a", "b", forgotten, start.context, forgotten, 5))


def test_a_leaderless_node_repeats_its_data_loss_check_at_every_heartbeat_interval() -> None:
    """An election could make the loss permanent at any time, so detection has to be fast."""
    cluster = restored_beside_a_lagging_node()
    cluster.run(2 * T + 1, "b", "c")
    cluster.heal()
    with pytest.raises(AcknowledgedDataLost, match="a recorded"):
        cluster.run(HEARTBEAT, "b")


def test_entries_acknowledged_after_the_start_are_not_reported_as_lost() -> None:
    """A member that answers late may know of entries that the node has acknowledged since."""
    cluster = with_entries(1)
    cluster.cut("b", "c")
    cluster.restart("b")
    cluster.run(2 * T)
    cluster.write("a", b"later")
    cluster.run(HEARTBEAT)
    cluster.heal()
    cluster.run(T)
    start = cluster["b"].state.startup
    assert start is not None
    assert start.answered == {"a", "c"}
    assert DiskRollbackDetected not in map(type, cluster.servers["b"].observations)


def test_a_node_stores_no_newer_term_before_its_data_loss_check_ends() -> None:
    """Persisting a newer term would hide the rollback from the next startup check."""
    cluster = restored_beside_a_lagging_node()
    cluster.hand_over(Heartbeat("c", "b", 2, 0, 1, 0))
    cluster.settle()
    cluster.heal()
    cluster.restart("b")
    with pytest.raises(AcknowledgedDataLost):
        cluster.settle()


def test_a_starting_node_skips_terms_only_if_a_voter_is_unreachable_and_none_leads() -> None:
    """The unreachable voter may have seen the next term, unless a leader proves otherwise."""
    cluster = with_a_leader_that_lacks_entries()
    assert cluster["c"].term > 1 + SKIPPED_TERMS_MIN
    (skip,) = (seen for seen in cluster.servers["c"].observations if type(seen) is TermsSkipped)
    assert skip.term >= skip.previous_term + SKIPPED_TERMS_MIN
    cluster = Cluster("abcde")
    cluster.asks_after_start = True
    cluster.elect("a")
    cluster.crash("e")
    cluster.restart("b")
    cluster.run(3 * T)
    assert (cluster["b"].state.is_starting, cluster["b"].term) == (False, 1)


def test_a_new_cluster_begins_at_term_1_even_if_a_voter_starts_late() -> None:
    cluster = Cluster("abc")
    cluster.asks_after_start = True
    cluster.crash("c")
    for node in "ab":
        cluster.restart(node)
    cluster.elect("a")
    assert cluster["a"].term == 1


def test_a_node_with_entries_that_the_cluster_has_lost_stops_at_its_start() -> None:
    cluster = with_a_leader_that_lacks_entries()
    for _ in range(5):
        cluster.write("c", b"new")
    cluster.run(HEARTBEAT)
    for node in "bc":
        cluster.compact(node, cluster[node].applied_index)
    cluster.heal()
    cluster._applied.clear()
    cluster.restart("a")
    with pytest.raises(LogDiverged, match=r"entry 3 in term 1, but . has entry 3 in term"):
        cluster.settle()
    assert cluster.log_terms("a") == [1] * 5


@pytest.mark.parametrize(
    "message",
    [
        append_request("c", "a", 9, 2, 1, (Entry(3, 9, EntryKind.NOOP, b""),), 3),
        AppendRequest("c", "a", 9, 4, 9, (), 4, ()),
        InstallSnapshot("c", "a", 9, Boundary(4, 9)),
    ],
    ids=["entry", "previous entry", "snapshot"],
)
def test_a_running_node_notices_a_leader_that_lacks_committed_entries(message: Message) -> None:
    """Having committed the same indexes isn't enough reason to acknowledge the leader's entries."""
    cluster = restored_beside_a_lagging_node()
    with pytest.raises(LogDiverged, match="up to entry 5"):
        cluster["a"].step(message)


def test_data_loss_that_is_already_permanent_is_reported_once_and_stops_no_node() -> None:
    """Stopping wouldn't bring the entries back and could cost the cluster its quorum."""
    cluster = with_a_leader_that_lacks_entries()
    start = cluster["b"].state.startup
    assert start is not None
    for _ in range(2):
        cluster["b"].step(PositionResponse("a", "b", 1, start.context, 1, 5))
    cluster.settle()
    assert cluster.servers["b"].observations.count(DiskRollbackDetected("a", 2, 5)) == 1


def test_a_majority_restarts_without_the_remaining_nodes() -> None:
    cluster = with_entries(1)
    for node in "abc":
        cluster.crash(node)
    for node in "ab":
        cluster.restart(node)
    cluster.settle()
    cluster.elect("b")
    assert cluster["a"].leader == "b"


def test_a_node_neither_votes_nor_appends_until_its_data_loss_check_ends() -> None:
    cluster = with_entries(1)
    cluster.cut("b")
    cluster.restart("b")
    cluster.run(3 * T, "b")
    node = cluster["b"]
    assert (node.role, node.term) == (Role.FOLLOWER, 1)
    mark = len(cluster.sent)
    node.step(VoteRequest("c", "b", 2, 9, 1, transfer=True))
    node.step(Heartbeat("c", "b", 2, 0, 1, 0))
    node.step(AppendRequest("c", "b", 2, 2, 1, (), 0, ()))
    node.step(InstallSnapshot("c", "b", 2, Boundary(9, 1, node.configuration)))
    node.step(TimeoutNow("c", "b", 2))
    cluster.settle()
    answers = cluster.sent_since(
        mark, VoteResponse, HeartbeatResponse, PreVoteResponse, AppendAccepted
    )
    assert [message.granted for message in answers if isinstance(message, VoteResponse)] == [False]
    assert len(answers) == 1
    assert (node.role, node.installing) == (Role.FOLLOWER, None)


def test_the_data_loss_check_ignores_a_response_from_before_the_restart() -> None:
    cluster = with_entries(1)
    cluster.cut("b")
    cluster.restart("b")
    node = cluster["b"]
    assert node.state.startup is not None
    context = node.state.startup.context
    node.step(PositionResponse("a", "b", 1, context + 1, 0, 0))
    assert node.state.startup.answered == set()
    node.step(PositionResponse("a", "b", 1, context, 0, 0))
    assert node.state.startup.answered == {"a"}


def test_missing_entries_acknowledged_in_an_earlier_term_do_not_count_as_data_loss() -> None:
    """A later leader may have legitimately overwritten those entries."""
    cluster = with_entries(1)
    cluster.cut("b")
    cluster.restart("b")
    node = cluster["b"]
    assert node.state.startup is not None
    node.state.startup.term = 5
    node.step(PositionResponse("a", "b", 1, node.state.startup.context, 4, 1_000))
    assert node.state.startup.answered == {"a"}


def test_a_starting_node_that_knows_no_members_asks_the_leader_if_it_has_lost_data() -> None:
    """Every member in the node's configuration may have been replaced while it was down."""
    cluster = with_entries(1)
    cluster.crash("b")
    cluster.crash("c")
    cluster.add_server("d", first=Boundary())
    node = cluster["d"]
    assert node.state.startup is not None
    node.step(Heartbeat("a", "d", 1, 0, 1, 0))
    assert node.state.startup.asked == {"a"}
    cluster.settle()
    assert not node.state.is_starting


def test_the_startup_data_loss_check_completes_when_the_leader_is_reachable_again() -> None:
    """A response received while no leader is known counts once its sender is known to be leader."""
    cluster = with_entries(1)
    cluster.add_server("d", first=Boundary())
    node = cluster["d"]
    node.step(Heartbeat("a", "d", 1, 0, 1, 0))
    cluster.cut("d")
    cluster.run(3 * T, "d")
    assert node.state.startup is not None
    assert node.state.leader is None
    node.step(PositionResponse("a", "d", 1, node.state.startup.context, 0, 0))
    assert node.state.is_starting
    cluster.heal()
    node.step(Heartbeat("a", "d", 1, 0, 2, 0))
    cluster.run(HEARTBEAT, "d")
    assert not node.state.is_starting


def test_the_leader_broadcasts_member_log_positions_on_change_and_periodically() -> None:
    """The periodic broadcast makes up for lost messages."""
    cluster = with_entries(1)
    mark = len(cluster.sent)
    cluster.run(3 * T)
    assert len(cluster.sent_since(mark, PositionNotice)) == 2 * 3
    assert cluster["c"].state.positions.of("b") == Position("b", 1, 2)


def test_the_leader_does_not_broadcast_a_position_from_a_later_term() -> None:
    """A voter can save a candidate's position, crash before saving its term, and then be elected.

    The simulator found this with seed 86583.
    """
    cluster = with_entries(1)
    later = Position("c", 500, 0)
    cluster["a"].state.positions.record(later)
    mark = len(cluster.sent)
    cluster.run(T)
    notices = cluster.sent_since(mark, PositionNotice)
    assert {position.node for notice in notices for position in notice.positions} == {"a", "b"}
    assert cluster["a"].state.positions.of("c") == later


def test_member_log_positions_are_saved_at_most_once_per_election_timeout() -> None:
    cluster = with_entries(1)
    assert Position("b", 1, 2) in cluster.servers["c"].positions
    cluster.servers["c"].positions = ()
    cluster.run(3 * T)
    assert cluster.servers["c"].positions == ()


def test_log_positions_of_non_members_are_not_stored() -> None:
    cluster = with_entries(1)
    cluster["b"].step(PositionNotice("a", "b", 1, (Position("x", 1, 1), Position("c", 1, 9))))
    assert [position.node for position in cluster["b"].state.positions.all()] == ["a", "b", "c"]


def test_a_log_position_request_with_a_later_term_does_not_depose_the_leader() -> None:
    cluster = with_entries(1)
    cluster["a"].step(PositionRequest("b", "a", 9, 1))
    assert cluster["a"].role is Role.LEADER


def test_member_log_positions_survive_encoding_and_decoding() -> None:
    found = Positions((Position("b", 2, 7), Position("a", 1, 9)))
    assert decode_positions(encode_positions(found.all())) == (
        Position("a", 1, 9),
        Position("b", 2, 7),
    )
    for data in (b"", b"{}x", b"[[1, 2, 3]]", b'[["a", 1]]', b'[["a", true, 1]]', b"[" * 10_000):
        with pytest.raises(MalformedMessage):
            decode_positions(data)


def test_a_node_that_missed_a_removal_helps_elect_a_leader() -> None:
    """``b`` and ``c`` are two of three voters, but ``c`` believes that there are four."""
    cluster = Cluster("abcd")
    cluster.asks_after_start = True
    cluster.elect("a")
    cluster.crash("c")
    cluster.change("a", Remove("d"))
    cluster.crash("d")
    cluster.crash("a")
    cluster.restart("c")
    cluster.run(10 * T)
    assert cluster.leaders == ["b"]
    assert cluster["b"].term > SKIPPED_TERMS_MIN


def replaced_while_c_is_down(cluster: Cluster) -> None:
    """Replace ``b`` with ``d``, and then stop every member that ``c`` knows."""
    cluster.crash("c")
    cluster.add_server("d")
    cluster.add_voter("a", "d")
    cluster.change("a", Remove("b"))
    cluster.run(T + HEARTBEAT)
    cluster.crash("b")
    cluster.crash("a")


def test_a_node_that_missed_a_replacement_elects_the_new_member() -> None:
    cluster = with_entries(1)
    replaced_while_c_is_down(cluster)
    cluster.restart("c")
    cluster.run(10 * T)
    assert cluster.leaders == ["d"]


def test_a_candidate_that_the_node_does_not_know_reveals_an_old_disk_copy() -> None:
    cluster = with_entries(1)
    copy = copy_of(cluster, "c")
    cluster.write("a", b"later")
    replaced_while_c_is_down(cluster)
    put_back(cluster, "c", copy)
    with pytest.raises(AcknowledgedDataLost, match="d recorded"):
        cluster.run(10 * T)
    assert not cluster.leaders


def test_a_node_with_a_newer_log_but_no_quorum_does_not_end_the_check() -> None:
    """Ending it would store a higher term, which hides a rollback after the next restart."""
    cluster = Cluster("abcde")
    cluster.asks_after_start = True
    cluster.elect("a")
    cluster.crash("c")
    cluster.write("a", b"missed")
    for node in "ade":
        cluster.crash(node)
    cluster.restart("c")
    cluster.run(10 * T)
    assert cluster["c"].state.is_starting
    assert cluster.servers["c"].log.hard_state().term == 1
