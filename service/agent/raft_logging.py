"""Logs Raft events, such as leader changes, using node names instead of IDs.

Stalled commits and disk rollbacks also appear as warnings in the node's status.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Iterable

from raft import (
    CommitStalled,
    Configuration,
    ConfigurationChanged,
    DiskRollbackDetected,
    LeaderChanged,
    Member,
    Observation,
    PeerContact,
    RoleChanged,
    SnapshotEvent,
    Status,
    TermsSkipped,
)
from service.process.polling import until_next

log = logging.getLogger("raft")

WARNING_SECONDS = 600.0
"""How long to show a warning. The cause often persists after a new leader hides the symptom."""

_STALL_MESSAGES = {
    "disk": "this node's disk was too slow for it to remain the leader; check the disk",
    "quorum": (
        "this node could not commit writes as the leader: followers acknowledged heartbeats but"
        " not log entries; check their disks, and check the network for dropped large packets (an"
        " MTU mismatch)"
    ),
}
_REPLICATION_MESSAGES = {
    "probe": "probing {peer} for the last matching log entry",
    "replicate": "replicating to {peer}",
    "snapshot": "preparing a snapshot for {peer}",
}
_SNAPSHOT_MESSAGES = {
    "sent": "sent a snapshot at index {index} to {peer}",
    "lost": "failed to send a snapshot to {peer}",
    "installed": "installed a snapshot at index {index}",
    "compacted": "compacted the log through index {index}",
}


class RaftEventLog:
    """A Raft event logger that retains recent warnings.

    :param clock: returns Unix time, in seconds.
    """

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        self._clock = clock
        self._latest_warnings: dict[type, tuple[float, str]] = {}
        self._names: dict[str, str] = {}
        self._catch_up_targets: dict[str, int] = {}

    def record_start(self, status: Status) -> None:
        """Log the Raft state that the node loaded from disk, which is where its catch-up begins."""
        self.learn_names(status.configuration)
        log.info(
            "started Raft in term %d (last index %d, applied index %d)",
            status.term,
            status.last_index,
            status.applied_index,
        )

    def record(self, observation: Observation, status: Status) -> None:
        """Log a Raft event. If the event indicates a problem, also keep it for :attr:`warnings`."""
        self.learn_names(status.configuration)
        text = self.with_names(describe(observation, status))
        if isinstance(observation, CommitStalled | DiskRollbackDetected):
            self._latest_warnings[type(observation)] = self._clock(), text
            log.warning("%s", text)
        else:
            log.info("%s", text)
        if isinstance(observation, PeerContact) and observation.state == "replicate":
            # The target is fixed because a follower always trails a busy leader by a few entries.
            self._catch_up_targets[observation.peer] = status.commit_index
        self.record_catch_ups(status)

    def record_catch_ups(self, status: Status) -> None:
        """Log each follower that now has everything committed before its replication resumed."""
        targets, self._catch_up_targets = self._catch_up_targets, {}
        for follower in status.peers:
            if follower.peer not in targets:
                continue
            if follower.match_index >= targets[follower.peer]:
                name = name_of(follower.peer, status.configuration)
                log.info("%s caught up to index %d", name, follower.match_index)
            else:
                self._catch_up_targets[follower.peer] = targets[follower.peer]

    async def watch_catch_ups(self, get_status: Callable[[], Status]) -> None:
        """Check lagging followers once a second, since Raft emits no event for their progress."""
        while True:
            await asyncio.sleep(until_next(1.0))
            if self._catch_up_targets:
                self.record_catch_ups(get_status())

    def learn_names(self, configuration: Configuration) -> None:
        """Remember the name of each member, so that log messages can show names instead of ids."""
        self._names |= {member.id: member.name for member in configuration.members}

    def with_names(self, text: str) -> str:
        """Replace current and former members' IDs with their names."""
        for node, name in tuple(self._names.items()):
            text = text.replace(node, name)
        return text

    def filter(self, record: logging.LogRecord) -> bool:
        """Replace node IDs with names in the Raft library's log records, without dropping any."""
        if record.name.startswith("raft."):
            record.msg, record.args = self.with_names(record.getMessage()), ()
        return True

    @property
    def warnings(self) -> list[str]:
        """Recent Raft problems, such as stalled commits, each formatted as ``cause; remedy``."""
        return [
            f"at {time.strftime('%H:%M:%S UTC', time.gmtime(timestamp))} {text}"
            for timestamp, text in self._latest_warnings.values()
            if self._clock() - timestamp < WARNING_SECONDS
        ]


def describe(observation: Observation, status: Status) -> str:  # noqa: PLR0911 - one for each kind
    """Return the log message for a Raft event.

    :param status: the node's current status, which provides member names and log indexes.
    """
    configuration = status.configuration
    match observation:
        case LeaderChanged(leader=None):
            return f"no known leader in term {observation.term}"
        case LeaderChanged():
            return (
                f"{name_of(observation.leader, configuration)} is the leader in term"
                f" {observation.term}"
            )
        case RoleChanged():
            return f"became {observation.role} in term {observation.term}: {observation.reason}"
        case ConfigurationChanged():
            return _describe_members(observation.configuration, observation.index)
        case PeerContact():
            return _describe_replication(observation, status)
        case SnapshotEvent():
            return _SNAPSHOT_MESSAGES[observation.event].format(
                index=observation.index, peer=name_of(observation.peer, configuration)
            )
        case CommitStalled():
            return _STALL_MESSAGES[observation.cause]
        case TermsSkipped():
            return (
                f"skipped from term {observation.previous_term} to {observation.term} to avoid"
                " reusing a term, because a voter was unreachable at startup; no action is needed"
            )
        case DiskRollbackDetected():
            return (
                "this node detected that it started from an older copy of its disk: its log ended"
                f" at entry {observation.last_index}, but"
                f" {name_of(observation.witness, configuration)} saw it acknowledge entry"
                f' {observation.acknowledged_index}, so writes may be lost; follow "Lost writes"'
                " in docs/operations/recovery.md"
            )


def name_of(node: str | None, configuration: Configuration) -> str:
    """Return a node's name, or its ID if it isn't a member."""
    return next((member.name for member in configuration.members if member.id == node), node or "")


def _describe_replication(contact: PeerContact, status: Status) -> str:
    text = _REPLICATION_MESSAGES[contact.state].format(
        peer=name_of(contact.peer, status.configuration)
    )
    for follower in status.peers:
        if follower.peer == contact.peer:
            return f"{text} (match index {follower.match_index}, last index {status.last_index})"
    return text  # This node stepped down, or the follower was removed, right after the event.


def _describe_members(configuration: Configuration, index: int) -> str:
    groups = (
        ("voters", configuration.voters),
        ("learners", configuration.learners),
        ("outgoing voters", configuration.outgoing),
    )
    return f"membership at index {index}: " + "; ".join(
        f"{title} {_names(group)}" for title, group in groups if group
    )


def _names(members: Iterable[Member]) -> str:
    return ", ".join(member.name for member in members)
