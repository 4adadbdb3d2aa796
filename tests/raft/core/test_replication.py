"""Tests for log replication and commit safety in the Raft core."""

from dataclasses import replace
from itertools import permutations
from random import Random

import pytest

from raft.config import RaftConfig
from raft.core.messages import (
    AppendAccepted,
    AppendRejected,
    AppendRequest,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
)
from raft.core.model import Entry, HardState
from raft.errors import EmptyProposal, NotLeader, ProposalTooLarge
from raft.testing.scripts.cluster import QUICK, Cluster, append_request, entries, entry

T = QUICK.election_ticks


def led(ids: str = "abc", config: RaftConfig = QUICK) -> Cluster:
    """Return a cluster led by the first node, with its no-op entry committed on every node."""
    cluster = Cluster(ids, config=config)
    cluster.elect(ids[0])
    cluster.run(QUICK.heartbeat_ticks + 1)
    assert {cluster[node].status().commit_index for node in ids} == {1}
    return cluster


def commits(cluster: Cluster) -> dict[str, int]:
    """Return each node's commit index."""
    return {
        node: server.running.status().commit_index
        for node, server in cluster.servers.items()
        if server.node
    }


def test_all_nodes_apply_proposals_once_and_in_the_same_order() -> None:
    cluster = led()
    for number in range(20):
        cluster.write("abc"[number % 3], b"%d" % number)
    cluster.run(QUICK.heartbeat_ticks)
    expected = [b"%d" % number for number in range(20)]
    assert [cluster.commands(node) for node in "abc"] == [expected] * 3
    placed = cluster.servers["a"].appended
    assert [item.first_index for item in placed] == list(range(2, 22))
    assert [item.origin for item in placed[:3]] == ["a", "b", "c"]


def test_an_entry_commits_only_when_a_majority_has_synced_it() -> None:
    cluster = led()
    for node in "bc":
        cluster.hold_disk(node)
    cluster.write("a", b"x")
    cluster.run(2 * QUICK.heartbeat_ticks)  # heartbeat responses don't acknowledge entries
    assert cluster["b"].status().last_index == 2
    assert cluster["a"].status().commit_index == 1
    cluster.release_disk("b")
    cluster.settle()
    assert cluster["a"].status().commit_index == 2
    for node in "abc":
        cluster.servers[node].disk_held = False
        cluster.restart(node)
    cluster.wire.clear()
    cluster.run(5 * T)
    cluster.run(QUICK.heartbeat_ticks)
    assert all(cluster.commands(node) == [b"x"] for node in "abc")


@pytest.mark.parametrize("sent", [(), entries(1, first=2)], ids=["nothing", "what it holds"])
def test_a_follower_acknowledges_no_entry_beyond_the_end_of_the_append_request(
    sent: tuple[Entry, ...],
) -> None:
    """Later entries haven't been compared with the leader's log and may conflict with it."""
    cluster = Cluster("abc", logs={"b": (entries(1, 1, 2, 2), HardState(2))})
    cluster.hand_over(append_request("a", "b", 3, 1, 1, sent, 0))
    cluster.pump("b")
    assert cluster.log_terms("b") == [1, 1, 2, 2]
    assert cluster.sent == [AppendAccepted("b", "a", 3, 1 + len(sent))]


def test_the_leader_counts_its_own_copy_only_after_the_sync() -> None:
    cluster = led()
    cluster.hold_disk("a")
    cluster.cut("c")
    cluster.write("a", b"x")
    assert cluster["a"].status().commit_index == 1
    cluster.heal()
    cluster.run(QUICK.heartbeat_ticks + 1)
    assert cluster["a"].status().commit_index == 2
    assert cluster.commands("a") == []  # applied only once it is on its own disk
    cluster.release_disk("a")
    cluster.settle()
    assert cluster.commands("a") == [b"x"]


@pytest.mark.parametrize(("ids", "away"), [("abc", "c"), ("abcde", "de")])
def test_commits_continue_while_a_minority_is_cut_off(ids: str, away: str) -> None:
    cluster = led(ids)
    for node in away:
        cluster.cut(node)
    for number in range(5):
        cluster.write("a", b"%d" % number)
    assert len(cluster.commands("a")) == 5
    cluster.heal()
    cluster.run(3 * QUICK.heartbeat_ticks)
    assert cluster.leaders == ["a"]
    assert all(cluster.log_terms(node) == cluster.log_terms("a") for node in ids)
    assert all(cluster.commands(node) == cluster.commands("a") for node in ids)


