"""Faults of what a leader is asked for: reads, transfers of its place, and membership changes."""

from dataclasses import replace
from typing import Any
from unittest.mock import patch

from raft.core import leader, replication
from raft.core.membership import ConfigurationTrail
from raft.core.messages import (
    HeartbeatResponse,
    TimeoutNow,
)
from raft.core.model import Boundary, Entry, NodeId
from raft.core.progress import Progress
from raft.core.ready import LeaderChanged
from raft.core.state import State
from tests.tools.mutants.core import Mutant

_on_heartbeat_response = leader.on_heartbeat_response
_leader_tick = leader.tick
_append_commands = replication.append_commands
_confirm_reads = replication.confirm_reads
_track_members = State.track_members
_trail = ConfigurationTrail.__init__


def _confirm_only_in_company(state: State) -> None:
    if state.progress:
        _confirm_reads(state)


def _count_for_the_last_round(state: State, message: HeartbeatResponse) -> None:
    _on_heartbeat_response(state, replace(message, round=state.reads.round))


def _follow_quietly(state: State, whom: NodeId | None) -> None:
    if whom != state.leader:
        state.leader = whom
        state.observe(LeaderChanged(whom, state.term))


def _hand_over_at_once(state: State, progress: Progress) -> None:
    if progress.peer == state.transfer_target:
        state.send(TimeoutNow(state.node_id, progress.peer, state.term))


def _hand_over_to_anybody(state: State, target: NodeId) -> None:
    state.transfer_target, state.transfer_elapsed = target, 0
    if target in state.progress:
        replication.hand_over_when_ready(state, state.progress[target])


def _wait_for_ever(state: State) -> None:
    state.transfer_elapsed = 0
    _leader_tick(state)


def _append_during_a_transfer(state: State, *arguments: Any) -> None:
    with patch.object(state, "transfer_target", None):
        _append_commands(state, *arguments)


def _begin_with_one_half(
    trail: ConfigurationTrail, boundary: Boundary, entries: tuple[Entry, ...]
) -> None:
    _trail(
        trail,
        replace(
            boundary, configuration=replace(boundary.configuration, outgoing=(), learners_next=())
        ),
        entries,
    )


def _lead_on(state: State) -> None:
    replication.maybe_commit(state)


def _keep_all_members(state: State) -> None:
    before = dict(state.progress)
    _track_members(state)
    state.progress = before | state.progress


REQUEST_FAULTS: tuple[Mutant, ...] = (
    Mutant(
        "no read alone",
        "confirms reads only with others",
        ((replication, "confirm_reads", _confirm_only_in_company),),
    ),
    Mutant(
        "any round",
        "counts each answer for the last round of heartbeats",
        ((leader, "on_heartbeat_response", _count_for_the_last_round),),
    ),
    Mutant(
        "quiet follower",
        "leaves reads waiting when the leader changes",
        ((State, "follow", _follow_quietly),),
    ),
    Mutant(
        "reads kept",
        "refuses no reads when it steps down",
        ((State, "_refuse_reads", lambda *_: None),),
    ),
    Mutant(
        "no end of a transfer",
        "waits for the target of a transfer for ever",
        ((leader, "tick", _wait_for_ever),),
    ),
    Mutant(
        "no hand-over",
        "never tells the target to campaign",
        ((replication, "hand_over_when_ready", lambda *_: None),),
    ),
    Mutant(
        "hand-over at once",
        "does not wait until the target is up to date",
        ((replication, "hand_over_when_ready", _hand_over_at_once),),
    ),
    Mutant(
        "any target",
        "hands over to whoever is named",
        ((leader, "transfer", _hand_over_to_anybody),),
    ),
    Mutant(
        "takes on",
        "takes proposals during a transfer",
        ((replication, "append_commands", _append_during_a_transfer),),
    ),
    Mutant(
        "one half",
        "begins with one half of a joint configuration",
        ((ConfigurationTrail, "__init__", _begin_with_one_half),),
    ),
    Mutant("leads on", "leads on after its own removal", ((leader, "committed", _lead_on),)),
    Mutant(
        "old members",
        "goes on sending to removed servers",
        ((State, "track_members", _keep_all_members),),
    ),
    Mutant(
        "votes for the slow",
        "takes every learner for caught up",
        ((Progress, "has_caught_up", lambda *_: True),),
    ),
    Mutant(
        "change at commit",
        "uses a configuration once it is committed",
        ((State, "configuration", property(lambda one: one.trail.at(one.log.commit))),),
    ),
)
