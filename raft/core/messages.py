"""Raft's peer-to-peer messages, as frozen dataclasses.

Every message contains the sender, the recipient and the sender's term. A message with impossible
values can't be created, because the constructors raise :class:`~raft.errors.MalformedMessage`.

The docstring of each class has three fields. ``sent by`` names the roles that send the message.
``acted on by`` names the roles that handle the message; other roles ignore it. ``after`` names what
must be durable or done before the message is sent.

The messages in :data:`CONTROL` are small and must arrive quickly, so a transport sends them
separately from all other messages, which can be large.
"""

from dataclasses import dataclass

from raft.core.model import NUMBER_MAX, Boundary, Entry, Label, NodeId, Position
from raft.errors import MalformedMessage

LEASE_MS_MAX = 60_000
"""The longest lease that a heartbeat can claim, so that a corrupt one can't block elections."""


@dataclass(frozen=True, slots=True)
class _Base:
    sender: NodeId
    to: NodeId
    term: int

    def __post_init__(self) -> None:
        if not self.sender or not self.to:
            raise MalformedMessage(f"the {type(self).__name__} has no sender or no recipient")
        if self.sender == self.to:
            raise MalformedMessage(
                f"the {type(self).__name__} of {self.sender} is addressed to itself"
            )
        if not 0 <= self.term < NUMBER_MAX:
            raise MalformedMessage(
                f"the {type(self).__name__} has term {self.term}; a term must be from 0 to"
                f" {NUMBER_MAX - 1}"
            )


@dataclass(frozen=True, slots=True)
class PreVoteRequest(_Base):
    """A poll to see whether the sender could win an election (dissertation, section 9.6).

    ``term`` is the sender's current term plus 1.

    :sent by: pre-candidate
    :acted on by: every role
    :after: nothing
    """

    last_index: int
    last_term: int


@dataclass(frozen=True, slots=True)
class PreVoteResponse(_Base):
    """A nonbinding response to a :class:`PreVoteRequest`.

    ``term`` is the requested term if the pre-vote is granted, or the voter's own term otherwise.

    :sent by: every role
    :acted on by: pre-candidate
    :after: nothing
    """

    granted: bool


@dataclass(frozen=True, slots=True)
class VoteRequest(_Base):
    """The RequestVote RPC (paper, figure 2).

    ``transfer`` is set during a leadership transfer, and lets recipients vote even if they
    recently heard from the leader.

    :sent by: candidate
    :acted on by: every role
    :after: the candidate's term and its vote for itself are durable
    """

    last_index: int
    last_term: int
    transfer: bool = False


@dataclass(frozen=True, slots=True)
class VoteResponse(_Base):
    """A response that grants or rejects a :class:`VoteRequest`.

    :sent by: every role
    :acted on by: candidate
    :after: the voter's term and vote are durable; a request from an earlier term is rejected
        without waiting
    """

    granted: bool


@dataclass(frozen=True, slots=True)
class AppendRequest(_Base):
    """The AppendEntries RPC (paper, figure 2).

    An empty request probes for a matching entry or announces the commit index.

    :param labels: each entry's :data:`~raft.core.model.Label`.
    :sent by: leader
    :acted on by: follower, pre-candidate, candidate
    :after: nothing; the leader writes the entries to its own disk at the same time
    """

    previous_index: int
    previous_term: int
    entries: tuple[Entry, ...]
    commit: int
    labels: tuple[Label, ...]

    def __post_init__(self) -> None:
        _Base.__post_init__(self)
        if len(self.labels) != len(self.entries):
            raise MalformedMessage(
                f"the AppendRequest has {len(self.labels)} labels for {len(self.entries)} entries"
            )
        if self.previous_index < 0 or self.previous_term < 0 or self.commit < 0:
            raise MalformedMessage("the AppendRequest has a negative index or term")
        if self.previous_index >= NUMBER_MAX:
            raise MalformedMessage(
                f"the AppendRequest follows entry {self.previous_index}; an index must be below"
                f" {NUMBER_MAX}"
            )
        if self.previous_term > self.term:
            raise MalformedMessage(
                f"the AppendRequest has term {self.term}, but follows an entry of the later term"
                f" {self.previous_term}"
            )
        expected, term = self.previous_index, self.previous_term
        for entry in self.entries:
            expected += 1
            if entry.index != expected or not term <= entry.term <= self.term:
                raise MalformedMessage(
                    f"the AppendRequest has entry {entry.index} of term {entry.term}; the next"
                    f" entry must be {expected}, of a term from {term} to {self.term}"
                )
            term = entry.term


