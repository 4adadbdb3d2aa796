"""The Ready: an object with all work that the core gives to its driver in one step.

The driver must do the following for each :class:`Ready`, and handle the Readies in order:

1. Send :attr:`Ready.messages` at once. They depend only on data that are already durable.
2. Persist ``snapshot``, ``hard_state`` and ``entries`` in one step. Then send
   :attr:`Ready.messages_after_persist` and call ``advance(number)``. If one transaction writes the
   data of several Readies, call ``advance`` only for the last of them.
3. Apply the entries in ``committed`` to the state machine, in order, and report the last index with
   ``applied_to``. These entries are already durable on this node.
4. Use ``appended`` and ``reads`` to answer waiting callers, and pass the ``observations`` to the
   application.
5. Write ``positions`` to the disk. No message has to wait for this write.

The paper requires that a node responds only after it has updated its stable storage (figure 2).
This is why a Ready has two separate lists of messages.
"""

from dataclasses import dataclass

from raft.core.messages import Message
from raft.core.model import Boundary, Configuration, Entry, HardState, NodeId, Position
from raft.core.roles import Role


@dataclass(frozen=True, slots=True)
class Appended:
    """Proposals that became entries of this leader's log.

    :param origin: the node at which a caller made the proposals: this node, or a follower that has
        forwarded the proposals to this node.
    :param context: the number by which the origin identifies the batch of proposals.
    :param first_index: the index of the first entry. The other entries follow without a gap.
    """

    origin: NodeId
    context: int
    first_index: int
    count: int
    term: int


@dataclass(frozen=True, slots=True)
class ReadState:
    """The response to a read request. The read may be served once this node has applied the entry
    at ``index``. An index of 0 means that the read was refused.
    """

    context: int
    index: int


@dataclass(frozen=True, slots=True)
class LeaderChanged:
    """This node has a new leader, or has lost contact with its leader. In the second case,
    ``leader`` is None.
    """

    leader: NodeId | None
    term: int


@dataclass(frozen=True, slots=True)
class RoleChanged:
    """This node changed its role. ``reason`` is a text for log lines."""

    role: Role
    term: int
    reason: str


@dataclass(frozen=True, slots=True)
class ConfigurationChanged:
    """Another configuration has taken effect on this node. This can happen before the configuration
    is committed.
    """

    configuration: Configuration
    index: int


@dataclass(frozen=True, slots=True)
class PeerContact:
    """The leader has changed how it sends its log to a peer. The new state is ``probe``,
    ``replicate`` or ``snapshot`` (see :mod:`raft.core.progress`).
    """

    peer: NodeId
    state: str


@dataclass(frozen=True, slots=True)
class SnapshotMoved:
    """Something has happened to a snapshot or to the log. ``event`` is ``sent`` (a peer has
    received a snapshot), ``lost`` (a snapshot did not reach a peer), ``installed`` (this node has
    installed a snapshot) or ``compacted`` (this node has compacted its log).
    """

    event: str
    index: int
    peer: NodeId | None = None


@dataclass(frozen=True, slots=True)
class CommitStalled:
    """This leader has been unable to finish entries for ``disk_stall_ms``. ``cause`` is ``disk`` if
    the entries wait for its own disk. It is ``quorum`` if the followers answer heartbeats,
    but no quorum stores the entries.
    """

    cause: str


@dataclass(frozen=True, slots=True)
class OlderCopyNoticed:
    """This node has started from an older copy of its disk, and has learned that too late to stop.
    Its log ended at ``last_index``, but ``witness`` remembers that it had acknowledged
    ``acknowledged_index``. The cluster may have lost the entries in between.
    """

    witness: NodeId
    last_index: int
    acknowledged_index: int


Observation = (
    LeaderChanged
    | RoleChanged
    | ConfigurationChanged
    | PeerContact
    | SnapshotMoved
    | CommitStalled
    | OlderCopyNoticed
)


@dataclass(frozen=True, slots=True)
class Ready:
    """One unit of work that the core gives to its driver: data to write, messages to send and
    entries to apply. The module's docstring gives the order of these steps.

    Invariants: ``entries`` are contiguous, and replace everything that the log store has from
    ``entries[0].index`` on; every entry of ``committed`` is durable on this node; ``number``
    increases by 1 with each Ready.
    """

    number: int
    hard_state: HardState | None = None
    entries: tuple[Entry, ...] = ()
    snapshot: Boundary | None = None
    messages: tuple[Message, ...] = ()
    messages_after_persist: tuple[Message, ...] = ()
    committed: tuple[Entry, ...] = ()
    appended: tuple[Appended, ...] = ()
    reads: tuple[ReadState, ...] = ()
    observations: tuple[Observation, ...] = ()
    positions: tuple[Position, ...] | None = None

    @property
    def must_persist(self) -> bool:
        """Whether the driver must write a hard state, entries or a snapshot."""
        return self.hard_state is not None or bool(self.entries) or self.snapshot is not None
