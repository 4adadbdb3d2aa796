"""Every error of the library, in one tree.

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
    │   ├── ChangeRefused
    │   │   ├── ChangePending
    │   │   ├── ChangeOutdated
    │   │   ├── InsideJointChange
    │   │   ├── OutsideJointChange
    │   │   └── LearnerBehind
    │   ├── TransferRefused
    │   ├── ReadRefused
    │   │   └── ApplyTimeout
    │   ├── DeadlinePassed
    │   └── NodeStopped
    ├── OutcomeUnknown            the operation may have taken effect, or may do so later
    │   ├── LeadershipLost
    │   └── ProposalTimeout
    ├── MessageRefused            a message was refused; the state is unchanged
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
    ├── EntryUnknown              only a newer program can apply the entry; the node waits
    └── InvariantViolation        a bug; the node stops

Every error has an :attr:`RaftError.outcome`. ``rejected`` means that the operation had no effect,
and can't have an effect later. ``unknown`` means that the operation may have taken effect, or may
take effect later. Callers use the outcome to decide whether a retry is safe, and which HTTP status
code to return.
"""

from collections.abc import Sequence
from enum import StrEnum


class Outcome(StrEnum):
    """What is known about an operation that failed."""

    REJECTED = "rejected"
    UNKNOWN = "unknown"


class RaftError(Exception):
    """The base class of all errors."""

    outcome = Outcome.REJECTED


class Rejected(RaftError):
    """The operation had no effect, and can't have an effect later."""


class NotLeader(Rejected):
    """This node is not the leader and can't forward the operation.

    :param leader: the id of the leader, or None if the leader is unknown.
    """

    def __init__(self, leader: str | None = None) -> None:
        super().__init__(
            f"not the leader; the leader is {leader}" if leader else "no leader is known"
        )
        self.leader = leader


class ProposalInvalid(Rejected):
    """A proposal is not of type ``bytes``, or the application's ``stamp`` function has failed. The
    error text contains the reason.
    """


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
    """A batch of proposals is larger than the leader accepts, or does not fit into one message. The
    caller must split the batch.

    :param count: the number of proposals.
    :param size: the size of all these proposals in bytes.
    :param limit: the largest allowed size in bytes.
    :param rule: a text that says where the limit comes from.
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
    """The proposal would exceed the limit for uncommitted data, on the leader or on the node that
    received the proposal. The caller can try again a little later.

    :param size: the size of all uncommitted data, including this proposal, in bytes.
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
    """The leader is transferring its leadership, and refuses proposals in the meantime.

    :param target: the id of the node that is about to become the leader.
    """

    def __init__(self, target: str) -> None:
        super().__init__(f"leadership is being transferred to {target}")
        self.target = target


class ChangeRefused(Rejected):
    """A change of the membership is invalid, or is not possible now. The error text contains the
    reason.
    """


class ChangePending(ChangeRefused):
    """An earlier change of the membership is not applied yet.

    :param index: the index of the earlier change.
    """

    def __init__(self, index: int) -> None:
        super().__init__(f"the change at index {index} is not applied yet")
        self.index = index


class ChangeOutdated(ChangeRefused):
    """The configuration has changed since the caller read it.

    :param expected: the index of the configuration that the caller had read.
    :param present: the index of the current configuration.
    """

    def __init__(self, expected: int, present: int) -> None:
        super().__init__(
            f"the change is for the configuration at index {expected}, but the current one is at"
            f" index {present}"
        )
        self.expected = expected
        self.present = present


class InsideJointChange(ChangeRefused):
    """A joint change is in progress, and must end before another change can begin."""

    def __init__(self) -> None:
        super().__init__("a joint change is in progress; end it first")


class OutsideJointChange(ChangeRefused):
    """The caller wants to end a joint change, but there is none."""

    def __init__(self) -> None:
        super().__init__("there is no joint change to end")


class LearnerBehind(ChangeRefused):
    """A server can't become a voter yet. It must first be a learner, and catch up with the log
    (dissertation, section 4.2.1).

    :param node: the id of the server.
    """

    def __init__(self, node: str, why: str) -> None:
        super().__init__(f"{node} can't become a voter: {why}")
        self.node = node


class TransferRefused(Rejected):
    """Leadership can't be transferred to the requested node. The error text contains the reason."""


class ReadRefused(Rejected):
    """The leader could not confirm that a read is linearizable."""


class ApplyTimeout(ReadRefused):
    """The leader confirmed a read, but this node didn't apply the preceding entries in time."""

    def __init__(self) -> None:
        super().__init__("timed out waiting for earlier writes to be applied")


class DeadlinePassed(Rejected):
    """The deadline passed before the operation was sent. The error text names the cause."""


class NodeStopped(Rejected):
    """The node stopped before the operation was submitted."""


class OutcomeUnknown(RaftError):
    """The operation may have taken effect, or may take effect later."""

    outcome = Outcome.UNKNOWN


class LeadershipLost(OutcomeUnknown):
    """The leader accepted a proposal, but lost its leadership before the proposal was committed."""