@pytest.mark.parametrize(
    ("successor", "expected"), [("a", [b"x"]), ("c", [])], ids=["committed once", "gone"]
)
def test_nothing_commits_without_a_quorum(successor: str, expected: list[bytes]) -> None:
    cluster = led("abcde")
    cluster.cut("a", *"cde")
    cluster.cut("b", *"cde")
    cluster.write("a", b"x")
    cluster.run(3 * T, "a", "b")
    assert commits(cluster)["a"] == 1
    assert [cluster.commands(node) for node in "abcde"] == [[]] * 5
    if successor == "c":
        cluster.elect("c", frozen="ab")
    cluster.heal()
    cluster.elect(successor)
    cluster.run(2 * T)
    assert cluster.leaders == [successor]
    assert [cluster.commands(node) for node in "abcde"] == [expected] * 5
    assert len({tuple(cluster.log_terms(node)) for node in "abcde"}) == 1


def test_reordered_and_duplicated_appends_build_the_same_log() -> None:
    appends = [
        append_request(
            "a",
            "b",
            1,
            index - 1,
            1 if index > 1 else 0,
            entries(1, first=index),
            max(0, index - 2),
        )
        for index in range(1, 5)
    ]
    for order in permutations(range(4)):
        cluster = Cluster("abc")
        seen = (0, 0)
        for position in (*order, *order, *range(4), *order):
            cluster.hand_over(appends[position])
            cluster.hand_over(Heartbeat("a", "b", 1, max(0, position - 1), 0, 0))
            cluster.pump("b")
            now = (cluster["b"].status().last_index, cluster["b"].status().commit_index)
            assert now >= seen
            assert now[1] >= seen[1]
            seen = now
        assert cluster.log_terms("b") == [1, 1, 1, 1], order
        assert seen == (4, 2)


@pytest.mark.parametrize("kind", ["heartbeat", "append"])
def test_a_follower_commits_only_entries_known_to_match_the_leader(kind: str) -> None:
    cluster = Cluster("abc", logs={"b": (entries(1, 1, 2, 2), HardState(2))})
    if kind == "heartbeat":
        cluster.hand_over(AppendRequest("a", "b", 5, 1, 1, (), 0, ()))
        cluster.hand_over(Heartbeat("a", "b", 5, 4, 1, 0))
    else:
        cluster.hand_over(AppendRequest("a", "b", 5, 1, 1, (), 4, ()))
    assert cluster["b"].status().commit_index == 1
    cluster.hand_over(append_request("a", "b", 5, 1, 1, (entry(2, 5),), 9))
    assert cluster["b"].status().commit_index == 2
    assert cluster.log_terms("b") == [1, 5]


def test_followers_learn_the_commit_index_without_new_writes() -> None:
    cluster = led()
    cluster.write("a", b"x")
    cluster.run(2 * QUICK.heartbeat_ticks)
    assert [cluster.commands(node) for node in "abc"] == [[b"x"]] * 3


