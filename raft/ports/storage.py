"""Storage interfaces for the log, node metadata, and snapshots."""

from collections.abc import Callable
from typing import NamedTuple, Protocol

from raft.core.model import Boundary, Entry, HardState

POSITIONS_RECORD = "raft-positions"
"""The :class:`StableStore` record that holds each member's last acknowledged log position."""

OWNER_RECORD = "raft-owner"
"""The :class:`StableStore` record in which :func:`raft.open_node` stores the node and cluster IDs,
as a JSON array. If it's missing or empty, the next node to open the directory becomes its owner.
"""

SnapshotCheck = Callable[[Callable[[int], bytes]], None]
"""A validator that raises an exception to discard a snapshot. It's passed a ``read(n)`` function
that returns up to ``n`` bytes, or ``b""`` at the end.
"""

Records = tuple[tuple[str, bytes], ...]
"""Named records to write to a :class:`StableStore`, each as (name, value)."""


class WriteBatch(NamedTuple):
    """Changes to persist atomically.

    :param hard_state: the new hard state, or None if it's unchanged.
    :param entries: contiguous entries that overwrite the log from ``entries[0].index`` onward.
    :param records: (name, value) pairs to set in the :class:`StableStore`.
    """

    hard_state: HardState | None = None
    entries: tuple[Entry, ...] = ()
    records: Records = ()


class LoadedLog(NamedTuple):
    """The log as read from disk: the last compacted entry (``boundary``) and all later entries."""

    boundary: Boundary
    entries: tuple[Entry, ...]


class LogStore(Protocol):
    """Durable log storage, used by one thread at a time.

    Changes must survive a power loss once a call returns. Any method can raise
    :class:`raft.errors.StorageFailed`. Don't use the store after that, because a failed fsync can't
    be retried safely.
    """

    def load(self) -> LoadedLog:
        """Read and verify the whole log.

        :raises StorageCorrupt: if a checksum is wrong or an entry is missing.
        """
        ...

    def write(self, batch: WriteBatch) -> None:
        """Persist the whole batch in one transaction (paper, figure 2)."""
        ...

    def compact(self, boundary: Boundary) -> None:
        """Remove the entries up to and including ``boundary.index``, and keep the later ones."""
        ...

    def erase(self) -> bool:
        """Incrementally scrub compacted and overwritten entries from the underlying files.

        Each call does a small amount of work, and other calls may be interleaved.

        :returns: True once there's nothing left to scrub.
        """
        ...

    def reset(self, boundary: Boundary, hard_state: HardState, records: Records = ()) -> None:
        """Atomically replace the log with an empty one that starts after ``boundary``.

        Called after installing a snapshot that doesn't match the log.

        :param records: (name, value) pairs to set in the :class:`StableStore` in the same
            transaction.
        """
        ...

    def close(self) -> None:
        """Release the files. Idempotent."""
        ...


class StableStore(Protocol):
    """Durable storage for the hard state and other node metadata.

    The threading, durability, and error requirements of :class:`LogStore` also apply here. One
    class can implement both interfaces to write entries and records in a single transaction.
    """

    def hard_state(self) -> HardState:
        """Read and verify the hard state, or return ``HardState()`` if the store is new."""
        ...

    def get(self, name: str) -> bytes | None:
        """Read and verify a named record, or return None if it doesn't exist."""
        ...

    def put(self, name: str, value: bytes) -> None:
        """Write a named record durably."""
        ...


class SnapshotSource(Protocol):
    """A stored snapshot, open for reading."""

    @property
    def boundary(self) -> Boundary:
        """The snapshot's last included index, term, and configuration."""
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
        """Read up to ``length`` bytes at ``offset``, returning ``b""`` at the end."""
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
        """Make the snapshot durable and visible to :meth:`SnapshotStore.latest`.

        :param checksum: the expected SHA-256 checksum, or None to skip verification.
        :param check: a validator to run first. If it raises, the snapshot is discarded and the
            exception propagates.
        :raises StorageCorrupt: if the checksum doesn't match. The snapshot is discarded.
        """
        ...

    def abort(self) -> None:
        """Discard the snapshot. After ``commit`` or another ``abort``, this call has no effect."""
        ...


class SnapshotStore(Protocol):
    """Thread-safe snapshot storage. Committing a snapshot deletes all older ones."""

    def create(self, boundary: Boundary) -> SnapshotSink:
        """Return a sink for writing a new snapshot that ends at ``boundary``."""
        ...

    def latest(self) -> SnapshotSource | None:
        """Open the latest valid snapshot, or return None. The caller must close it."""
        ...

    def clear(self) -> None:
        """Delete all committed snapshots, including corrupt ones."""
        ...
