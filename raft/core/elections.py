"""Leader election (paper, section 5.2) with pre-vote (dissertation, section 9.6).

An election takes two disk writes in a row, which can outlast any timeout. Two rules let it finish
however slow the disks are:

* A node that's saving a term or vote neither requests pre-votes nor responds to them, so an
  election that's waiting for a quorum's disks can't be superseded.
* A candidate that times out keeps counting votes until it wins a pre-vote for the next term.
"""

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
    abstains = state.tick_count < state.abstains_until or (state.is_saving and not transfer)
    if not state.may_campaign or state.is_starting or abstains:
        state.follow(None)
        state.restart_election_timer()
    elif transfer:
        _become_candidate(state, reason, transfer=True)
    else:
        _start_pre_vote(state, reason)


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
        if peer not in state.pre_votes:
            state.send(
                PreVoteRequest(state.node_id, peer, state.term + 1, log.last_index, log.last_term)
            )


def count_pre_vote(state: State, voter: NodeId, *, granted: bool) -> None:
    """Tally a pre-vote, and become a candidate in the next term once a quorum has granted one."""
    if _tally(state, state.pre_votes, voter, granted=granted):
        _become_candidate(state, "won the pre-vote", transfer=False)


def count_vote(state: State, voter: NodeId, *, granted: bool) -> None:
    """Tally a vote, and become the leader once a quorum has granted one."""
    if _tally(state, state.votes, voter, granted=granted):
        _become_leader(state)


def on_pre_vote_request(state: State, message: PreVoteRequest) -> None:
    """Grant or reject a pre-vote without changing this node's term or vote."""
    if state.is_saving:
        return  # a rejection could make a candidate withdraw just before it gets this node's vote
    granted = (
        message.term > state.term
        and not state.pre_votes_suppressed
        and state.log.is_up_to_date(message.last_index, message.last_term)
    )
    term = message.term if granted else state.term
    state.send(PreVoteResponse(state.node_id, message.sender, term, granted))
    own_rank = state.log.last_term, state.log.last_index, state.node_id
    if granted and (message.last_term, message.last_index, message.sender) > own_rank:
        # Overlapping pre-votes could both succeed and split the vote, so the lower rank gives up.
        state.pre_votes = {}
        if state.is_electing_early:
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


def _tally(state: State, votes: dict[NodeId, bool], voter: NodeId, *, granted: bool) -> bool:
    """Record a voter's first response, and return whether this node has won. A loser withdraws."""
    votes.setdefault(voter, granted)
    result = joint_vote(state.configuration.voter_ids, state.configuration.outgoing_ids, votes)
    if result is VoteResult.LOST:
        become_follower(state, state.term, None, "lost the election")
    return result is VoteResult.WON


def _start_pre_vote(state: State, reason: str) -> None:
    if state.role is not Role.CANDIDATE:
        state.enter(Role.PRE_CANDIDATE, reason)
    state.pre_votes = {}
    state.follow(None)
    state.restart_election_timer()
    request_pre_votes(state)
    count_pre_vote(state, state.node_id, granted=True)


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