def test_writes_and_idle_time_cost_a_limited_number_of_messages() -> None:
    cluster = led()
    mark = len(cluster.sent)
    for number in range(10):
        cluster.write("a", b"%d" % number)
    assert len([sent for sent in cluster.sent_since(mark) if sent.sender == "a"]) <= 42
    idle = Cluster("abc", config=RaftConfig())
    idle.elect("a")
    idle.run(2 * T)
    mark = len(idle.sent)
    idle.run(1_000 // RaftConfig().tick_ms)
    assert len([sent for sent in idle.sent_since(mark) if sent.sender == "a"]) <= 60
    assert idle.sent_since(mark, AppendRequest, AppendAccepted) == []
    mark = len(idle.sent)
    idle.write("a", *[b"x" * 1_000] * 100)
    replicated = sum(
        len(item.data)
        for sent in idle.sent_since(mark, AppendRequest)
        if isinstance(sent, AppendRequest)
        for item in sent.entries
    )
    assert replicated == 2 * 100_000


def figure_8() -> Cluster:
    """Set up figure 8(c) of the Raft paper.

    ``a`` has been reelected, and its entry from term 2 is stored on three of the five servers.
    """
    logs = {node: (entries(1), HardState(3)) for node in "bcd"}
    logs["a"] = (entries(1, 2), HardState(3))
    logs["e"] = (entries(1, 3), HardState(3))
    cluster = Cluster("abcde", logs=logs)
    for node in "de":
        cluster.cut(node)
    cluster.drop = lambda message: (
        isinstance(message, AppendRequest)
        and any(item.term > 3 for item in message.entries)
        and _cut_short(cluster, message)
    )
    cluster.elect("a", frozen="de")
    return cluster


def _cut_short(cluster: Cluster, message: AppendRequest) -> bool:
    """Deliver only entries from earlier terms, as a size-limited append would."""
    old = tuple(item for item in message.entries if item.term <= 3)
    if old:
        cluster.wire.append(replace(message, entries=old))
    return True


def test_a_majority_alone_does_not_commit_an_entry_of_an_earlier_term() -> None:
    """If the leader crashes, its successor can still overwrite the entry (Raft paper, figure 8)."""
    cluster = figure_8()
    for node in "bc":
        cluster.hand_over(
            append_request("a", node, cluster["a"].term, 1, 1, entries(2, first=2), 0)
        )
        cluster.settle()
    assert [cluster.log_terms(node) for node in "abc"] == [
        [1, 2, cluster["a"].term],
        [1, 2],
        [1, 2],
    ]
    assert commits(cluster)["a"] == 0
    cluster.crash("a")
    cluster.drop = lambda _message: False
    cluster.heal()
    cluster.wire.clear()
    cluster["e"].step(Heartbeat("d", "e", cluster["b"].term, 0, 0, 0))  # it learns of the term
    cluster.elect("e")
    cluster.run(2 * QUICK.heartbeat_ticks)
    term = cluster["e"].term
    assert [cluster.log_terms(node) for node in "bcde"] == [[1, 3, term]] * 4
    # The entry was never reported as committed.
    assert all(b"2/2" not in cluster.commands(node) for node in "bcde")


def test_an_entry_of_the_current_term_commits_all_earlier_entries() -> None:
    cluster = figure_8()
    cluster.drop = lambda _message: False
    cluster.run(2 * QUICK.heartbeat_ticks, "a", "b", "c")
    assert commits(cluster)["a"] == 3
    assert cluster.log_terms("b") == [1, 2, cluster["a"].term]
    cluster.crash("a")
    cluster.heal()
    with pytest.raises(RuntimeError, match="e was not elected"):
        cluster.elect("e")
    cluster.elect("b")
    cluster.run(2 * QUICK.heartbeat_ticks)
    assert cluster.log_terms("e")[:2] == [1, 2]


def test_a_new_leader_begins_its_term_with_a_no_op() -> None:
    cluster = Cluster("abc", logs={node: (entries(1, 1), HardState(1)) for node in "abc"})
    cluster.drop = lambda message: isinstance(message, AppendRequest)
    cluster.elect("a")
    assert cluster.log_terms("a") == [1, 1, 2]
    term = cluster["a"].term
    cluster.hand_over(AppendAccepted("b", "a", term, 2))
    cluster.hand_over(AppendAccepted("c", "a", term, 2))
    cluster.settle()
    assert commits(cluster)["a"] == 0
    cluster.hand_over(AppendAccepted("b", "a", term, 3))
    assert commits(cluster)["a"] == 3


@pytest.mark.parametrize(
    ("ids", "up", "commits_then"),
    [("ab", "a", False), ("abcd", "ab", False), ("abcd", "abc", True)],
)
def test_half_of_the_voters_cannot_commit(ids: str, up: str, commits_then: bool) -> None:
    cluster = led(ids)
    for node in set(ids) - set(up):
        cluster.cut(node)
    cluster.write("a", b"x")
    assert (cluster.commands("a") == [b"x"]) is commits_then


def test_a_restarted_leader_recovers_its_commit_index() -> None:
    cluster = led()
    for number in range(3):
        cluster.write("a", b"%d" % number)
    cluster.restart("a")
    cluster.elect("a")
    cluster.run(QUICK.heartbeat_ticks + 1)
    assert commits(cluster) == {"a": 5, "b": 5, "c": 5}
    assert cluster.commands("a") == [b"0", b"1", b"2"]


def test_a_restarted_follower_is_sent_only_the_entries_its_disk_lacks() -> None:
    cluster = led()
    cluster.write("a", b"written")
    cluster.hold_disk("b")
    cluster.write("a", b"received")
    cluster.servers["b"].disk_held = False
    cluster.restart("b")
    mark = len(cluster.sent)
    cluster.run(2 * QUICK.heartbeat_ticks)
    again = {
        item.data
        for sent in cluster.sent_since(mark, AppendRequest)
        if isinstance(sent, AppendRequest)
        for item in sent.entries
    }
    assert again == {b"received"}
    assert cluster.commands("b") == [b"written", b"received"]


def _deliver_late(cluster: Cluster, random: Random) -> None:
    """Redeliver the most recent messages out of order."""
    for message in random.sample(cluster.sent[-20:], min(20, len(cluster.sent))):
        if not isinstance(message, InstallSnapshot):
            cluster.hand_over(message)


@pytest.mark.gate
@pytest.mark.parametrize("seed", range(2))
def test_nodes_apply_the_same_entries_under_random_leader_failures(seed: int) -> None:
    random = Random(seed)
    cluster = Cluster("abcde")
    down: set[str] = set()
    for number in range(150):
        for server in cluster.servers.values():
            server.jitter = random.randrange(T)
        for leader in cluster.leaders:
            cluster.propose(leader, b"%d" % number)
        cluster.run(random.randrange(1, T))
        if number > 50 and random.random() < 0.7:
            _deliver_late(cluster, random)
        for leader in cluster.leaders:
            if random.random() < 0.5 and len(down) < 2:
                cluster.crash(leader)
                down.add(leader)
            elif random.random() < 0.5:
                cluster.cut(leader)
        if down and random.random() < 0.5:
            back = random.choice(sorted(down))
            cluster.restart(back)
            down.remove(back)
        if random.random() < 0.5:
            cluster.heal()
    for node in down:
        cluster.restart(node)
    cluster.heal()
    cluster.run(10 * T)
    assert len(cluster.leaders) == 1
    cluster.write(cluster.leaders[0], b"end")
    cluster.run(2 * T)
    assert len({tuple(cluster.commands(node)) for node in "abcde"}) == 1
    assert len(cluster.commands("a")) > 10


def test_bad_proposals_change_nothing() -> None:
    cluster = led(config=replace(QUICK, proposal_bytes_max=10))
    for node in "ab":
        before = cluster[node].status()
        with pytest.raises(EmptyProposal):
            cluster.propose(node)
        with pytest.raises(
            ProposalTooLarge, match="a proposal of 11 bytes is over the limit of 10 bytes"
        ):
            cluster.propose(node, b"ok", b"x" * 11)
        assert cluster[node].status() == before
    with pytest.raises(NotLeader, match="no leader is known"):
        Cluster("abc").propose("a", b"x")


def test_an_empty_command_is_accepted() -> None:
    cluster = led()
    cluster.write("b", b"")
    assert cluster.commands("a") == [b""]


def test_responses_from_non_members_or_for_unknown_indexes_are_ignored() -> None:
    cluster = led()
    before = cluster["a"].status()
    term = before.term
    for message in (
        AppendAccepted("b", "a", term, 99),
        AppendAccepted("x", "a", term, 1),
        AppendRejected("x", "a", term, 1, 0, 0),
        HeartbeatResponse("x", "a", term, 1),
    ):
        cluster.hand_over(message)
    assert cluster["a"].status() == before


def test_a_follower_ignores_responses_meant_for_a_leader() -> None:
    cluster = led()
    before = cluster["b"].status()
    for message in (
        AppendAccepted("c", "b", 1, 1),
        AppendRejected("c", "b", 1, 1, 0, 0),
        HeartbeatResponse("c", "b", 1, 1),
    ):
        cluster.hand_over(message)
    cluster["b"].report_unreachable("c")
    cluster["b"].report_snapshot("c", 0)
    assert cluster["b"].status() == before


def test_an_unreachable_peer_is_probed() -> None:
    cluster = led()
    cluster["a"].report_unreachable("b")
    cluster["a"].report_unreachable("x")
    assert [(peer.peer, peer.state) for peer in cluster["a"].status().peers] == [
        ("b", "probe"),
        ("c", "replicate"),
    ]
    cluster.write("a", b"x")
    assert [(peer.peer, peer.state) for peer in cluster["a"].status().peers] == [
        ("b", "replicate"),
        ("c", "replicate"),
    ]


def test_replication_resumes_after_a_reconnect_without_new_writes() -> None:
    cluster = led()
    cluster["a"].report_unreachable("b")
    assert [peer.state for peer in cluster["a"].status().peers] == ["probe", "replicate"]
    cluster.run(QUICK.heartbeat_ticks)
    assert [peer.state for peer in cluster["a"].status().peers] == ["replicate", "replicate"]
