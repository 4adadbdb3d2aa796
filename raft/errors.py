"""The library's exception hierarchy.

::

    RaftError
    ├── Rejected                  the operation had no effect and never will
    │   ├── NotLeader
    │   ├── ProposalInvalid
    │   ├── ProposalTooLarge
    │   ├── BatchTooLarge
    │   ├── EmptyProposal
    │   ├── UncommittedLimit
    │   ├── TransferInProgress
    │   ├── ChangeRejected
    │   │   ├── ChangePending
    │   │   ├── ChangeOutdated
    │   │   ├── InsideJointChange
    │   │   ├── OutsideJointChange
    │   │   └── LearnerBehind
    │   ├── TransferRejected
    │   ├── ReadRejected
    │   │   └── ApplyTimeout
    │   ├── DeadlinePassed
    │   └── NodeStopped
    ├── OutcomeUnknown            the operation may have taken effect, or may do so later
    │   ├── LeadershipLost
    │   └── ProposalTimeout
    ├── MessageRejected            a message was rejected; the state is unchanged
    │   ├── MalformedMessage
    │   ├── ImplausibleJump
    │   ├── UnsupportedVersion
    │   ├── WrongCluster
    │   ├── WrongRecipient
    │   └── WrongSender
    ├── ConfigInvalid
    ├── StorageError
    │   ├── StorageFailed
    │   │   ├── StorageDetached
    │   │   └── StorageFull
    │   ├── StorageCorrupt
    │   │   └── AcknowledgedDataLost
    │   ├── LogDiverged
    │   ├── DirectoryLocked
    │   ├── IdentityMismatch
    │   └── StorageVersion
    ├── MachineFailed             the state machine failed; the node stops at that entry
    ├── EntryUnknown              the entry requires a newer version; the node waits
    └── InvariantViolation        a bug; the node stops

Every error has an :attr:`RaftError.outcome`. ``rejected`` means that the operation had no effect,
and can't have an effect later. ``unknown`` means that the operation may have taken effect, or may
take effect later. Callers use the outcome to decide whether a retry is safe, and which HTTP status
code to return.
"""

from collections.abc import Sequence
from enum import StrEnum


class Outcome(StrEnum):
    """Whether a failed operation might still have taken effect."""

    REJECTED = "rejected"
    UNKNOWN = "unknown"


class RaftError(Exception):
    """Base class for the library's exceptions."""

    outcome = Outcome.REJECTED


class Rejected(RaftError):
    """The operation didn't take effect and never will."""


class NotLeader(Rejected):
    """This node is not the leader and can't forward the operation.

    :param leader: the leader's ID, or None if the leader is unknown.
    """

    def __init__(self, leader: str | None = None) -> None:
        super().__init__(
            f"not the leader; the leader is {leader}" if leader else "no leader is known"
        )
        self.leader = leader


class ProposalInvalid(Rejected):
    """A proposal isn't ``bytes``, or the application's ``stamp`` or ``precede`` hook failed."""


class ProposalTooLarge(Rejected):
    """A proposal is larger than the limit.

    :param size: the size of the proposal in bytes.
    :param limit: ``proposal_bytes_max``.
    """

    def __init__(self, size: int, limit: int) -> None:
        super().__init__(
            f"a proposal of {size} bytes is over the limit of {limit} bytes (proposal_bytes_max)"
        )
        self.size = size
        self.limit = limit


class BatchTooLarge(Rejected):
    """A batch exceeds the leader's or the transport's size limit. Split it and retry.

    :param count: the number of proposals.
    :param size: their total size in bytes.
    :param limit: the maximum size in bytes.
    :param rule: a description of the limit that was exceeded.
    """

    def __init__(self, count: int, size: int, limit: int, rule: str) -> None:
        super().__init__(
            f"a batch of {count} proposals and {size} bytes is over the limit of {limit} bytes"
            f" ({rule})"
        )
        self.count = count
        self.size = size
        self.limit = limit


class EmptyProposal(Rejected):
    """A batch contains no proposals. (An empty byte string is a valid proposal.)"""

    def __init__(self) -> None:
        super().__init__("a batch must contain at least one proposal")


class UncommittedLimit(Rejected):
    """The leader or the forwarding node has too much uncommitted data. Back off and retry.

    :param size: the number of uncommitted bytes, including this proposal.
    :param limit: ``uncommitted_bytes_max``.
    """

    def __init__(self, size: int, limit: int) -> None:
        super().__init__(
            f"{size} uncommitted bytes would be over the limit of {limit} bytes"
            " (uncommitted_bytes_max)"
        )
        self.size = size
        self.limit = limit


