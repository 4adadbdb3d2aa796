"""Claims of the Raft paper (extended version) that the other tests of the core don't cover."""

from random import Random

import pytest

from raft.core.membership import encode_configuration
from raft.core.messages import (
    AppendAccepted,
    AppendRejected,
    AppendRequest,
    Heartbeat,
    InstallSnapshot,
    PreVoteRequest,
    VoteRequest,
    VoteResponse,
)
from raft.core.model import Boundary, Entry, EntryKind, HardState
from raft.core.roles import TRANSITIONS, Role
from raft.errors import InvariantViolation, NotLeader
from raft.testing.scripts.cluster import QUICK, Cluster, configuration, entries

T = QUICK.election_ticks
H = QUICK.heartbeat_ticks


def led(ids: str = "abc") -> Cluster:
    """Return a cluster led by the first node, with its no-op entry committed on every node."""
    cluster = Cluster(ids)
    cluster.elect(ids[0])
    cluster.run(2 * H)
    return cluster


def granted(cluster: Cluster, voter: str, request: VoteRequest) -> bool:
    """Return whether a voter grants a vote request."""
    mark = len(cluster.sent)
    cluster.hand_over(request)
    cluster.pump(voter)
    (answer,) = cluster.sent_since(mark, VoteResponse)
    return isinstance(answer, VoteResponse) and answer.granted


def test_servers_start_as_followers() -> None:
    """Raft paper, section 5.1."""
    assert {Cluster("abc")[node].role for node in "abc"} == {Role.FOLLOWER}


def test_a_follower_issues_no_requests() -> None:
    """Raft paper, section 5.1."""
    cluster = Cluster("abc")
    cluster.run(T - 1)
    assert cluster.sent == []


def test_roles_change_as_in_figure_4() -> None:
    """Raft paper, section 5.1."""
    assert [role for role in Role if Role.LEADER in TRANSITIONS[role]] == [Role.CANDIDATE]
    assert TRANSITIONS[Role.LEADER] == {Role.FOLLOWER}
    state = Cluster("abc")["a"].state
    with pytest.raises(InvariantViolation, match="a follower can't become a leader"):
        state.enter(Role.LEADER, "a shortcut")
    state.adopt_term(3)
    with pytest.raises(InvariantViolation, match="can't go back from 3 to 2"):
        state.adopt_term(2)


def test_heartbeats_prevent_elections() -> None:
    """Raft paper, section 5.2."""
    cluster = led()
    mark = len(cluster.sent)
    cluster.run(10 * T)
    beats = [sent.to for sent in cluster.sent_since(mark, Heartbeat)]
    assert beats.count("b") == beats.count("c") == 10 * T // H
    assert cluster.sent_since(mark, PreVoteRequest, VoteRequest) == []


def test_a_silent_leader_is_replaced() -> None:
    """Raft paper, section 5.2."""
    cluster = led()
    cluster.crash("a")
    cluster.tick("b", 2 * T)
    cluster.tick("c", T)
    mark = len(cluster.sent)
    cluster.settle()
    requests = cluster.sent_since(mark, VoteRequest)
    assert {(sent.sender, sent.to, sent.term) for sent in requests} == {
        ("b", "a", 2),
        ("b", "c", 2),
    }
    assert cluster.servers["b"].log.hard_state().vote == "b"


@pytest.mark.parametrize(("ids", "needed"), [("a", 0), ("abc", 1), ("abcd", 2), ("abcde", 2)])
def test_a_candidate_wins_only_with_a_majority(ids: str, needed: int) -> None:
    """Raft paper, section 5.2."""
    cluster = Cluster(ids)
    cluster.drop = lambda message: isinstance(message, VoteRequest)
    cluster.run(T, "a")
    for number, voter in enumerate(ids[1 : needed + 1]):
        assert cluster["a"].role is Role.CANDIDATE, number
        cluster.hand_over(VoteResponse(voter, "a", 1, granted=True))
    assert cluster["a"].role is Role.LEADER


def test_a_server_votes_only_for_the_first_candidate_of_a_term() -> None:
    """Raft paper, section 5.2."""
    cluster = Cluster("abc")
    assert granted(cluster, "c", VoteRequest("a", "c", 1, 0, 0))
    assert not granted(cluster, "c", VoteRequest("b", "c", 1, 0, 0))
    assert granted(cluster, "c", VoteRequest("a", "c", 1, 0, 0))
    assert granted(cluster, "c", VoteRequest("b", "c", 2, 0, 0))


