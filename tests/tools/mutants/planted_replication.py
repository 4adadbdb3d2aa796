"""Faults of replication: what a leader sends and counts, and how logs and snapshots arrive."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from raft.core import follower, leader, quorum, replication
from raft.core.log import RaftLog
from raft.core.messages import (
    AppendAccepted,
    AppendRequest,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
)
from raft.core.model import Entry
from raft.core.node import RaftNode
from raft.core.progress import Progress, ProgressState
from raft.core.state import State
from raft.storage.memory import MemoryLog
from tests.tools.mutants.core import Mutant

_propose = RaftNode.propose
_on_heartbeat_response = leader.on_heartbeat_response
_leader_tick = leader.tick
_flush = replication.flush
_append_commands = replication.append_commands
_take_committed = RaftLog.take_committed
_broadcast = replication.broadcast_heartbeat
_on_append = follower.on_append
_merge = RaftLog.merge
_on_snapshot = follower.on_snapshot
leader_on_accepted: Callable[[State, Any], None] = leader.on_accepted


def _propose_twice(node: RaftNode, commands: tuple[bytes, ...], context: int) -> None:
    for _ in range(2):
        _propose(node, commands, context)


def _take_contact_for_agreement(state: State, message: HeartbeatResponse) -> None:
    leader.on_accepted(
        state, AppendAccepted(message.sender, message.to, message.term, state.log.last_index)
    )
    _on_heartbeat_response(state, message)


def _beat_every_tick(state: State) -> None:
    state.heartbeat_elapsed = state.config.heartbeat_ticks
    _leader_tick(state)


def _acknowledge_the_whole_log(state: State, message: AppendRequest) -> None:
    _on_append(state, message)
    waiting = state.outbox.messages_after_persist
    if waiting and isinstance(waiting[-1], AppendAccepted):
        waiting[-1] = replace(waiting[-1], match_index=state.log.last_index)


def _announce_no_commit(state: State) -> None:
    commit, state.log.commit = state.log.commit, 0
    _broadcast(state)
    state.log.commit = commit


def _wait_for_the_slowest(state: State) -> None:
    if all(
        progress.inflight < state.config.inflight_appends_max
        for progress in state.progress.values()
    ):
        _flush(state)


def _repeat_the_page(log: RaftLog, bytes_max: int) -> tuple[Entry, ...]:
    entries = _take_committed(log, bytes_max)
    log.applying -= len(entries) > 1
    return entries


def _count_nothing(state: State, *arguments: Any) -> None:
    state.uncommitted_bytes = 0
    _append_commands(state, *arguments)


def _one_step_back(log: RaftLog, index: int, _term: int) -> tuple[int, int]:
    index = max(min(index, log.last_index), log.boundary.index)
    return index, log.term_at(index) or 0


def _keep_the_tail(log: RaftLog, entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
    conflict = any(
        entry.index <= log.last_index and not log.matches(entry.index, entry.term)
        for entry in entries
    )
    return () if conflict else _merge(log, entries)


def _rewind_always(progress: Progress, rejected_index: int, retry_index: int) -> bool:
    progress.become_probe()
    progress.next = max(1, min(rejected_index, retry_index + 1))
    progress.match = min(progress.match, progress.next - 1)
    return True


def _rewind_for_each(progress: Progress, rejected_index: int, _retry_index: int) -> bool:
    progress.become_probe()
    return bool(rejected_index)


def _never_match(state: State, message: InstallSnapshot) -> None:
    with patch.object(RaftLog, "matches", lambda *_arguments: False):
        _on_snapshot(state, message)


def _take_the_term_too(state: State, message: InstallSnapshot) -> None:
    _on_snapshot(state, message)
    state.term = message.boundary.term


def _stay_in_snapshot(state: State, message: Any) -> None:
    progress = state.progress[message.sender]
    before = progress.state
    leader_on_accepted(state, message)
    if before is ProgressState.SNAPSHOT:
        progress.become_snapshot()


def _answer_at_once(state: State, message: Heartbeat) -> None:
    state.send(HeartbeatResponse(state.node_id, message.sender, state.term, message.round))


REPLICATION_FAULTS: tuple[Mutant, ...] = (
    Mutant(
        "heartbeats too early",
        "answers heartbeats before it knows its position",
        ((follower, "on_heartbeat", _answer_at_once),),
    ),
    Mutant(
        "silent leader",
        "sends no heartbeats",
        ((replication, "broadcast_heartbeat", lambda *_: None),),
    ),
    Mutant(
        "M26 lost writes",
        "believes a disk that keeps nothing",
        ((MemoryLog, "write", lambda *_: None),),
    ),
    Mutant(
        "everybody",
        "commits only what all voters hold",
        ((quorum, "majority", lambda voters: voters),),
    ),
    Mutant(
        "a minority",
        "commits what half of the voters hold, or fewer",
        ((quorum, "majority", lambda voters: max(1, voters // 2)),),
    ),
    Mutant(
        "forwards twice",
        "sends a proposal to the leader twice",
        ((RaftNode, "propose", _propose_twice),),
    ),
    Mutant(
        "contact is agreement",
        "counts whoever answers a heartbeat",
        ((leader, "on_heartbeat_response", _take_contact_for_agreement),),
    ),
    Mutant(
        "acknowledges all",
        "acknowledges its last index, not what was compared",
        ((follower, "on_append", _acknowledge_the_whole_log),),
    ),
    Mutant("chatty", "sends heartbeats at every tick", ((leader, "tick", _beat_every_tick),)),
    Mutant(
        "commit kept secret",
        "announces no commit index when idle",
        ((replication, "broadcast_heartbeat", _announce_no_commit),),
    ),
    Mutant(
        "slowest first",
        "sends nothing while one window is full",
        ((replication, "flush", _wait_for_the_slowest),),
    ),
    Mutant(
        "page twice",
        "hands out the last entry of a page again",
        ((RaftLog, "take_committed", _repeat_the_page),),
    ),
    Mutant(
        "no window",
        "sends without limit",
        (
            (
                Progress,
                "may_send",
                lambda progress, *_limits: progress.state is ProgressState.REPLICATE,
            ),
        ),
    ),
    Mutant(
        "no count",
        "does not count what is uncommitted",
        ((replication, "append_commands", _count_nothing),),
    ),
    Mutant(
        "one step back",
        "searches for agreement entry by entry",
        ((RaftLog, "conflict_hint", _one_step_back),),
    ),
    Mutant(
        "keeps its tail", "does not remove what conflicts", ((RaftLog, "merge", _keep_the_tail),)
    ),
    Mutant(
        "rewinds always",
        "believes refusals that are out of date",
        ((Progress, "refused", _rewind_always),),
    ),
    Mutant(
        "rewinds for each",
        "goes back for each refusal of a window",
        ((Progress, "refused", _rewind_for_each),),
    ),
    Mutant(
        "no snapshots", "sends no snapshots", ((replication, "_send_snapshot", lambda *_: None),)
    ),
    Mutant(
        "always replaced",
        "replaces a log that agrees with a snapshot",
        ((follower, "on_snapshot", _never_match),),
    ),
    Mutant(
        "term of a snapshot",
        "takes over the term of a snapshot",
        ((follower, "on_snapshot", _take_the_term_too),),
    ),
    Mutant(
        "stays in snapshot",
        "leaves no snapshot on an acknowledgement",
        ((leader, "on_accepted", _stay_in_snapshot),),
    ),
)
