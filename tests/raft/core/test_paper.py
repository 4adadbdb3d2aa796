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
    """A cluster that the first server leads; its no-op is committed everywhere."""
    cluster = Cluster(ids)
    cluster.elect(ids[0])
    cluster.run(2 * H)
    return cluster


def granted(cluster: Cluster, voter: str, request: VoteRequest) -> bool:
    """What a voter answers to a request."""
    mark = len(cluster.sent)
    cluster.hand_over(request)
    cluster.pump(voter)
    (answer,) = cluster.sent_since(mark, VoteResponse)
    return isinstance(answer, VoteResponse) and answer.granted


def test_servers_start_as_followers() -> None:
    """Section 5.1: When servers start up they begin as followers."""
    assert {Cluster("abc")[node].role for node in "abc"} == {Role.FOLLOWER}


def test_a_follower_issues_no_requests() -> None:
    """Section 5.1: Followers are passive: without a timeout they say nothing."""
    cluster = Cluster("abc")
    cluster.run(T - 1)
    assert cluster.sent == []


def test_roles_change_as_in_figure_4() -> None:
    """Section 5.1: Only a candidate becomes leader, and a leader becomes nothing but a follower."""
    assert [role for role in Role if Role.LEADER in TRANSITIONS[role]] == [Role.CANDIDATE]
    assert TRANSITIONS[Role.LEADER] == {Role.FOLLOWER}
    state = Cluster("abc")["a"].state
    with pytest.raises(InvariantViolation, match="a follower can't become a leader"):
        state.enter(Role.LEADER, "a shortcut")
    state.adopt_term(3)
    with pytest.raises(InvariantViolation, match="can't go back from 3 to 2"):
        state.adopt_term(2)


def test_heartbeats_prevent_elections() -> None:
    """Section 5.2: A leader sends heartbeats to all followers while nothing else happens; nobody
    campaigns.
    """
    cluster = led()
    mark = len(cluster.sent)
    cluster.run(10 * T)
    beats = [sent.to for sent in cluster.sent_since(mark, Heartbeat)]
    assert beats.count("b") == beats.count("c") == 10 * T // H
    assert cluster.sent_since(mark, PreVoteRequest, VoteRequest) == []


def test_a_silent_leader_is_replaced() -> None:
    """Section 5.2: A follower that hears nothing for an election timeout begins an election: next
    term, a vote for itself, requests to the others.
    """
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
    """Section 5.2: A candidate wins with the votes of a majority, its own among them, and not with
    fewer.
    """
    cluster = Cluster(ids)
    cluster.drop = lambda message: isinstance(message, VoteRequest)
    cluster.run(T, "a")
    for number, voter in enumerate(ids[1 : needed + 1]):
        assert cluster["a"].role is Role.CANDIDATE, number
        cluster.hand_over(VoteResponse(voter, "a", 1, granted=True))
    assert cluster["a"].role is Role.LEADER


def test_a_server_votes_only_for_the_first_candidate_of_a_term() -> None:
    """Section 5.2: A server votes for at most one candidate a term, the first; it says yes to that
    one again.
    """
    cluster = Cluster("abc")
    assert granted(cluster, "c", VoteRequest("a", "c", 1, 0, 0))
    assert not granted(cluster, "c", VoteRequest("b", "c", 1, 0, 0))
    assert granted(cluster, "c", VoteRequest("a", "c", 1, 0, 0))
    assert granted(cluster, "c", VoteRequest("b", "c", 2, 0, 0))


def test_a_command_becomes_an_entry_and_is_replicated() -> None:
    """Section 5.3: The leader appends a command with its term and sends it to the others in
    parallel.
    """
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
    """Section 5.3: An entry is committed once its leader has it on a majority, and all before it;
    the followers learn of it later.
    """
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
    """Section 5.3: A follower that lost messages, or runs slowly, gets every entry in the end."""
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
    """Section 5.3: A follower refuses entries whose predecessor it does not hold in the same term,
    and takes those whose it does.
    """
    cluster = Cluster("abc", logs={"b": (entries(1, 2), HardState(2))})
    for index, term, accepted in ((3, 2, False), (2, 1, False), (2, 2, True), (0, 0, True)):
        mark = len(cluster.sent)
        cluster.hand_over(AppendRequest("a", "b", 3, index, term, (), 0))
        cluster.pump("b")
        assert len(cluster.sent_since(mark, AppendAccepted)) == accepted, (index, term)


def test_a_leader_never_overwrites_its_own_log() -> None:
    """Section 5.3: Leader append-only: whatever it is told, a leader removes nothing."""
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
    """Section 7: What a leader sends to one that is far behind names the last index and term it
    stands for, and the configuration.
    """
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
    """Section 8: A server that does not lead names the leader, or passes the command on."""
    cluster = led()
    cluster.write("b", b"x")
    assert cluster.commands("a") == [b"x"]
    with pytest.raises(NotLeader) as caught:
        cluster["b"].transfer("c")
    assert caught.value.leader == "a"


def test_the_first_log_entry_is_the_configuration() -> None:
    """The log of a cluster begins with its first configuration, so that a server that is sent the
    log knows it at every index.
    """
    cluster = led()
    assert cluster.servers["b"].applied == [
        Entry(1, 1, EntryKind.CONFIGURATION, encode_configuration(configuration("abc")))
    ]
    cluster.add_server("d")
    cluster.add_learner("a", "d")
    cluster.run(2 * H)
    assert cluster["d"].boundary_at(1).configuration == configuration("abc")