def test_a_command_becomes_an_entry_and_is_replicated() -> None:
    """Raft paper, section 5.3."""
    cluster = led()
    mark = len(cluster.sent)
    cluster.propose("a", b"x")
    cluster.pump("a")
    appended = Entry(2, 1, EntryKind.COMMAND, b"x")
    assert {
        (sent.to, sent.entries)
        for sent in cluster.sent_since(mark, AppendRequest)
        if isinstance(sent, AppendRequest)
    } == {("b", (appended,)), ("c", (appended,))}


def test_an_entry_is_committed_when_a_majority_has_it() -> None:
    """Raft paper, section 5.3."""
    cluster = led("abcde")
    for node in "cde":
        cluster.cut(node)
    cluster.write("a", b"x", b"y")
    assert cluster["a"].status().commit_index == 1
    cluster.hand_over(AppendAccepted("c", "a", 1, 3))
    assert cluster["a"].status().commit_index == 1  # c is cut off: nothing arrives
    cluster.heal()
    cluster.hand_over(AppendAccepted("c", "a", 1, 2))
    assert cluster["a"].status().commit_index == 2
    assert cluster["b"].status().commit_index == 1


def test_a_leader_retries_until_a_follower_has_every_entry() -> None:
    """Raft paper, section 5.3."""
    cluster = led()
    random = Random(3)
    cluster.drop = lambda message: (
        message.to == "c" and isinstance(message, AppendRequest) and random.random() < 0.8
    )
    for number in range(20):
        cluster.write("a", b"%d" % number)
        cluster.run(1)
    cluster.run(20 * T)
    assert cluster.commands("c") == cluster.commands("a")


def test_a_follower_refuses_entries_whose_predecessor_does_not_match() -> None:
    """Raft paper, section 5.3."""
    cluster = Cluster("abc", logs={"b": (entries(1, 2), HardState(2))})
    for index, term, accepted in ((3, 2, False), (2, 1, False), (2, 2, True), (0, 0, True)):
        mark = len(cluster.sent)
        cluster.hand_over(AppendRequest("a", "b", 3, index, term, (), 0, ()))
        cluster.pump("b")
        assert len(cluster.sent_since(mark, AppendAccepted)) == accepted, (index, term)


def test_a_leader_never_overwrites_its_own_log() -> None:
    """Raft paper, section 5.3 (Leader Append-Only)."""
    cluster = led()
    cluster.write("a", b"x")
    before = cluster.log_terms("a")
    for message in (
        AppendRejected("b", "a", 1, 2, 0, 0),
        AppendAccepted("b", "a", 1, 0),
        AppendRejected("c", "a", 1, 1, 0, 0),
    ):
        cluster.hand_over(message)
        cluster.settle()
    assert cluster.log_terms("a")[: len(before)] == before


def test_a_snapshot_carries_index_term_and_configuration() -> None:
    """Raft paper, section 7."""
    cluster = led()
    cluster.cut("c")
    for number in range(5):
        cluster.write("a", b"%d" % number)
    cluster.compact("a", 5)
    cluster.heal()
    cluster.run(2 * H)
    (sent,) = cluster.sent_since(0, InstallSnapshot)
    assert isinstance(sent, InstallSnapshot)
    assert sent.boundary == Boundary(5, 1, configuration("abc"))


def test_clients_are_sent_to_the_leader() -> None:
    """Raft paper, section 8."""
    cluster = led()
    cluster.write("b", b"x")
    assert cluster.commands("a") == [b"x"]
    with pytest.raises(NotLeader) as caught:
        cluster["b"].transfer("c")
    assert caught.value.leader == "a"


def test_the_first_log_entry_is_the_configuration() -> None:
    """This lets a server that replicates the log determine the configuration at every index."""
    cluster = led()
    assert cluster.servers["b"].applied == [
        Entry(1, 1, EntryKind.CONFIGURATION, encode_configuration(configuration("abc")))
    ]
    cluster.add_server("d")
    cluster.add_learner("a", "d")
    cluster.run(2 * H)
    assert cluster["d"].boundary_at(1).configuration == configuration("abc")
