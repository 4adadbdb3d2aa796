"""A simulated disk that loses unsynced data in a crash.

Writes are queued as transactions. An fsync takes virtual time and persists everything that was
queued when it started (group commit). A crash discards the queue, although a prefix of an
in-progress fsync may survive without the node knowing.
"""

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from raft.core.model import Boundary, Entry, HardState, Position
from raft.core.ready import Ready
from raft.testing.sim.machine import State


class DiskBackup(NamedTuple):
    """A point-in-time backup of a node's disk."""

    boundary: Boundary
    entries: tuple[Entry, ...]
    hard_state: HardState
    state: State
    positions: tuple[Position, ...]

    @property
    def position(self) -> tuple[int, int]:
        """The current term and the last log index, as stored in this backup of a disk."""
        last_term = self.entries[-1].term if self.entries else self.boundary.term
        return max(self.hard_state.term, last_term), self.boundary.index + len(self.entries)


class Disk:
    """The durable data of one node, and its queued writes.

    :param boundary: the index, term, and configuration with which a new node's log begins.
    :param sync_ms: returns a random duration of a sync; its argument says whether the sync installs
        a snapshot.
    :param after: schedules a call, which a crash of the node must cancel.
    :param persisted: called with each group of transactions that has become durable.
    """

    def __init__(
        self,
        boundary: Boundary,
        *,
        sync_ms: Callable[[bool], int],
        after: Callable[..., None],
        persisted: Callable[[list[tuple[Ready, State | None]]], None],
    ) -> None:
        self.boundary = boundary
        self.entries: list[Entry] = []
        self.hard_state = HardState()
        self.positions: tuple[Position, ...] = ()
        self.state = State(boundary.index, 0)
        """The state that survives a power loss; never behind ``boundary``."""
        self.lies = False
        """Whether the disk acknowledges fsyncs without writing. The checkers must catch this."""
        self._sync_ms = sync_ms
        self._after = after
        self._persisted = persisted
        self._queue: deque[tuple[Ready, State | None]] = deque()
        self._syncing_count = 0

    @property
    def last_index(self) -> int:
        """Index of the last durable entry."""
        return self.boundary.index + len(self.entries)

    def term_at(self, index: int) -> int | None:
        """Return the term of a durable entry, or None if the disk does not have it."""
        offset = index - self.boundary.index
        if offset <= 0:
            return self.boundary.term if offset == 0 else None
        return self.entries[offset - 1].term if offset <= len(self.entries) else None

    def holds(self, index: int, term: int) -> bool:
        """Return whether a committed entry is durable here, either in the log or compacted."""
        return index < self.boundary.index or self.term_at(index) == term

    @property
    def idle(self) -> bool:
        """Whether everything written is durable."""
        return not self._queue

    def submit(self, ready: Ready, state: State | None) -> None:
        """Queue the writes in ``ready``. ``state`` is the content of its snapshot, if any."""
        self._queue.append((ready, state))
        if not self._syncing_count:
            self._start_sync()

    def compact(self, boundary: Boundary) -> None:
        """Remove the entries up to ``boundary.index``. The removal is durable without a sync."""
        del self.entries[: boundary.index - self.boundary.index]
        self.boundary = boundary

    def copy(self) -> DiskBackup:
        """Return a copy of the durable data."""
        return DiskBackup(
            self.boundary, tuple(self.entries), self.hard_state, self.state, self.positions
        )

    def roll_back(self, copy: DiskBackup) -> None:
        """Replace the contents with an earlier copy. The node must be down."""
        self.boundary, self.entries, self.hard_state, self.state, self.positions = (
            copy.boundary,
            list(copy.entries),
            *copy[2:],
        )

    def crash(self, survive: Callable[[int], int]) -> tuple[int, bool]:
        """Discard unsynced data.

        :param survive: takes the number of transactions in the current fsync, and returns how many
            of them reach the disk.
        :returns: the number of lost transactions, and whether any of them was a snapshot install.
        """
        surviving_count = survive(self._syncing_count)
        for _ in range(surviving_count):
            self._write(*self._queue.popleft())
        lost = len(self._queue)
        installing = any(ready.snapshot is not None for ready, _ in self._queue)
        self._queue.clear()
        self._syncing_count = 0
        return lost, installing

    def _start_sync(self) -> None:
        self._syncing_count = len(self._queue)
        if self._syncing_count:
            writes = any(ready.must_persist for ready, _ in self._queue)
            installs = any(ready.snapshot is not None for ready, _ in self._queue)
            self._after(self._sync_ms(installs) if writes else 0, self._finish_sync)

    def _finish_sync(self) -> None:
        group = [self._queue.popleft() for _ in range(self._syncing_count)]
        if not self.lies:
            for ready, state in group:
                self._write(ready, state)
        self._syncing_count = 0
        self._start_sync()
        self._persisted(group)

    def _write(self, ready: Ready, state: State | None) -> None:
        if ready.snapshot is not None and state is not None:
            self.boundary = ready.snapshot
            self.entries = []
            self.state = state
        if ready.hard_state is not None:
            self.hard_state = ready.hard_state
        if ready.positions is not None:
            self.positions = ready.positions
        if ready.entries:
            del self.entries[ready.entries[0].index - self.boundary.index - 1 :]
            self.entries.extend(ready.entries)
