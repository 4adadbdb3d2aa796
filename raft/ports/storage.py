"""The interfaces for data on disk: the log, records about the node, and snapshots."""

from collections.abc import Callable
from typing import NamedTuple, Protocol

from raft.core.model import Boundary, Entry, HardState

POSITIONS_RECORD = "raft-positions"
"""The name of a record in the :class:`StableStore`. It contains how much of the log each member has
acknowledged.
"""

SnapshotCheck = Callable[[Callable[[int], bytes]], None]
"""A function that checks a snapshot before it is stored. Its argument is a function
``read(count)``, which returns at most ``count`` of the snapshot's next bytes, and an empty result
at the end. The check raises an exception if the snapshot must be discarded.
"""

Records = tuple[tuple[str, bytes], ...]
"""Named records to write to a :class:`StableStore`, each as (name, value)."""


class WriteBatch(NamedTuple):
    """The data for one write to the disk. Either all of the data become durable, or none.

    :param hard_state: the new hard state, or None if it is unchanged.
    :param entries: contiguous entries. They replace all entries in the log from
        ``entries[0].index`` on.
    :param records: (name, value) pairs for the :class:`StableStore`. Other names keep their values.
    """

    hard_state: HardState | None = None
    entries: tuple[Entry, ...] = ()
    records: Records = ()


class LoadedLog(NamedTuple):
    """The log as read from disk: the last compacted entry (``boundary``) and all later entries."""

    boundary: Boundary
    entries: tuple[Entry, ...]


class LogStore(Protocol):
    """The durable log. Only one thread at a time uses it. When a call returns, its effect survives
    a power loss.

    Every method raises :class:`raft.errors.StorageFailed` when the disk fails. After this error,
    the store must not be used any more, because a failed sync must never be tried again.
    """

    def load(self) -> LoadedLog:
        """Read and verify the whole log.

        :raises StorageCorrupt: when a checksum is wrong or an entry is missing.
        """
        ...

    def write(self, batch: WriteBatch) -> None:
        """Make the batch durable in one transaction. Hard state and entries must become durable
        together (paper, figure 2).
        """
        ...

    def compact(self, boundary: Boundary) -> None:
        """Remove the entries up to and including ``boundary.index``, and keep the later ones."""
        ...

    def erase(self) -> bool:
        """Do one short step towards removing the bytes of all compacted and replaced entries from
        the files. Other calls may come between two steps.

        :returns: True if no file contains these bytes any more.
        """
        ...

    def reset(self, boundary: Boundary, hard_state: HardState, records: Records = ()) -> None:
        """Remove all entries, and let the log begin after ``boundary``, in one transaction. This is
        needed when an installed snapshot does not match the log.

        :param records: (name, value) pairs for the :class:`StableStore`, written in the same
            transaction.
        """
        ...

    def close(self) -> None:
        """Release the files. Idempotent."""
        ...


class StableStore(Protocol):
    """Small records about the node itself. The rules of :class:`LogStore` about threads, durability
    and errors apply here, too. One class may implement :class:`LogStore` and this interface
    together, so that one transaction can write log entries and records.
    """

    def hard_state(self) -> HardState:
        """Read and verify the last hard state that was written. A new store returns
        ``HardState()``.
        """
        ...

    def get(self, name: str) -> bytes | None:
        """Read and verify a named record, such as the id of the node. The result is None if there
        is no such record.
        """
        ...

    def put(self, name: str, value: bytes) -> None:
        """Write a named record durably."""
        ...


class SnapshotSource(Protocol):
    """A stored snapshot, open for reading."""

    @property
    def boundary(self) -> Boundary:
        """The index and term of the last entry in the snapshot, and the configuration at this
        index.
        """
        ...

    @property
    def size(self) -> int:
        """The size in bytes."""
        ...

    @property
    def checksum(self) -> str:
        """The SHA-256 checksum of the snapshot's bytes, in hexadecimal."""
        ...

    def read_at(self, offset: int, length: int) -> bytes:
        """Return at most ``length`` bytes from ``offset``. At the end of the snapshot, the result
        is empty.
        """
        ...

    def close(self) -> None:
        """Release the file. Idempotent."""
        ...


class SnapshotSink(Protocol):
    """A snapshot that is being written. Readers can't see it before ``commit`` returns."""

    @property
    def size(self) -> int:
        """The number of bytes written so far."""
        ...

    def write(self, piece: bytes) -> None:
        """Append bytes to the snapshot."""
        ...

    def commit(self, checksum: str | None = None, check: SnapshotCheck | None = None) -> None:
        """Make the snapshot durable. Before this, :meth:`SnapshotStore.latest` does not return the
        snapshot.

        :param checksum: the SHA-256 checksum that the snapshot must have. None turns this check
            off.
        :param check: a function that checks the whole snapshot before it becomes visible. If the
            function raises an exception, the snapshot is discarded, and ``commit`` raises the same
            exception.
        :raises StorageCorrupt: when the snapshot's checksum differs from ``checksum``. In this
            case, the snapshot is discarded.
        """
        ...

    def abort(self) -> None:
        """Discard the snapshot. After ``commit`` or another ``abort``, this call has no effect."""
        ...


class SnapshotStore(Protocol):
    """Stores snapshots of the whole state, each with its last index, term and configuration. Any
    thread may use the store. When a new snapshot is complete, the store removes all older
    snapshots.
    """

    def create(self, boundary: Boundary) -> SnapshotSink:
        """Begin a snapshot that ends at ``boundary``, and return the sink for its bytes."""
        ...

    def latest(self) -> SnapshotSource | None:
        """Open the newest undamaged snapshot, which the caller must close. The result is None if
        there is no undamaged snapshot.
        """
        ...

    def clear(self) -> None:
        """Remove all complete snapshots, including damaged ones."""
        ...
