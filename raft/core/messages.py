"""The messages between nodes, with one frozen dataclass for each kind of message.

Every message contains the sender, the recipient and the sender's term. A message with impossible
values can't be created, because the constructors raise :class:`~raft.errors.MalformedMessage`.

The docstring of each class has three fields. ``sent by`` names the roles that send the message.
``acted on by`` names the roles that handle the message; other roles ignore it. ``after`` names what
must be durable or done before the message is sent.

The messages in :data:`CONTROL` are small and must arrive quickly. So a transport sends them
separately from all other messages, which can be large.
"""

from dataclasses import dataclass

from raft.core.model import NUMBER_MAX, Boundary, Entry, NodeId, Position
from raft.errors import MalformedMessage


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
    """Asks whether the recipient would vote for the sender in ``term`` (pre-vote; dissertation,
    section 9.6). ``term`` is the sender's own term plus 1.

    :sent by: pre-candidate
    :acted on by: every role
    :after: nothing
    """

    last_index: int
    last_term: int


@dataclass(frozen=True, slots=True)
class PreVoteResponse(_Base):
    """The response to a :class:`PreVoteRequest`. A granted pre-vote does not oblige the voter to
    grant the vote later. ``term`` is the requested term if the pre-vote is granted, and otherwise
    the voter's own term.

    :sent by: every role
    :acted on by: pre-candidate
    :after: nothing
    """

    granted: bool


@dataclass(frozen=True, slots=True)
class VoteRequest(_Base):
    """Asks the recipient for its vote (RequestVote in the paper, figure 2). ``transfer`` marks a
    candidate that the leader has chosen as its successor. Voters may vote for such a candidate even
    while they still hear from the leader.

    :sent by: candidate
    :acted on by: every role
    :after: the candidate's term and its vote for itself are durable
    """

    last_index: int
    last_term: int
    transfer: bool = False


@dataclass(frozen=True, slots=True)
class VoteResponse(_Base):
    """The response to a :class:`VoteRequest`: a vote, or a refusal.

    :sent by: every role
    :acted on by: candidate
    :after: the voter's term and vote are durable; a request from an earlier term is refused at once
    """

    granted: bool


@dataclass(frozen=True, slots=True)
class AppendRequest(_Base):
    """Sends entries for the recipient's log (AppendEntries in the paper, figure 2). A message
    without entries checks whether the logs agree, or announces a commit index.

    :sent by: leader
    :acted on by: follower, pre-candidate, candidate
    :after: nothing; the leader writes the entries to its own disk at the same time
    """

    previous_index: int
    previous_term: int
    entries: tuple[Entry, ...]
    commit: int

    def __post_init__(self) -> None:
        _Base.__post_init__(self)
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
    """Confirms that the sender has the same entries as the leader up to ``match_index``, and that
    these entries are durable on the sender's disk. This message is also the response to a snapshot.

    :sent by: follower
    :acted on by: leader
    :after: the term is durable, and so is the log up to ``match_index`` (or a snapshot that
        replaces this part of the log)
    """

    match_index: int


@dataclass(frozen=True, slots=True)
class AppendRejected(_Base):
    """The sender refuses an append, because its log does not match the leader's log at
    ``rejected_index``.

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
    """Tells the recipient that the leader is alive. ``commit`` is the lower of two indexes: the
    leader's commit index, and the last index that the recipient has acknowledged. ``round`` is the
    number of the heartbeat round. The leader serves waiting reads when a quorum has answered a
    round (dissertation, section 6.4).

    :sent by: leader
    :acted on by: follower, pre-candidate, candidate
    :after: nothing
    """

    commit: int
    round: int


@dataclass(frozen=True, slots=True)
class HeartbeatResponse(_Base):
    """The response to a :class:`Heartbeat`, with the same ``round``. A response with ``round`` 0
    refuses a heartbeat or a snapshot from a leader of an earlier term.

    :sent by: every role
    :acted on by: leader
    :after: nothing
    """

    round: int


@dataclass(frozen=True, slots=True)
class InstallSnapshot(_Base):
    """Tells the recipient to install a snapshot, because the leader no longer has the entries that
    the recipient needs. The transport delivers this message after all data of the snapshot have
    arrived.

    :sent by: leader
    :acted on by: follower, pre-candidate, candidate
    :after: the driver has sent all data of the snapshot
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
    """The leader transfers its leadership to the recipient, which starts an election at once
    (dissertation, section 3.10).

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
    """A batch of commands that a follower forwards to the leader. The follower never sends the same
    batch twice. ``context`` is the number by which the follower identifies the batch.

    :sent by: follower
    :acted on by: every role
    :after: nothing
    """

    context: int
    commands: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class ProposeResponse(_Base):
    """The result of a forwarded batch, or an error.

    :param results: the state machine's results, one for each command; empty when ``error`` is set.
    :param error: the reason why there are no results; empty if there are results.
    :param unknown: whether the batch may have taken effect in spite of the error.
    :param retry: whether the batch may be proposed again. If True, the batch had no effect, because
        the sender does not lead or is transferring its leadership.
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
    """A follower asks the leader for an index at which a linearizable read may be served
    (dissertation, section 6.4).

    :sent by: follower
    :acted on by: every role
    :after: nothing
    """

    context: int


@dataclass(frozen=True, slots=True)
class ReadIndexResponse(_Base):
    """The response to a :class:`ReadIndexRequest`. ``index`` is 0 if the sender does not lead, or
    could not confirm that it still leads.

    :sent by: every role
    :acted on by: follower
    :after: a quorum has answered a round of heartbeats that began after the request
    """

    context: int
    index: int


@dataclass(frozen=True, slots=True)
class PositionNotice(_Base):
    """Tells the recipient how much of the log each member has acknowledged. Every member stores
    this information, so that it can tell a restarted node whether that node's disk has lost
    entries.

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
    """The sender was restarted, and asks how much of the log it had acknowledged before the
    restart. Until enough members have answered, the sender does not take part in the cluster.

    :param context: a random number that the sender chooses at each start. The response contains the
        same number.
    :sent by: every role
    :acted on by: every role
    :after: nothing
    """

    context: int


@dataclass(frozen=True, slots=True)
class PositionResponse(_Base):
    """The response to a :class:`PositionRequest`: how much of the log the recipient had
    acknowledged, as far as the sender knows.

    :param position_term: the term of the recipient's last acknowledgement; 0 if unknown.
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
