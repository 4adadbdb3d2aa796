"""Validation and dispatch of incoming messages.

Messages are rejected if they're misaddressed, have a stale term, or have an implausibly high term
or index. Exceptions leave the node's state unchanged, except for
:class:`~raft.errors.InvariantViolation`, after which the node must stop.
"""

from raft.core import candidate, elections, follower, leader, startup
from raft.core.log import INDEX_JUMP_MAX
from raft.core.messages import (
    AppendAccepted,
    AppendRejected,
    AppendRequest,
    CancelRequest,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    PositionNotice,
    PositionRequest,
    PositionResponse,
    PreVoteRequest,
    PreVoteResponse,
    ProposeRequest,
    ProposeResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from raft.core.model import NodeId
from raft.core.roles import Role
from raft.core.state import State
from raft.errors import (
    ImplausibleJump,
    InvariantViolation,
    MalformedMessage,
    NotLeader,
    WrongRecipient,
)

TERM_JUMP_MAX = 2**32
"""How far a message's term can plausibly be ahead of this node's. A new node (term 0) accepts any
term from a leader.
"""


_FROM_LEADER = (AppendRequest, Heartbeat, InstallSnapshot, PositionNotice)
_ANY_TERM = (ProposeRequest, ReadIndexRequest, ReadIndexResponse)
_NO_TERM = (PositionRequest, PositionResponse)
"""Messages that are exempt from term checks."""


def handle_message(state: State, message: Message) -> None:
    """Validate and dispatch a message. See :meth:`raft.core.node.RaftNode.step` for errors."""
    if message.to != state.node_id:
        raise WrongRecipient(f"the message is for {message.to}; this node is {state.node_id}")
    if isinstance(message, ProposeResponse):
        raise MalformedMessage("a ProposeResponse must go to the driver, not to the core")
    if isinstance(message, AppendRequest):
        follower.check_append(message)
    if isinstance(message, _NO_TERM) or _check_term(state, message):
        dispatch(state, message)


def _check_term(state: State, message: Message) -> bool:
    """Adopt a higher term or reject a stale one (paper, section 5.1).

    :returns: whether to dispatch the message.
    :raises ImplausibleJump: if the term is too far ahead.
    """
    _check_plausible(state, message)
    if isinstance(message, _ANY_TERM):
        if message.term > state.term:
            elections.become_follower(state, message.term, None, "saw a higher term")
        return True
    if message.term > state.term:
        return handle_higher_term(state, message)
    if message.term < state.term:
        reject_stale_term(state, message)
        return False
    return True


def _check_plausible(state: State, message: Message) -> None:
    """Raise :class:`ImplausibleJump` if a message's term or index is too far ahead.

    Otherwise, one forged or corrupt message could push the term to its maximum and prevent all
    future elections.
    """
    is_first_leader_contact = state.term == 0 and isinstance(message, _FROM_LEADER)
    if message.term - state.term > TERM_JUMP_MAX and not is_first_leader_contact:
        kind = type(message).__name__
        raise ImplausibleJump(
            f"the term {message.term} of a {kind} from {message.sender} is too far ahead of this"
            f" node's term {state.term}"
        )
    if (
        isinstance(message, InstallSnapshot)
        and message.boundary.index - state.log.last_index > INDEX_JUMP_MAX
    ):
        raise ImplausibleJump(
            f"the snapshot of index {message.boundary.index} from {message.sender} is too far ahead"
            f" of index {state.log.last_index}, the end of this node's log"
        )


def handle_higher_term(state: State, message: Message) -> bool:
    """Adopt a message's higher term if appropriate, and return whether to dispatch the message.

    Pre-vote requests and granted pre-votes never change the term. A node that recently heard from a
    leader also ignores vote requests, except during a leadership transfer (dissertation, section
    4.2.3).
    """
    if isinstance(message, PreVoteRequest) or (
        isinstance(message, PreVoteResponse) and message.granted
    ):
        return True
    if isinstance(message, VoteRequest) and state.votes_suppressed and not message.transfer:
        startup.on_vote_request(state, message.sender)
        return False
    leader_id = message.sender if isinstance(message, _FROM_LEADER) else None
    elections.become_follower(state, message.term, leader_id, "saw a higher term")
    return True


def reject_stale_term(state: State, message: Message) -> None:
    """Reject a stale request, responding with the current term (paper, section 5.1)."""
    match message:
        case AppendRequest(previous_index=index):
            last_index, last_term = state.log.last_index, state.log.last_term
            state.send(
                AppendRejected(
                    state.node_id, message.sender, state.term, index, last_index, last_term
                )
            )
        case InstallSnapshot() | Heartbeat():
            state.send(HeartbeatResponse(state.node_id, message.sender, state.term, 0))
        case PreVoteRequest():
            state.send(PreVoteResponse(state.node_id, message.sender, state.term, granted=False))
        case VoteRequest():
            state.send(VoteResponse(state.node_id, message.sender, state.term, granted=False))
        case _:
            pass


def dispatch(state: State, message: Message) -> None:
    """Route a message that has passed the term checks to its handler."""
    if isinstance(message, _FROM_LEADER):
        on_leader_contact(state, message.sender)
    match message:
        case AppendRequest():
            follower.on_append(state, message)
        case Heartbeat():
            follower.on_heartbeat(state, message)
        case InstallSnapshot():
            follower.on_snapshot(state, message)
        case PreVoteRequest():
            elections.on_pre_vote_request(state, message)
        case VoteRequest():
            elections.on_vote_request(state, message)
        case PreVoteResponse():
            candidate.on_pre_vote(state, message)
        case VoteResponse():
            candidate.on_vote(state, message)
        case TimeoutNow() if state.role is not Role.LEADER:
            follower.on_timeout_now(state, message)
        case ReadIndexResponse():
            follower.on_read_index(state, message)
        case PositionNotice() | PositionRequest() | PositionResponse():
            startup.handle_message(state, message)
        case _:
            _dispatch_to_leader(state, message)


def _dispatch_to_leader(state: State, message: Message) -> None:
    is_leader = state.role is Role.LEADER
    match message:
        case AppendAccepted() if is_leader:
            leader.on_accepted(state, message)
        case AppendRejected() if is_leader:
            leader.on_rejected(state, message)
        case HeartbeatResponse() if is_leader:
            leader.on_heartbeat_response(state, message)
        case ProposeRequest() if is_leader:
            leader.on_propose(state, message)
        case CancelRequest() if is_leader:
            leader.on_cancel(state, message)
        case ReadIndexRequest() if is_leader:
            leader.on_read_index(state, message)
        case ProposeRequest():
            leader.reject_batch(state, message, str(NotLeader(state.leader)), retry=True)
        case ReadIndexRequest():
            state.send(
                ReadIndexResponse(state.node_id, message.sender, state.term, message.context, 0)
            )
        case _:
            pass


def on_leader_contact(state: State, sender: NodeId) -> None:
    """Accept ``sender`` as the leader of the current term, and restart the election timer.

    If this node is a candidate, it becomes a follower.
    """
    if state.role is Role.LEADER:
        raise InvariantViolation(f"{sender} and this node are both leaders in term {state.term}")
    if state.role is not Role.FOLLOWER:
        elections.become_follower(state, state.term, sender, f"{sender} is the leader")
    state.follow(sender)
    state.election_elapsed = 0
    state.suppress_votes()
    startup.on_leader_contact(state)
