"""Tests that a stalled leader steps down but a busy one doesn't."""

from dataclasses import replace

import pytest

from raft.core.messages import AppendAccepted, AppendRequest, Message
from raft.core.model import entries_size
from raft.core.progress import ProgressState
from raft.core.ready import CommitStalled
from raft.core.roles import Role
from raft.testing.scripts.cluster import QUICK, Cluster

T = QUICK.election_ticks
STALL = 10 * T
CONFIG = replace(QUICK, disk_stall_ms=STALL * QUICK.tick_ms, append_bytes_max=1)


def led_by_a() -> Cluster:
    """Return a three-node cluster in which ``a`` is the leader and would campaign first."""
    cluster = Cluster("abc", config=CONFIG)
    cluster.elect("a")
    cluster.run(T)
    return cluster


def is_large(message: Message) -> bool:
    """Return whether a misconfigured MTU on ``a`` would drop the message."""
    return isinstance(message, AppendRequest) and message.sender == "a" and bool(message.entries)


def stalls(cluster: Cluster) -> list[str]:
    """Return the cause of each stall that ``a`` has reported."""
    observations = cluster.servers["a"].observations
    return [seen.cause for seen in observations if isinstance(seen, CommitStalled)]


def leaders(cluster: Cluster) -> list[str]:
    running = [server.node for server in cluster.servers.values() if server.node is not None]
    return [node.node_id for node in running if node.role is Role.LEADER]


def write_slowly(cluster: Cluster, ticks: int) -> None:
    """Simulate one slow disk write on ``a``."""
    cluster.hold_disk("a")
    cluster.write("a", b"slow")
    cluster.run(ticks)
    cluster.release_disk("a")
    cluster.run(1)


def test_a_leader_whose_appends_are_all_lost_is_replaced() -> None:
    """This must work even though its heartbeats get through and it has the longest log."""
    cluster = led_by_a()
    cluster.drop = is_large
    cluster.write("a", b"large")
    cluster.run(STALL - 1)
    assert (leaders(cluster), stalls(cluster)) == (["a"], [])
    cluster.run(4 * T)
    assert (leaders(cluster), stalls(cluster)) == (["b"], ["quorum"])
    cluster.write("b", b"later")
    cluster.run(T)
    assert cluster.commands("a") == [b"later"]


def test_a_leader_whose_jumbo_frames_are_lost_is_replaced() -> None:
    """Repeated probes mustn't be small enough to get through and pass for progress."""
    cluster = Cluster("abc", config=replace(CONFIG, append_bytes_max=1024 * 1024))
    cluster.elect("a")
    cluster.run(T)
    cluster.drop = lambda message: is_large(message) and entries_size(message.entries) > 8_900
    for _ in range(STALL + 4 * T):
        if leaders(cluster) != ["a"] or cluster["a"].transfer_target:
            break
        cluster.propose("a", *[bytes(1_000)] * 10)
        cluster.run(1)
        for peer in "bc":
            cluster["a"].report_unreachable(peer)  # the connection times out
    assert stalls(cluster) == ["quorum"]


def test_a_stalled_leader_is_reelected_if_no_other_node_can_lead() -> None:
    cluster = led_by_a()
    cluster.drop = is_large
    cluster.write("a", b"large")
    cluster.run(STALL + T + 1)
    cluster.crash("b")
    cluster.drop = lambda _message: False
    cluster.run(3 * T)
    assert leaders(cluster) == []
    cluster.run(4 * T)
    assert (leaders(cluster), cluster.commands("c")) == (["a"], [b"large"])


def test_a_leader_with_a_persistently_slow_disk_transfers_leadership() -> None:
    """No single write exceeds the timeout, but the slow writes add up."""
    cluster = led_by_a()
    write_slowly(cluster, 6 * T)
    assert leaders(cluster) == ["a"]
    write_slowly(cluster, 6 * T)
    assert (leaders(cluster), stalls(cluster)) == (["b"], ["disk"])
    assert cluster.commands("b") == [b"slow"] * 2


def test_a_leader_keeps_leading_despite_occasional_slow_disk_writes() -> None:
    cluster = led_by_a()
    for _ in range(4):
        write_slowly(cluster, 6 * T)
        write_slowly(cluster, T)
    assert (leaders(cluster), stalls(cluster)) == (["a"], [])


@pytest.mark.gate
def test_a_leader_with_a_long_backlog_keeps_leading_as_long_as_entries_commit() -> None:
    """Entries wait much longer than the limit, but the quorum keeps storing some."""
    cluster = led_by_a()
    first = cluster["a"].last_index + 1
    cluster.drop = lambda message: isinstance(message, AppendAccepted)
    cluster.write("a", *[b"queued"] * 5)
    for index in range(first, first + 5):
        cluster.run(STALL - 1)
        cluster["a"].step(AppendAccepted("b", "a", 1, index))
    assert (leaders(cluster), stalls(cluster)) == (["a"], [])


def test_a_stalled_leader_keeps_leading_if_the_others_cannot_form_a_quorum() -> None:
    cluster = led_by_a()
    cluster.crash("c")
    cluster.drop = is_large
    cluster.write("a", b"large")
    cluster.run(2 * STALL + T)
    assert (leaders(cluster), stalls(cluster)) == (["a"], ["quorum"] * 2)


def test_a_leader_reports_a_disk_stall_if_its_own_slow_disk_blocks_the_quorum() -> None:
    cluster = led_by_a()
    cluster.crash("c")
    write_slowly(cluster, STALL + T)
    assert (leaders(cluster), stalls(cluster)) == (["a"], ["disk"])


def test_a_leader_keeps_leading_while_commits_wait_for_a_snapshot_transfer() -> None:
    """A new leader would restart the transfer, so a long one would never finish."""
    cluster = led_by_a()
    cluster.drop = is_large
    cluster.write("a", b"large")
    state = cluster["a"].state
    state.set_progress_state(state.progress["c"], ProgressState.SNAPSHOT)
    cluster.run(STALL + 4 * T)
    assert leaders(cluster) == ["a"]
