"""Leader failover on stalled writes (see docs/design/raft.md).

CheckQuorum only detects failing heartbeats. Heartbeats are small and bypass the disk, so they can
succeed while every write fails. This module detects two more conditions:

* **disk:** followers have persisted committed entries, but the leader's disk lags far behind.
* **quorum:** pending entries aren't reaching a quorum, perhaps because large packets are dropped.

Heavy load triggers neither, because a busy quorum still makes progress.
"""

from raft.core import elections, leader, replication
from raft.core.progress import Progress, ProgressState
from raft.core.quorum import is_quorum
from raft.core.ready import CommitStalled
from raft.core.roles import Role
from raft.core.state import Stall, State

SLOW_WRITE_TIMEOUTS = 2
"""A leader's disk write counts as slow if it lags the commit by this many election timeouts."""

ABSTAIN_TIMEOUTS = 4
"""How many election timeouts a stalled leader waits before campaigning again. It often has the
longest log, so it would otherwise be reelected.
"""


def tick(state: State) -> None:
    """Transfer leadership if writes stall for ``disk_stall_ms``, and step down if that fails.

    If no follower can take over, only report the stall.
    """
    if state.role is not Role.LEADER:
        return
    stall = state.stall
    if stall.is_stepping_down and state.transfer_target is None:
        _abstain(state)
        elections.become_follower(state, state.term, None, "commits stalled")
        return
    _update_counters(state, stall)
    if max(stall.disk_ticks, stall.quorum_ticks) < state.config.stall_ticks:
        return
    # Also blame our own disk if it's no further along than the stuck quorum.
    is_own_disk = stall.disk_ticks > stall.quorum_ticks or state.log.durable <= stall.stored
    state.observe(CommitStalled("disk" if is_own_disk else "quorum"))
    stall.disk_ticks = stall.quorum_ticks = 0
    successor = _choose_successor(state)
    if successor is not None:
        stall.is_stepping_down = True
        _abstain(state)
        leader.transfer(state, successor.peer)


def _update_counters(state: State, stall: Stall) -> None:
    log = state.log
    stored = replication.stored_by_quorum(state)
    is_stuck = stall.stored == stored < log.last_index
    stall.stored = stored
    stall.quorum_ticks = stall.quorum_ticks + 1 if is_stuck else 0
    # A write has completed. Only a fast one clears the total, so consecutive slow writes add up.
    if log.durable != stall.durable:
        if stall.write_ticks < SLOW_WRITE_TIMEOUTS * state.config.election_ticks:
            stall.disk_ticks = 0
        stall.durable = log.durable
        stall.write_ticks = 0
    if log.durable < log.commit:
        stall.write_ticks += 1
        stall.disk_ticks += 1


def _choose_successor(state: State) -> Progress | None:
    """Choose the voter with the highest match index to replace a stalled leader.

    Exclude unresponsive followers and those receiving a snapshot, which a new leader would have to
    resend from the start.

    :returns: None if the eligible followers don't form a quorum. This node then remains leader so
        that it can keep serving reads.
    """
    configuration = state.configuration
    cutoff_tick = state.tick_count - state.config.election_ticks
    eligible = {
        peer: progress
        for peer, progress in state.progress.items()
        if progress.contact_tick > cutoff_tick and progress.state is not ProgressState.SNAPSHOT
    }
    if not is_quorum(configuration.voter_ids, configuration.outgoing_ids, eligible):
        return None
    voters = [eligible[peer] for peer in configuration.voter_ids if peer in eligible]
    return max(voters, key=lambda progress: progress.match)


def _abstain(state: State) -> None:
    state.abstains_until = state.tick_count + ABSTAIN_TIMEOUTS * state.config.election_ticks
