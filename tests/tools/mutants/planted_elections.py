"""Faults of elections: who campaigns, who gets a vote, and which leader a node follows."""

from dataclasses import replace
from typing import Any

from raft.core import elections, quorum, reception
from raft.core.messages import (
    AppendRejected,
    AppendRequest,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    PreVoteRequest,
    PreVoteResponse,
    VoteRequest,
)
from raft.core.model import HardState, NodeId
from raft.core.node import RaftNode
from raft.core.quorum import VoteResult
from raft.core.roles import Role
from raft.core.state import State
from tests.tools.mutants.core import Mutant

_stand = elections._stand
_hear_leader = reception.hear_leader
_step = RaftNode.step
_admit = reception.admit_later_term
_answer_pre_vote = elections.answer_pre_vote
_answer_vote = elections.answer_vote
_joint_vote = quorum.joint_vote
_init = State.__init__


def _wait_as_long_as_before(state: State) -> None:
    state.election_elapsed = 0


def _count_the_own_vote(state: State, reason: str, *, transfer: bool) -> None:
    _stand(state, reason, transfer=transfer)
    elections.count(state, state.node_id, granted=True)


def _go_on_as_candidate(state: State, sender: NodeId) -> None:
    if state.role in {Role.PRE_CANDIDATE, Role.CANDIDATE}:
        state.follow(sender)
    else:
        _hear_leader(state, sender)


def _never_lost(*arguments: Any) -> VoteResult:
    found = _joint_vote(*arguments)
    return VoteResult.PENDING if found is VoteResult.LOST else found


def _help_in_spite_of_a_leader(node: RaftNode, message: Message) -> None:
    _step(node, replace(message, transfer=True) if isinstance(message, VoteRequest) else message)


def _grant_in_spite_of_a_leader(state: State, message: PreVoteRequest) -> None:
    state.send(
        PreVoteResponse(
            state.node_id, message.sender, message.term, granted=message.term > state.term
        )
    )


def _never_doubt(state: State, message: PreVoteRequest) -> None:
    if state.leader is None:
        _answer_pre_vote(state, message)


def _overlook_refusals(state: State, message: Message) -> bool:
    refusal = isinstance(message, AppendRejected | HeartbeatResponse) or (
        isinstance(message, PreVoteResponse) and not message.granted
    )
    return not refusal and _admit(state, message)


def _vote_for_acquaintances(state: State, message: VoteRequest) -> None:
    if message.sender in state.configuration:
        _answer_vote(state, message)


def _take_what_is_for_others(node: RaftNode, message: Message) -> None:
    _step(node, replace(message, to=node.node_id))


def _take_what_is_old(node: RaftNode, message: Message) -> None:
    late = (
        isinstance(message, AppendRequest | Heartbeat | InstallSnapshot)
        and message.term < node.term
    )
    _step(node, replace(message, term=node.term) if late else message)


def _forget_the_term(state: State, **arguments: Any) -> None:
    _init(state, **(arguments | {"hard_state": HardState()}))


ELECTION_FAULTS: tuple[Mutant, ...] = (
    Mutant(
        "late call obeyed",
        "campaigns when an old call to do so arrives",
        ((State, "has_heard_lately", lambda *_: True),),
    ),
    Mutant(
        "one timeout",
        "draws one election timeout for all campaigns",
        ((State, "restart_election_timer", _wait_as_long_as_before),),
    ),
    Mutant(
        "own vote early",
        "counts its own vote before that is durable",
        ((elections, "_stand", _count_the_own_vote),),
    ),
    Mutant(
        "stubborn candidate",
        "does not give way to the leader of its term",
        ((reception, "hear_leader", _go_on_as_candidate),),
    ),
    Mutant(
        "patient candidate",
        "waits for its timeout when it has lost",
        ((elections, "joint_vote", _never_lost),),
    ),
    Mutant(
        "anybody campaigns",
        "campaigns without being a voter",
        ((State, "may_campaign", property(lambda _state: True)),),
    ),
    Mutant(
        "disloyal",
        "votes and pre-votes in spite of a living leader",
        (
            (RaftNode, "step", _help_in_spite_of_a_leader),
            (elections, "answer_pre_vote", _grant_in_spite_of_a_leader),
        ),
    ),
    Mutant(
        "loyal for ever",
        "grants no pre-vote while it has not given up its leader",
        ((elections, "answer_pre_vote", _never_doubt),),
    ),
    Mutant(
        "deaf to refusals",
        "learns no later term from a refusal",
        ((reception, "admit_later_term", _overlook_refusals),),
    ),
    Mutant(
        "acquaintances",
        "votes only for members of its own configuration",
        ((elections, "answer_vote", _vote_for_acquaintances),),
    ),
    Mutant(
        "takes what is old",
        "follows leaders of earlier terms",
        ((RaftNode, "step", _take_what_is_old),),
    ),
    Mutant(
        "term forgotten",
        "forgets term and vote in a restart",
        ((State, "__init__", _forget_the_term),),
    ),
    Mutant(
        "any recipient",
        "takes messages that are for another server",
        ((RaftNode, "step", _take_what_is_for_others),),
    ),
)