class TransferInProgress(Rejected):
    """The leader isn't accepting proposals because a leadership transfer is in progress.

    :param target: the transfer target's ID.
    """

    def __init__(self, target: str) -> None:
        super().__init__(f"leadership is being transferred to {target}")
        self.target = target


class ChangeRejected(Rejected):
    """A membership change is invalid or can't be made right now."""


class ChangePending(ChangeRejected):
    """The previous membership change hasn't been applied yet.

    :param index: the log index of the previous change.
    """

    def __init__(self, index: int) -> None:
        super().__init__(f"the change at index {index} is not applied yet")
        self.index = index


class ChangeOutdated(ChangeRejected):
    """The configuration has changed since the caller read it.

    :param expected: the index of the configuration that the caller had read.
    :param current: the index of the current configuration.
    """

    def __init__(self, expected: int, current: int) -> None:
        super().__init__(
            f"the change is for the configuration at index {expected}, but the current one is at"
            f" index {current}"
        )
        self.expected = expected
        self.current = current


class InsideJointChange(ChangeRejected):
    """The cluster must leave joint consensus before another membership change can start."""

    def __init__(self) -> None:
        super().__init__("a joint change is in progress; complete it first")


class OutsideJointChange(ChangeRejected):
    """The caller asked to finish a joint membership change, but none is in progress."""

    def __init__(self) -> None:
        super().__init__("no joint change is in progress")


class LearnerBehind(ChangeRejected):
    """A server must catch up as a learner before it can become a voter.

    See section 4.2.1 of Ongaro's dissertation.

    :param node: the server's ID.
    """

    def __init__(self, node: str, why: str) -> None:
        super().__init__(f"{node} can't become a voter: {why}")
        self.node = node


class TransferRejected(Rejected):
    """The requested node isn't a valid leadership transfer target."""


class ReadRejected(Rejected):
    """The leader could not confirm that a read is linearizable."""


class ApplyTimeout(ReadRejected):
    """The leader confirmed a read, but this node didn't apply the preceding entries in time."""

    def __init__(self) -> None:
        super().__init__("timed out waiting for earlier writes to be applied")


class DeadlinePassed(Rejected):
    """The operation timed out before it was sent."""


class NodeStopped(Rejected):
    """The node stopped before the operation was submitted."""


class OutcomeUnknown(RaftError):
    """The operation may have taken effect, or may take effect later."""

    outcome = Outcome.UNKNOWN


class LeadershipLost(OutcomeUnknown):
    """The leader accepted a proposal, but lost its leadership before the proposal was committed."""


class ProposalTimeout(OutcomeUnknown):
    """The operation timed out, but may still take effect.

    :param seconds: how long the caller waited.
    """

    def __init__(self, seconds: float) -> None:
        super().__init__(f"timed out after {seconds:g} seconds")
        self.seconds = seconds


class MessageRejected(RaftError):
    """A message was rejected without changing the node's state."""


class MalformedMessage(MessageRejected):
    """The bytes or fields of a message are invalid."""


class ImplausibleJump(MessageRejected):
    """A message contains a term or an index that is too high for a real cluster."""


class UnsupportedVersion(MessageRejected):
    """A message uses a protocol version that this node does not support."""


class WrongCluster(MessageRejected):
    """A message comes from another cluster."""


class WrongRecipient(MessageRejected):
    """A message is addressed to another node, or to one of this node's former IDs."""


class WrongSender(MessageRejected):
    """The peer's certificate doesn't match the message's sender ID."""


class ConfigInvalid(RaftError):
    """The settings are invalid.

    :param problems: one error message per problem.
    """

    def __init__(self, problems: tuple[str, ...]) -> None:
        super().__init__("; ".join(problems))
        self.problems = problems


class StorageError(RaftError):
    """There is a problem with the disk, or with the data on it.

    :param operation: what the node was doing.
    :param cause: what went wrong.
    :param hint: what an operator can do about the problem.
    """

    def __init__(self, operation: str, cause: str, hint: str = "") -> None:
        super().__init__(f"{operation}: {cause}" + (f" ({hint})" if hint else ""))
        self.operation = operation
        self.cause = cause
        self.hint = hint


class StorageFailed(StorageError):
    """A read, write, or fsync failed.

    A failed fsync leaves the disk contents unknown, so it's never retried.
    """

    outcome = Outcome.UNKNOWN