class ProposalTimeout(OutcomeUnknown):
    """The deadline passed before the operation had a result. The operation may still take effect.

    :param seconds: how long the caller has waited.
    """

    def __init__(self, seconds: float) -> None:
        super().__init__(f"no answer within {seconds:g} s")
        self.seconds = seconds


class MessageRefused(RaftError):
    """A message was refused. The state of the node is unchanged."""


class MalformedMessage(MessageRefused):
    """The bytes or fields of a message are invalid."""


class ImplausibleJump(MessageRefused):
    """A message contains a term or an index that is too high for a real cluster."""


class UnsupportedVersion(MessageRefused):
    """A message uses a protocol version that this node does not support."""


class WrongCluster(MessageRefused):
    """A message comes from another cluster."""


class WrongRecipient(MessageRefused):
    """A message is for another node, or for an id that this node had earlier."""


class WrongSender(MessageRefused):
    """The sender's certificate does not belong to the node that the message names as its sender."""


class ConfigInvalid(RaftError):
    """The settings are invalid.

    :param problems: one text for each problem.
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
    """A write, a sync or a read failed. After a failed sync, the content of the disk is unknown. So
    a failed sync is never tried again.
    """

    outcome = Outcome.UNKNOWN


class StorageFull(StorageFailed):
    """The disk is full. All data from earlier syncs are intact. The stores can be opened again as
    soon as there is free space.

    This error means that a write failed. If a sync fails because the disk is full, the error is
    :class:`StorageFailed`, because the content of the disk is unknown after a failed sync.
    """


class StorageDetached(StorageFailed):
    """An open log file was deleted, moved, or replaced, so a restart wouldn't find new writes."""


class StorageCorrupt(StorageError):
    """The data on the disk differ from the data that were written. If this error occurs during a
    write, the outcome of the write is unknown.
    """

    outcome = Outcome.UNKNOWN


class AcknowledgedDataLost(StorageCorrupt):
    """The disk lacks data that this node has acknowledged, because the disk contains an older copy
    of the node's data.

    Other nodes rely on the missing data, so the node must not continue under its old identity. It
    can join again with an empty disk, as a new member.

    :param held: the term and the last index that were on the disk at the start.
    :param acknowledged: the term and index that the node had acknowledged.
    :param witness: the id of the member that remembers the acknowledgement.
    """

    def __init__(self, held: tuple[int, int], acknowledged: tuple[int, int], witness: str) -> None:
        super().__init__(
            "comparing the log with what this node had acknowledged",
            f"the log ends at entry {held[1]} in term {held[0]}; {witness} remembers that this node"
            f" acknowledged entry {acknowledged[1]} in term {acknowledged[0]}: the disk holds an"
            " older copy",
            "start the node with an empty data directory; its peers have the data",
        )
        self.held = held
        self.acknowledged = acknowledged


class LogDiverged(StorageError):
    """This node has committed entries that the other nodes have lost and replaced.

    This happens if the other nodes formed a majority while one of them had an older copy of its
    disk. This node may have the last copy of acknowledged writes, so keep its data. The node must
    not start again with these data, because a snapshot of the leader could overwrite them.

    :param own: the index and the term of a committed entry of this node.
    :param other: the index and the term of the entry that contradicts it.
    :param holder: the id of the node that has the other entry.
    :param commit: the commit index of this node.
    """

    def __init__(
        self, own: tuple[int, int], other: tuple[int, int], holder: str, commit: int
    ) -> None:
        super().__init__(
            "comparing the log with that of the cluster",
            f"this node has committed entry {own[0]} in term {own[1]}, but {holder} has entry"
            f" {other[0]} in term {other[1]}: the cluster has lost acknowledged entries that this"
            f" node still has, up to entry {commit}",
            "keep the data of this node",
        )
        self.holder = holder
        self.commit = commit


class DirectoryLocked(StorageError):
    """Another process uses the data directory."""


class IdentityMismatch(StorageError):
    """The data directory belongs to another node or another cluster."""


class StorageVersion(StorageError):
    """A newer version of the program wrote the data, or the SQLite library is too old."""


class MachineFailed(RaftError):
    """The state machine raised an exception while it applied entries. The node stops, because it
    must not skip these entries.

    :param index: the index of the first of these entries.
    """

    outcome = Outcome.UNKNOWN

    def __init__(self, index: int, cause: BaseException) -> None:
        super().__init__(f"the state machine failed at index {index}: {cause!r}")
        self.index = index


class EntryUnknown(RaftError):
    """A state machine raises this error for an entry that only a newer version of the program can
    apply. The node keeps running, but applies neither this entry nor later ones.

    :param index: the index of the entry.
    :param reason: what the entry needs, as text.
    :param results: the results of the earlier entries in the same batch. The sequence may be empty
        if no caller waits for these results.
    """

    outcome = Outcome.UNKNOWN

    def __init__(self, index: int, reason: str, results: Sequence[bytes] = ()) -> None:
        super().__init__(f"entry {index} is {reason}")
        self.index = index
        self.results = results


class InvariantViolation(RaftError):
    """The node is in an impossible state because of a bug. It stops, because it can't continue
    safely.
    """

    outcome = Outcome.UNKNOWN
