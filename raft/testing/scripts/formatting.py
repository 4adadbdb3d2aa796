"""Formatting of messages, entries, and configurations for script output."""

from collections.abc import Iterable, Sequence

from raft.core.membership import decode_configuration
from raft.core.messages import (
    AppendAccepted,
    AppendRejected,
    AppendRequest,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    PositionNotice,
    PositionResponse,
    PreVoteRequest,
    PreVoteResponse,
    ProposeRequest,
    ProposeResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from raft.core.model import Configuration, Entry, EntryKind, NodeId
from raft.core.node import RaftNode
from raft.core.ready import (
    CommitStalled,
    ConfigurationChanged,
    DiskRollbackDetected,
    LeaderChanged,
    Observation,
    PeerContact,
    RoleChanged,
    SnapshotEvent,
    TermsSkipped,
)
from raft.core.status import PeerStatus

ENTRIES_SHOWN = 4


def message_line(message: Message) -> str:
    """Format a message with its sender and recipient. The number after its name is its term."""
    content = _format_fields(message)
    return f"{message.sender} -> {message.to}  {type(message).__name__} {message.term}" + (
        f": {content}" if content else ""
    )


def entry_text(entry: Entry) -> str:
    """Format a log entry as ``index/term content``, for example ``3/1 no-op``.

    Content that only repeats ``index/term`` is left out.
    """
    position = f"{entry.index}/{entry.term}"
    match entry.kind:
        case EntryKind.NOOP:
            content = "no-op"
        case EntryKind.CONFIGURATION:
            content = f"({configuration_text(decode_configuration(entry.data))})"
        case EntryKind.COMMAND:
            content = _command_text(entry.data)
    return position if content == position else f"{position} {content}"


def entries_text(entries: Sequence[Entry]) -> str:
    """Format consecutive entries. If there are many, show only the first and the last position."""
    if len(entries) <= ENTRIES_SHOWN:
        return ", ".join(map(entry_text, entries))
    first, last = entries[0], entries[-1]
    return f"{first.index}/{first.term} to {last.index}/{last.term}"


def configuration_text(configuration: Configuration) -> str:
    """Format the IDs of a configuration's members by role. Roles without members are left out."""
    parts = [f"voters {_ids(configuration.voter_ids)}"]
    if configuration.is_joint:
        parts.append(f"outgoing {_ids(configuration.outgoing_ids)}")
        parts.append("auto-leave" if configuration.leaves_by_itself else "stays")
    if configuration.learners:
        parts.append(f"learners {_ids(member.id for member in configuration.learners)}")
    if configuration.learners_next:
        parts.append(f"learners next {_ids(member.id for member in configuration.learners_next)}")
    parts += [
        f"promotes {promotion.learner}"
        + (f" for {promotion.replaces}" if promotion.replaces else "")
        for promotion in configuration.promotions
    ]
    return ", ".join(parts)


def observation_text(observation: Observation) -> str:  # noqa: PLR0911 - one for each kind
    """Format a node event, such as a role change.

    Leader changes and snapshot events return an empty string, since the messages already show them.
    """
    match observation:
        case RoleChanged(role, term, reason):
            return f"{role} of term {term} ({reason})"
        case ConfigurationChanged(configuration, index):
            return f"configuration of {index}: {configuration_text(configuration)}"
        case PeerContact(peer, state):
            return {
                "probe": f"probes {peer}",
                "replicate": f"replicates to {peer}",
                "snapshot": f"sends a snapshot to {peer}",
            }[state]
        case CommitStalled(cause):
            return f"can't commit ({cause})"
        case DiskRollbackDetected(witness):
            return f"learns from {witness} that its disk was rolled back"
        case TermsSkipped(previous_term, term):
            return f"skips from term {previous_term} to {term}"
        case LeaderChanged() | SnapshotEvent():
            return ""


def status_line(node: RaftNode) -> str:
    """Format a node's role, term, log, and configuration."""
    status = node.status()
    last = f"{status.last_index}/{node.state.log.last_term}"
    follows = f" of {status.leader}" if status.leader not in {None, status.node_id} else ""
    vote = f", voted for {status.vote}" if status.vote else ""
    position = f"log ends at {last}, commit {status.commit_index}, applied {status.applied_index}"
    return (
        f"{status.role}{follows}, term {status.term}{vote}; {position};"
        f" {configuration_text(status.configuration)}"
    )


def log_line(node: RaftNode) -> str:
    """Format the term of each entry in a node's log.

    Entries before ``|`` are committed. ``..5`` means that the log is compacted through index 5.
    """
    log = node.state.log
    words = [f"..{log.boundary.index}"] if log.boundary.index else []
    for index in range(log.first_index, log.last_index + 1):
        words.append(str(log.term_at(index)))
        if index == log.commit:
            words.append("|")
    if log.commit < log.first_index:
        words.insert(1 if log.boundary.index else 0, "|")
    return " ".join(words)


def progress_line(peer: PeerStatus) -> str:
    """Format the state of a leader's replication to one follower."""
    caught_up = ", has caught up" if peer.caught_up else ""
    return (
        f"{peer.peer} {peer.state}, match {peer.match_index}, next {peer.next_index},"
        f" {peer.inflight} in flight{caught_up}"
    )


def _format_fields(message: Message) -> str:  # noqa: PLR0911  # one return per message type
    match message:
        case AppendRequest():
            entries = entries_text(message.entries) or "nothing"
            return (
                f"{entries}, after {message.previous_index}/{message.previous_term}; commit"
                f" {message.commit}"
            )
        case AppendAccepted(match_index=index):
            return f"up to {index}"
        case AppendRejected():
            return (
                f"not {message.rejected_index}; may agree at"
                f" {message.hint_index}/{message.hint_term}"
            )
        case Heartbeat(commit=commit, round=round_):
            return f"round {round_}, commit {commit}"
        case HeartbeatResponse(round=round_):
            return f"round {round_}"
        case InstallSnapshot(boundary=boundary):
            return (
                f"the state at {boundary.index}/{boundary.term};"
                f" {configuration_text(boundary.configuration)}"
            )
        case _:
            return _format_other_fields(message)


def _format_other_fields(message: Message) -> str:  # noqa: PLR0911  # one return per message type
    match message:
        case PreVoteRequest(last_index=index, last_term=term):
            return f"log ends at {index}/{term}"
        case VoteRequest(last_index=index, last_term=term, transfer=transfer):
            return f"log ends at {index}/{term}" + (", asked by the leader" if transfer else "")
        case PreVoteResponse(granted=granted) | VoteResponse(granted=granted):
            return "yes" if granted else "no"
        case ProposeRequest(commands=commands):
            return ", ".join(map(_command_text, commands))
        case ProposeResponse(error=error):
            return error
        case ReadIndexRequest(context=context):
            return f"read {context}"
        case ReadIndexResponse(context=context, index=index):
            return f"read {context} at {index}" if index else f"read {context} refused"
        case TimeoutNow(round=round_):
            return f"round {round_} was answered"
        case PositionNotice(positions=positions):
            return ", ".join(f"{node} at {index}/{term}" for node, term, index in positions)
        case PositionResponse(position_term=term, position_index=index):
            return f"you acknowledged {index}/{term}" if term else "no recorded position"
        case _:
            return ""


def _command_text(command: bytes) -> str:
    return command.decode("ascii", "backslashreplace") or '""'


def _ids(ids: Iterable[NodeId]) -> str:
    return " ".join(ids)