class StorageFull(StorageFailed):
    """A write failed because the disk is full.

    Previously synced data is intact, and you can reopen the stores once there's free space. An
    fsync that fails on a full disk raises :class:`StorageFailed` instead, because it leaves the
    disk contents unknown.
    """


class StorageDetached(StorageFailed):
    """An open log file was deleted, moved, or replaced, so a restart wouldn't find new writes."""


class StorageCorrupt(StorageError):
    """Stored data is corrupt. If this is raised during a write, the write's outcome is unknown."""

    outcome = Outcome.UNKNOWN


class AcknowledgedDataLost(StorageCorrupt):
    """The disk was rolled back and is missing data that this node acknowledged.

    This can happen after restoring a volume or VM snapshot. Other nodes rely on the missing data,
    so the node must not keep its ID. Start it with a new ID and an empty data directory, and add
    it with :class:`~raft.AddLearner`. The same applies if its directory was deleted.

    :param held: the (term, last index) found on disk at startup.
    :param acknowledged: the (term, index) that the node had acknowledged.
    :param witness: the ID of the member that recorded the acknowledgment.
    """

    def __init__(self, held: tuple[int, int], acknowledged: tuple[int, int], witness: str) -> None:
        super().__init__(
            "checking the log for data loss",
            f"the log ends at entry {held[1]} in term {held[0]}; {witness} recorded that this node"
            f" acknowledged entry {acknowledged[1]} in term {acknowledged[0]}: the disk holds an"
            " older copy",
            "rejoin as a new member, with a new ID and an empty data directory; its peers have the"
            " data",
        )
        self.held = held
        self.acknowledged = acknowledged


class LogDiverged(StorageError):
    """The rest of the cluster has lost and overwritten entries that this node committed.

    This happens when a node whose disk was rolled back helps form a majority. Preserve this node's
    data, which may be the only copy of some acknowledged writes. Don't restart the node with it,
    because a snapshot from the leader could overwrite it.

    :param own: the (index, term) of a locally committed entry.
    :param other: the (index, term) of the conflicting entry.
    :param holder: the ID of the node with the conflicting entry.
    :param commit: this node's commit index.
    """

    def __init__(
        self, own: tuple[int, int], other: tuple[int, int], holder: str, commit: int
    ) -> None:
        super().__init__(
            "checking the log for divergence",
            f"this node has committed entry {own[0]} in term {own[1]}, but {holder} has entry"
            f" {other[0]} in term {other[1]}: the cluster has lost acknowledged entries that this"
            f" node still has, up to entry {commit}",
            "preserve this node's data",
        )
        self.holder = holder
        self.commit = commit


class DirectoryLocked(StorageError):
    """Another process is using the data directory."""


class IdentityMismatch(StorageError):
    """The data directory belongs to another node or another cluster."""


class StorageVersion(StorageError):
    """The data was written by a newer version, or the SQLite library is too old."""


class MachineFailed(RaftError):
    """The state machine raised an exception. Entries can't be skipped, so the node stops.

    :param index: the entry that failed, or the first one that could have.
    :param cause: the state machine's exception, which is available as ``__cause__``.
    :param last_index: the last entry that could have failed. Defaults to ``index``.
    :param operation: what failed, such as "save its state," if no entry is at fault. ``index`` is
        then the last entry that the state includes.
    """

    outcome = Outcome.UNKNOWN

    def __init__(
        self,
        index: int,
        cause: BaseException,
        *,
        last_index: int | None = None,
        operation: str | None = None,
    ) -> None:
        self.index = index
        self.last_index = index if last_index is None else last_index
        if operation:
            detail = f"to {operation}"
        elif self.last_index == index:
            detail = f"at index {index}"
        else:
            detail = f"at an index from {index} to {last_index}"
        super().__init__(f"the state machine failed {detail}: {cause!r}")
        self.__cause__ = cause


class EntryUnknown(RaftError):
    """Raised by a state machine when an entry requires a newer version of the application.

    The node keeps running, but stops applying entries at this index.

    :param index: the entry's index.
    :param reason: a description that completes the sentence "entry N is ...".
    :param results: results for the earlier entries in the batch. May be empty if no caller is
        waiting for them.
    """

    outcome = Outcome.UNKNOWN

    def __init__(self, index: int, reason: str, results: Sequence[bytes] = ()) -> None:
        super().__init__(f"entry {index} is {reason}")
        self.index = index
        self.results = results


class InvariantViolation(RaftError):
    """A bug has violated an internal invariant, so the node must stop."""

    outcome = Outcome.UNKNOWN