@dataclass(frozen=True, slots=True)
class AppendAccepted(_Base):
    """A successful response to an append or snapshot.

    The sender's log is durable and matches the leader's through ``match_index``.

    :sent by: follower
    :acted on by: leader
    :after: the term is durable, and so is the log up to ``match_index`` (or a snapshot that
        replaces this part of the log)
    """

    match_index: int


@dataclass(frozen=True, slots=True)
class AppendRejected(_Base):
    """A response to an append that failed the consistency check at ``rejected_index``.

    :param hint_index: the largest index at which the two logs may still agree.
    :param hint_term: the term of the sender's entry at ``hint_index``. The leader uses this term to
        skip all entries of a conflicting term in one round trip (paper, section 5.3, end).
    :sent by: every role
    :acted on by: leader
    :after: nothing
    """

    rejected_index: int
    hint_index: int
    hint_term: int


@dataclass(frozen=True, slots=True)
class Heartbeat(_Base):
    """A message that maintains leadership and confirms reads (dissertation, section 6.4).

    ``commit`` is the leader's commit index, which may be beyond the recipient's log. ``round`` is
    a sequence number. Pending reads are served once a quorum acknowledges their round.

    :param lease_ms: how long the recipient must withhold its vote if it responds, even if the
        leader then seems dead.
    :sent by: leader
    :acted on by: follower, pre-candidate, candidate
    :after: nothing
    """

    commit: int
    round: int
    lease_ms: int

    def __post_init__(self) -> None:
        _Base.__post_init__(self)
        if not 0 <= self.lease_ms <= LEASE_MS_MAX:
            raise MalformedMessage(
                f"the Heartbeat has a lease of {self.lease_ms} ms; it must be from 0 to"
                f" {LEASE_MS_MAX}"
            )


@dataclass(frozen=True, slots=True)
class HeartbeatResponse(_Base):
    """A response that echoes the ``round`` of a :class:`Heartbeat`.

    Round 0 rejects a heartbeat or snapshot from a stale leader.

    :sent by: every role
    :acted on by: leader
    :after: nothing
    """

    round: int


@dataclass(frozen=True, slots=True)
class InstallSnapshot(_Base):
    """The InstallSnapshot RPC (paper, section 7), for followers that need compacted entries.

    The transport streams the snapshot data first, and then delivers this message.

    :sent by: leader
    :acted on by: follower, pre-candidate, candidate
    :after: the driver has sent the snapshot data
    """

    boundary: Boundary

    def __post_init__(self) -> None:
        _Base.__post_init__(self)
        if not 1 <= self.boundary.index < NUMBER_MAX or not 0 <= self.boundary.term <= self.term:
            raise MalformedMessage(
                f"the InstallSnapshot of term {self.term} has a snapshot at index"
                f" {self.boundary.index} of term {self.boundary.term}, which is impossible"
            )


@dataclass(frozen=True, slots=True)
class TimeoutNow(_Base):
    """An instruction to start an election immediately (dissertation, section 3.10).

    The leader sends this to complete a leadership transfer.

    :param round: the last round of heartbeats that the recipient answered before the leader sent
        this message. If the recipient received that round more than an election timeout ago, this
        message is late, and the recipient ignores it. A round of 0 skips this check.
    :sent by: leader
    :acted on by: follower, pre-candidate, candidate
    :after: nothing
    """

    round: int = 0


@dataclass(frozen=True, slots=True)
class ProposeRequest(_Base):
    """A batch of commands forwarded to the leader, with at-most-once delivery.

    ``context`` is the follower's request ID. The leader only appends the batch in ``term``.

    :sent by: follower
    :acted on by: every role
    :after: nothing
    """

    context: int
    commands: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class CancelRequest(_Base):
    """A request never to append a forwarded batch that seems to have been lost.

    If the batch isn't in its log, the leader agrees with a :class:`ProposeResponse` that allows a
    retry. Otherwise, it ignores the request.

    :param context: the batch's request ID.
    :param checked: the index up to which the sender knows that the log doesn't contain the batch.
    :sent by: follower
    :acted on by: leader
    :after: nothing
    """

    context: int
    checked: int


