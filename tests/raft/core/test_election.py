"""Tests for leader election in the Raft core."""

from collections import deque
from random import Random
from typing import Any

import pytest

from raft.core.log import RaftLog
from raft.core.membership import ConfigurationHistory
from raft.core.messages import (
    AppendAccepted,
    AppendRejected,
    AppendRequest,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    PreVoteRequest,
    PreVoteResponse,
    ProposeResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from raft.core.model import Boundary, Configuration, HardState
from raft.core.node import RaftNode
from raft.core.progress import Progress
from raft.core.reads import ReadQueue
from raft.core.roles import Role
from raft.core.state import State
from raft.errors import MalformedMessage, WrongRecipient
from raft.testing.scripts.cluster import QUICK, Cluster, append_request, configuration, entries

T = QUICK.election_ticks

STALE: tuple[Message, ...] = (
    PreVoteRequest("b", "a", 2, 9, 9),
    PreVoteResponse("b", "a", 2, granted=False),
    VoteRequest("b", "a", 2, 9, 9, transfer=True),
    VoteResponse("b", "a", 2, granted=True),
    append_request("b", "a", 2, 0, 0, entries(2), 1),
    AppendAccepted("b", "a", 2, 9),
    AppendRejected("b", "a", 2, 1, 0, 0),
    Heartbeat("b", "a", 2, 1, 1, 0),
    HeartbeatResponse("b", "a", 2, 9),
    InstallSnapshot("b", "a", 2, Boundary(9, 2, configuration("abc"))),
    TimeoutNow("b", "a", 2),
)


def in_role(role: Role) -> Cluster:
    """Return a three-node cluster in which ``a`` has the given role, in term 3 or later."""
    cluster = Cluster("abc", logs={node: ((), HardState(3)) for node in "abc"})
    if role is Role.LEADER:
        cluster.elect("a")
    elif role is not Role.FOLLOWER:
        cluster.drop = lambda message: isinstance(
            message, VoteRequest if role is Role.CANDIDATE else PreVoteRequest
        )
        cluster.run(T, "a")
    assert cluster["a"].role is role
    return cluster


def knowledge(value: Any) -> Any:
    """Return a node's state as plain values, including timers but not outgoing messages."""
    if isinstance(value, Progress):
        return {name: knowledge(getattr(value, name)) for name in Progress.__slots__}
    if isinstance(value, State | RaftLog | ConfigurationHistory | ReadQueue):
        return {name: knowledge(item) for name, item in vars(value).items() if name != "outbox"}
    if isinstance(value, dict):
        return {key: knowledge(item) for key, item in value.items()}
    return tuple(value) if isinstance(value, list | deque) else value


def test_a_new_cluster_elects_a_leader_in_one_round_and_keeps_it() -> None:
    cluster = Cluster("abc")
    cluster.run(T)
    assert cluster.leaders == ["a"]
    assert len(cluster.sent_since(0, VoteRequest)) == 2
    cluster.run(2 * T)
    assert cluster.terms == {1}
    assert {cluster[node].leader for node in "abc"} == {"a"}


@pytest.mark.parametrize("role", list(Role))
@pytest.mark.parametrize("message", STALE, ids=lambda message: type(message).__name__)
def test_a_message_of_an_earlier_term_changes_nothing(role: Role, message: Message) -> None:
    cluster = in_role(role)
    cluster.tick("a")
    cluster.pump("a")
    before = knowledge(cluster["a"].state)
    term = cluster["a"].term
    mark = len(cluster.sent)
    cluster.hand_over(message)
    assert knowledge(cluster["a"].state) == before
    cluster.pump("a")
    assert cluster.servers["a"].log.hard_state().term == term
    answers = [sent for sent in cluster.sent_since(mark) if sent.to == "b"]
    assert all(answer.term == term for answer in answers)
    expected = {
        "PreVoteRequest": 1,
        "VoteRequest": 1,
        "AppendRequest": 1,
        "Heartbeat": 1,
        "InstallSnapshot": 1,
    }
    assert len(answers) == expected.get(type(message).__name__, 0)


def test_an_acknowledgement_of_an_earlier_leadership_does_not_count() -> None:
    cluster = in_role(Role.LEADER)
    cluster.drop = lambda message: isinstance(message, AppendRequest)
    cluster.write("a", b"x")
    status = cluster["a"].status()
    for node in "bc":
        cluster.hand_over(AppendAccepted(node, "a", status.term - 1, status.last_index))
    assert cluster["a"].status().commit_index == status.commit_index < status.last_index
    cluster.hand_over(AppendAccepted("b", "a", status.term, status.last_index))
    assert cluster["a"].status().commit_index == status.last_index


def test_stale_append_makes_an_old_leader_step_down() -> None:
    cluster = Cluster("abc")
    cluster.elect("a")
    cluster.cut("a")
    cluster.elect("b", frozen="a")
    assert cluster["a"].role is Role.LEADER
    cluster.heal()
    cluster.write("a", b"lost")
    assert (cluster["a"].role, cluster["a"].term) == (Role.FOLLOWER, cluster["b"].term)


@pytest.mark.gate
def test_split_votes_do_not_livelock() -> None:
    """Five nodes with synchronized clocks must elect a leader for each of 100 seeds."""
    drawn = set()
    for seed in range(100):
        random = Random(seed)
        cluster = Cluster("abcde")
        for server in cluster.servers.values():
            server.running.state.jitter = random.randrange
            server.running.state.restart_election_timer()
        for _ in range(20 * T):
            cluster.run(1)
            drawn.update(
                server.running.state.election_deadline for server in cluster.servers.values()
            )
            if cluster.leaders:
                break
        assert cluster.leaders, f"seed {seed}"
    assert drawn == set(range(T, 2 * T))


def test_each_campaign_gets_a_new_random_election_timeout() -> None:
    cluster = Cluster("ab")
    draws = iter([3, 7, 1])
    cluster["a"].state.jitter = lambda _: next(draws)
    deadlines = []
    for _ in range(3):
        cluster["a"].state.election_elapsed = cluster["a"].state.election_deadline
        cluster["a"].tick()
        deadlines.append(cluster["a"].state.election_deadline)
    assert deadlines == [T + 3, T + 7, T + 1]


def test_a_returning_old_leader_does_not_replace_its_successor() -> None:
    cluster = Cluster("abc")
    cluster.elect("a")
    cluster.cut("a")
    cluster.elect("b")
    term = cluster["b"].term
    cluster.heal()
    cluster.run(3 * T)
    assert (cluster.leaders, cluster.terms) == (["b"], {term})
    cluster.crash("a")
    cluster.crash("c")
    cluster.run(5 * T)
    assert cluster.leaders == []
    cluster.restart("c")
    cluster.run(5 * T)
    assert len(cluster.leaders) == 1


@pytest.mark.parametrize("role", [Role.PRE_CANDIDATE, Role.CANDIDATE])
@pytest.mark.parametrize("kind", ["append", "heartbeat", "snapshot"])
def test_a_candidate_follows_the_leader_of_its_own_term(role: Role, kind: str) -> None:
    cluster = in_role(role)
    term, vote = cluster["a"].term, cluster["a"].status().vote
    message: Message = Heartbeat("b", "a", term, 0, 1, 0)
    if kind == "append":
        message = append_request("b", "a", term, 0, 0, entries(term), 0)
    elif kind == "snapshot":
        message = InstallSnapshot("b", "a", term, Boundary(5, term, configuration("abc")))
        cluster.snapshots[5, term] = []
    cluster.hand_over(message)
    cluster.pump("a")
    assert (cluster["a"].role, cluster["a"].leader, cluster["a"].term) == (Role.FOLLOWER, "b", term)
    assert cluster["a"].status().vote == vote
    mark = len(cluster.sent)
    cluster.hand_over(VoteRequest("c", "a", term, 9, term))
    cluster.pump("a")
    assert cluster.sent_since(mark) == [VoteResponse("a", "c", term, granted=False)]


@pytest.mark.parametrize("role", [Role.PRE_CANDIDATE, Role.CANDIDATE, Role.LEADER])
@pytest.mark.parametrize(
    "answer",
    [
        VoteResponse("b", "a", 9, granted=False),
        PreVoteResponse("b", "a", 9, granted=False),
        AppendRejected("b", "a", 9, 1, 0, 0),
        HeartbeatResponse("b", "a", 9, 0),
    ],
    ids=lambda message: type(message).__name__,
)
def test_a_later_term_turns_candidates_and_leaders_into_followers(
    role: Role, answer: Message
) -> None:
    cluster = in_role(role)
    cluster.hand_over(answer)
    assert (cluster["a"].role, cluster["a"].term, cluster["a"].leader) == (Role.FOLLOWER, 9, None)
    assert cluster["a"].status().vote is None


@pytest.mark.parametrize("role", [Role.PRE_CANDIDATE, Role.CANDIDATE])
def test_a_candidate_refused_by_a_majority_becomes_a_follower_at_once(role: Role) -> None:
    cluster = in_role(role)
    term = cluster["a"].term
    answer = VoteResponse if role is Role.CANDIDATE else PreVoteResponse
    cluster.hand_over(answer("b", "a", term, granted=False))
    cluster.hand_over(answer("b", "a", term, granted=False))
    assert cluster["a"].role is role  # duplicate rejections count once
    cluster.hand_over(answer("c", "a", term, granted=False))
    assert (cluster["a"].role, cluster["a"].term) == (Role.FOLLOWER, term)
    for voter in "bc":
        cluster.hand_over(VoteResponse(voter, "a", term, granted=True))
        cluster.hand_over(PreVoteResponse(voter, "a", term + 1, granted=True))
    assert (cluster["a"].role, cluster["a"].term) == (Role.FOLLOWER, term)


@pytest.mark.parametrize(
    "membership",
    [Configuration(), configuration("bc"), configuration("bc", "a")],
    ids=["no configuration", "removed", "learner"],
)
def test_a_node_that_is_not_a_voter_never_campaigns(membership: Configuration) -> None:
    cluster = Cluster("a", voters=(), logs={})
    cluster.servers["a"].log.reset(Boundary(3, 2, membership), HardState(2))
    cluster.snapshots[3, 2] = []
    cluster.restart("a")
    cluster.run(100 * T)
    assert (cluster["a"].role, cluster["a"].term, cluster.sent) == (Role.FOLLOWER, 2, [])
    cluster.hand_over(TimeoutNow("b", "a", 2))
    cluster.settle()
    assert (cluster["a"].role, cluster["a"].term, cluster.sent) == (Role.FOLLOWER, 2, [])


def test_a_lone_voter_elects_itself() -> None:
    cluster = Cluster("a")
    cluster.run(T)
    assert (cluster.leaders, cluster.terms, cluster.sent) == (["a"], {1}, [])


def test_a_leader_refuses_votes_even_after_a_slow_election() -> None:
    cluster = Cluster("abc")
    cluster.servers["a"].jitter = T - 1
    cluster.restart("a")
    cluster.drop = lambda message: isinstance(message, VoteResponse)
    cluster.tick("a", 2 * T - 1)
    cluster.settle()
    cluster.tick("a", T)  # the votes arrive just before the timeout
    term = cluster["a"].term
    cluster.hand_over(VoteResponse("b", "a", term, granted=True))
    assert cluster["a"].role is Role.LEADER
    cluster.drop = lambda _message: False
    mark = len(cluster.sent)
    cluster.hand_over(PreVoteRequest("c", "a", term + 1, 9, term))
    cluster.hand_over(VoteRequest("c", "a", term + 1, 9, term))
    cluster.pump("a")
    assert cluster["a"].role is Role.LEADER
    assert [sent for sent in cluster.sent_since(mark) if isinstance(sent, PreVoteResponse)] == [
        PreVoteResponse("a", "c", term, granted=False)
    ]


def test_a_message_for_another_node_is_refused() -> None:
    node: RaftNode = Cluster("abc")["a"]
    before = node.status()
    with pytest.raises(WrongRecipient, match="the message is for b; this node is a"):
        node.step(Heartbeat("c", "b", 9, 0, 0, 0))
    with pytest.raises(MalformedMessage, match="not to the core"):
        node.step(ProposeResponse("c", "a", 9, 1, ()))
    assert node.status() == before
