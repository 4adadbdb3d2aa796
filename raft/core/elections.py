"""Leader election (paper, section 5.2) with pre-vote (dissertation, section 9.6)."""

from raft.core.membership import encode_configuration
from raft.core.messages import PreVoteRequest, PreVoteResponse, VoteRequest, VoteResponse
from raft.core.model import Entry, EntryKind, NodeId, Position
from raft.core.quorum import VoteResult, joint_vote
from raft.core.reads import ReadQueue
from raft.core.roles import Role
from raft.core.state import State


def become_follower(state: State, term: int, leader: NodeId | None, reason: str) -> None:
    """Become a follower in ``term``. ``leader`` is None when that term's leader is unknown."""
    was_leader = state.role is Role.LEADER
    if was_leader:
        state.record_positions()
    state.adopt_term(term)
    state.enter(Role.FOLLOWER, reason)
    state.follow(leader)
    if was_leader:
        state.restart_election_timer()


def campaign(state: State, *, reason: str, transfer: bool = False) -> None:
    """Start an election, skipping the pre-vote phase if this is a leadership transfer.

    A node that isn't eligible to campaign only clears its leader and resets its election timer.
    """
    abstains = state.tick_count < state.abstains_until
    if not state.may_campaign or state.is_starting or abstains:
        state.follow(None)
        state.restart_election_timer()
    elif transfer:
        _become_candidate(state, reason, transfer=True)
    else:
        _become_pre_candidate(state, reason)


def campaign_early(state: State) -> None:
    """Give up on a leader that seems dead, without waiting for the election timeout.

    The caller must have waited for ``state.promised_until``. This is then safe even if the leader
    is alive, because its lease no longer depends on this node.
    """
    state.votes_suppressed_until = state.tick_count
    campaign(state, reason="leader disconnected")
    if state.role is Role.PRE_CANDIDATE:
        # The other voters may have received a later heartbeat, and need a little longer.
        state.early_election_until = state.tick_count + 2 * state.config.heartbeat_ticks


def request_pre_votes(state: State) -> None:
    """Send a pre-vote request to each voter that hasn't been counted yet."""
    log = state.log
    for peer in _other_voters(state):
        if peer not in state.votes:
            state.send(
                PreVoteRequest(state.node_id, peer, state.term + 1, log.last_index, log.last_term)
            )


def count(state: State, voter: NodeId, *, granted: bool) -> None:
    """Tally a vote or pre-vote, ignoring duplicates, and change role once the result is decided."""
    state.votes.setdefault(voter, granted)
    match joint_vote(state.configuration.voter_ids, state.configuration.outgoing_ids, state.votes):
        case VoteResult.LOST:
            become_follower(state, state.term, None, "lost the election")
        case VoteResult.WON if state.role is Role.PRE_CANDIDATE:
            _become_candidate(state, "won the pre-vote", transfer=False)
        case VoteResult.WON:
            _become_leader(state)
        case _:
            pass


def on_pre_vote_request(state: State, message: PreVoteRequest) -> None:
    """Grant or reject a pre-vote without changing this node's term or vote."""
    granted = (
        message.term > state.term
        and not state.pre_votes_suppressed
        and state.log.is_up_to_date(message.last_index, message.last_term)
    )
    term = message.term if granted else state.term
    state.send(PreVoteResponse(state.node_id, message.sender, term, granted))
    if granted and state.is_electing_early:
        # Early elections have no random delay to prevent a split vote, so the lower rank withdraws.
        own_rank = state.log.last_term, state.log.last_index, state.node_id
        if (message.last_term, message.last_index, message.sender) > own_rank:
            become_follower(state, state.term, None, "yielded to another candidate")


def on_vote_request(state: State, message: VoteRequest) -> None:
    """Grant or reject a vote (paper, sections 5.2 and 5.4.1).

    A node votes for at most one candidate per term, and only if the candidate's log is at least as
    up to date as its own. The caller must already have adopted ``message.term``.
    """
    # Candidates persist their term before requesting votes, so the term is known to be durable.
    state.positions.record(Position(message.sender, message.term, 0))
    can_vote = state.vote == message.sender or (
        state.vote is None
        and state.leader is None
        and (message.transfer or not state.votes_suppressed)
    )
    granted = (
        can_vote
        and not state.is_starting
        and state.log.is_up_to_date(message.last_index, message.last_term)
    )
    if granted:
        state.vote_for(message.sender)
    state.send_after_persist(VoteResponse(state.node_id, message.sender, state.term, granted))


def own_vote_durable(state: State, number: int) -> None:
    """Count a candidate's vote for itself once it has been persisted.

    :param number: the sequence number of the last persisted :class:`~raft.core.ready.Ready`.
    """
    if (
        state.role is Role.CANDIDATE
        and state.own_vote_number is not None
        and state.own_vote_number <= number
    ):
        count(state, state.node_id, granted=True)


def _become_pre_candidate(state: State, reason: str) -> None:
    state.enter(Role.PRE_CANDIDATE, reason)
    state.follow(None)
    state.restart_election_timer()
    request_pre_votes(state)
    count(state, state.node_id, granted=True)


def _become_candidate(state: State, reason: str, *, transfer: bool) -> None:
    state.adopt_term(state.term + 1)
    state.enter(Role.CANDIDATE, reason)
    state.follow(None)
    state.vote_for(state.node_id)
    for peer in _other_voters(state):
        state.send_after_persist(
            VoteRequest(
                state.node_id, peer, state.term, state.log.last_index, state.log.last_term, transfer
            )
        )


def _become_leader(state: State) -> None:
    state.enter(Role.LEADER, "elected")
    state.follow(state.node_id)
    state.election_elapsed = 0  # the election is over
    state.reads = ReadQueue()
    # Announce the new leader with a heartbeat on the next tick.
    state.heartbeat_elapsed = state.config.heartbeat_ticks
    state.track_members()
    state.term_start = state.log.last_index + 1
    state.append((_first_entry(state),))


def _first_entry(state: State) -> Entry:
    """Build the entry that starts a new leader's term.

    A leader can only commit earlier entries by committing one from its own term (paper, section
    5.4.2). This is normally a no-op. A new cluster logs its bootstrap configuration instead, so
    that servers that replay the log later learn the initial membership.
    """
    if state.configurations.current_index == 0:
        return Entry(
            state.term_start,
            state.term,
            EntryKind.CONFIGURATION,
            encode_configuration(state.configuration),
        )
    return Entry(state.term_start, state.term, EntryKind.NOOP, b"")


def _other_voters(state: State) -> tuple[NodeId, ...]:
    return tuple(
        member.id
        for member in state.configuration.members
        if state.configuration.is_voter(member.id) and member.id != state.node_id
    )
