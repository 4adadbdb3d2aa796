"""Bugs in the leader lease, injected by :mod:`tests.tools.mutants.core`."""

from typing import Any

from raft.config import RaftConfig
from raft.core.node import RaftNode
from raft.core.roles import Role
from raft.core.state import State
from raft.runtime.lease import Lease
from raft.testing.sim.node import MS, SimulatedNode

_init = State.__init__
_resume = SimulatedNode.resume


def count_from_the_answers(lease: Lease, term: int, round_: int) -> bool:
    """Start the lease when responses are processed instead of when heartbeats are sent."""
    if term != lease._term or not round_:  # mutants use private state
        return False
    while lease._sent and lease._sent[0][0] <= round_:  # mutants use private state
        lease._sent.popleft()  # mutants use private state
        lease._start_ns = lease._clock()  # mutants use private state
    return lease._clock() < lease.end_ns(term, round_)  # mutants use private state


def whole_timeout(config: RaftConfig) -> int:
    """Use the full election timeout, with no margin for clock drift or tick granularity."""
    return config.election_timeout_ms * MS


def no_margin(config: RaftConfig) -> int:
    """Don't allow for clock drift."""
    return config.lease_ms * MS


def even_when_off(config: RaftConfig) -> int:
    """Trust half of the lease although leases are off, which only a frozen clock can expose."""
    return config.lease_ms * MS // 2


def vote_before_the_lease_expires(node: RaftNode, peer: str) -> None:
    """Assume that a leader that seems dead can't be using its lease."""
    if peer == node.leader:
        node.state.leader_seems_dead = True
        node.state.promised_until = 0


def vote_after_the_start(state: State, **arguments: Any) -> None:
    """Let a node vote immediately after it starts."""
    _init(state, **arguments)
    state.votes_suppressed_until = state.promised_until = 0


def catch_up_late_ticks(node: SimulatedNode) -> None:
    """After a process pause, handle queued messages and then replay all missed ticks at once."""
    before = node._pauses._last_ns  # mutants use private state
    tick_ns = node._plan.config.tick_ms * MS  # mutants use private state
    _resume(node)
    for _ in range((node._clock_ns() - before) // tick_ns - 1):  # mutants use private state
        if node.core is not None:
            node.core.tick()
            node._step_done()  # mutants use private state


def any_round(node: RaftNode) -> int:
    """Grant a lease for a heartbeat round that hasn't been acknowledged."""
    state = node.state
    return state.reads.round if state.has_committed_in_term and not state.timeout_now_sent else 0


def from_the_election_on(node: RaftNode) -> int:
    """Grant a lease before the term's first commit."""
    state = node.state
    return state.reads.confirmed if state.role is Role.LEADER and not state.timeout_now_sent else 0


def through_a_transfer(node: RaftNode) -> int:
    """Keep the lease after sending TimeoutNow."""
    state = node.state
    return state.reads.confirmed if state.has_committed_in_term else 0


def after_a_transfer(node: RaftNode) -> int:
    """Restore the lease after an abandoned transfer, when TimeoutNow may still be in flight."""
    state = node.state
    return (
        state.reads.confirmed
        if state.has_committed_in_term and not (state.timeout_now_sent and state.transfer_target)
        else 0
    )
