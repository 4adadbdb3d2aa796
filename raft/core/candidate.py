"""Election timeouts and vote responses for candidates and pre-candidates."""

from raft.core import elections
from raft.core.messages import PreVoteResponse, VoteResponse
from raft.core.model import Position
from raft.core.roles import Role
from raft.core.state import State


def tick(state: State) -> None:
    """Advance the election timer, and start a new election if it expires."""
    state.election_elapsed += 1
    if state.election_elapsed >= state.election_deadline:
        elections.campaign(state, reason="election timed out")
    elif state.is_electing_early:
        elections.request_pre_votes(state)


def on_pre_vote(state: State, message: PreVoteResponse) -> None:
    """Tally a pre-vote response, unless it's stale."""
    if state.is_electing_early and not message.granted:
        return  # the voter may be waiting for the lease to expire, so the next tick asks again
    # A granted pre-vote echoes the proposed term (ours plus 1). A rejection has the voter's term.
    if state.pre_votes and message.term == state.term + (1 if message.granted else 0):
        elections.count_pre_vote(state, message.sender, granted=message.granted)


def on_vote(state: State, message: VoteResponse) -> None:
    """Tally a vote response."""
    if state.role is Role.CANDIDATE:
        if message.granted:
            state.positions.record(Position(message.sender, message.term, 0))  # the vote is durable
        elections.count_vote(state, message.sender, granted=message.granted)
