"""Creates the log messages about changes of a node's Raft state, such as a new leader. The messages
contain the names of nodes, not their ids.
"""

from collections.abc import Iterable

from raft import (
    Configuration,
    ConfigurationChanged,
    LeaderChanged,
    Member,
    Observation,
    PeerContact,
    RoleChanged,
    SnapshotMoved,
)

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


def describe(observation: Observation, configuration: Configuration) -> str:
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