@dataclass(frozen=True, slots=True)
class ProposeResponse(_Base):
    """The result of a forwarded batch, or an error.

    :param results: the state machine's results, one for each command; empty when ``error`` is set.
    :param error: the error message, or an empty string on success.
    :param unknown: whether the batch may have taken effect in spite of the error.
    :param retry: whether the batch may be proposed again. If True, the batch had no effect, because
        it was canceled, or the sender isn't the leader of its term or is transferring leadership.
    :sent by: every role
    :acted on by: the driver that forwarded the batch
    :after: nothing; a response with results is sent by the driver after the batch is committed and
        applied
    """

    context: int
    results: tuple[bytes, ...]
    error: str = ""
    unknown: bool = False
    retry: bool = False


@dataclass(frozen=True, slots=True)
class ReadIndexRequest(_Base):
    """A follower's request for a read index (dissertation, section 6.4).

    :sent by: follower
    :acted on by: every role
    :after: nothing
    """

    context: int


@dataclass(frozen=True, slots=True)
class ReadIndexResponse(_Base):
    """The response to a :class:`ReadIndexRequest`.

    ``index`` is 0 if the sender isn't the leader or couldn't confirm its leadership.

    :sent by: every role
    :acted on by: follower
    :after: a quorum has answered a round of heartbeats that began after the request
    """

    context: int
    index: int


@dataclass(frozen=True, slots=True)
class PositionNotice(_Base):
    """A broadcast of each member's last acknowledged term and index.

    Members store these positions so that a restarted peer can check its disk for data loss.

    :sent by: leader
    :acted on by: follower, pre-candidate, candidate
    :after: nothing
    """

    positions: tuple[Position, ...]

    def __post_init__(self) -> None:
        _Base.__post_init__(self)
        for node, term, index in self.positions:
            if not (node and 0 <= term <= self.term and 0 <= index < NUMBER_MAX):
                raise MalformedMessage(
                    f"the PositionNotice of term {self.term} has an invalid position: node"
                    f" {node!r}, index {index}, term {term}"
                )


@dataclass(frozen=True, slots=True)
class PositionRequest(_Base):
    """A starting node's query for the last term and index that it acknowledged.

    The node doesn't participate in the cluster until enough members have responded.

    :param context: a random number that the sender chooses at each start. The response contains the
        same number.
    :sent by: every role
    :acted on by: every role
    :after: nothing
    """

    context: int


@dataclass(frozen=True, slots=True)
class PositionResponse(_Base):
    """The last term and index that the sender knows the recipient to have acknowledged.

    :param position_term: the term of the recipient's last acknowledgment; 0 if unknown.
    :param position_index: the last index that the recipient had acknowledged; 0 if unknown.
    :param commit_index: the index of an entry that the sender knows to be committed. The recipient
        compares this entry with its own log. The index is 0 if the sender names no entry.
    :param commit_term: the term of the entry at ``commit_index``.
    :sent by: every role
    :acted on by: every role
    :after: nothing
    """

    context: int
    position_term: int
    position_index: int
    commit_index: int = 0
    commit_term: int = 0


Message = (
    PreVoteRequest
    | PreVoteResponse
    | VoteRequest
    | VoteResponse
    | AppendRequest
    | AppendAccepted
    | AppendRejected
    | Heartbeat
    | HeartbeatResponse
    | InstallSnapshot
    | TimeoutNow
    | ProposeRequest
    | CancelRequest
    | ProposeResponse
    | ReadIndexRequest
    | ReadIndexResponse
    | PositionNotice
    | PositionRequest
    | PositionResponse
)

CONTROL: tuple[type, ...] = (
    PreVoteRequest,
    PreVoteResponse,
    VoteRequest,
    VoteResponse,
    Heartbeat,
    HeartbeatResponse,
    TimeoutNow,
    ReadIndexRequest,
    ReadIndexResponse,
    PositionRequest,
    PositionResponse,
)
"""Messages that must not wait behind bulk data."""
