"""Creates the log messages about changes of a node's Raft state, such as a new leader. The messages
contain the names of nodes, not their ids. Stalled commits and a start from an outdated disk also
appear as warnings in the node's status.
"""

import logging
import time
from collections.abc import Callable, Iterable

from raft import (
    CommitStalled,
    Configuration,
    ConfigurationChanged,
    LeaderChanged,
    Member,
    Observation,
    OlderCopyNoticed,
    PeerContact,
    RoleChanged,
    SnapshotMoved,
)

log = logging.getLogger(__name__)

WARNING_SECONDS = 600.0
"""How long an event stays a warning. Its cause often lasts, although another leader hides it."""

_STALLS = {
    "disk": "the disk of this node was too slow for a leader; check this disk",
    "quorum": (
        "this node could not commit writes as the leader: the other nodes answered its heartbeats,"
        " but did not store its entries; check the network for lost large packets (a wrong MTU),"
        " and the disks of the other nodes"
    ),
}
_REPLICATION = {
    "probe": "compares its log with that of {peer}",
    "replicate": "sends new entries to {peer}",
    "snapshot": "prepares a snapshot for {peer}",
}
_SNAPSHOTS = {
    "sent": "sent a snapshot up to entry {index} to {peer}",
    "lost": "could not send a snapshot to {peer}",
    "installed": "installed a snapshot up to entry {index}",
    "compacted": "compacted the log up to entry {index}",
}


class RaftEventLog:
    """Logs the events of a node's Raft server, and keeps the recent warnings among them.

    :param clock: returns the time in seconds since 1970.
    """

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        self._clock = clock
        self._latest: dict[type, tuple[float, str]] = {}
        self._names: dict[str, str] = {}

    def record(self, observation: Observation, configuration: Configuration) -> None:
        """Log a Raft event. If the event indicates a problem, also keep it for :attr:`warnings`."""
        self.learn_names(configuration)
        text = self.with_names(describe(observation, configuration))
        if isinstance(observation, CommitStalled | OlderCopyNoticed):
            self._latest[type(observation)] = self._clock(), text
            log.warning("%s", text)
        else:
            log.info("%s", text)

    def learn_names(self, configuration: Configuration) -> None:
        """Remember the name of each member, so that log messages can show names instead of ids."""
        self._names |= {member.id: member.name for member in configuration.members}

    def with_names(self, text: str) -> str:
        """Replace the ids of current and former members by their names, in a message from Raft."""
        for node, name in tuple(self._names.items()):
            text = text.replace(node, name)
        return text

    def filter(self, record: logging.LogRecord) -> bool:
        """A logging filter that replaces node ids by names in the Raft library's lines. It drops no
        line.
        """
        if record.name.startswith("raft."):
            record.msg, record.args = self.with_names(record.getMessage()), ()
        return True

    @property
    def warnings(self) -> list[str]:
        """Warnings about recent Raft problems, such as stalled commits, each as ``cause;
        remedy``.
        """
        return [
            f"at {time.strftime('%H:%M:%S UTC', time.gmtime(moment))} {text}"
            for moment, text in self._latest.values()
            if self._clock() - moment < WARNING_SECONDS
        ]


def describe(observation: Observation, configuration: Configuration) -> str:  # noqa: PLR0911 - one for each kind
    """Return the log message for a change of the Raft state.

    :param configuration: the current configuration, which contains the names of the members.
    """
    match observation:
        case LeaderChanged(leader=None):
            return f"no leader is known in term {observation.term}"
        case LeaderChanged():
            return (
                f"{name_of(observation.leader, configuration)} is the leader in term"
                f" {observation.term}"
            )
        case RoleChanged():
            return (
                f"this node is now a {observation.role} in term {observation.term}:"
                f" {observation.reason}"
            )
        case ConfigurationChanged():
            return _members(observation.configuration, observation.index)
        case PeerContact():
            return "this node " + _REPLICATION[observation.state].format(
                peer=name_of(observation.peer, configuration)
            )
        case SnapshotMoved():
            return "this node " + _SNAPSHOTS[observation.event].format(
                index=observation.index, peer=name_of(observation.peer, configuration)
            )
        case CommitStalled():
            return _STALLS[observation.cause]
        case OlderCopyNoticed():
            return (
                "this node learned that it had started from an older copy of its disk: its log"
                f" ended at entry {observation.last_index}, but"
                f" {name_of(observation.witness, configuration)} remembers entry"
                f' {observation.acknowledged_index}, so writes may be lost; follow "Lost writes"'
                " in docs/operations/data.md"
            )


def name_of(node: str | None, configuration: Configuration) -> str:
    """The name of a member; the id if the node is not a member."""
    return next((member.name for member in configuration.members if member.id == node), node or "")


def _members(configuration: Configuration, index: int) -> str:
    groups = (
        ("voters", configuration.voters),
        ("learners", configuration.learners),
        ("voters until the change is complete", configuration.outgoing),
    )
    return f"the members since entry {index}: " + "; ".join(
        f"{title} {_names(group)}" for title, group in groups if group
    )


def _names(members: Iterable[Member]) -> str:
    return ", ".join(member.name for member in members)
