"""The in-memory log, holding all entries since the last compaction.

The log is loaded from disk once at startup. These indexes track each entry's progress:

* ``boundary.index``: the last compacted entry.
* ``persisting`` and ``durable``: the last entry passed to the driver to write, and the last
  written.
* ``commit``: the last entry known to be committed.
* ``applying`` and ``applied``: the last entry passed to the driver to apply, and the last applied.

Invariants:

1. Entries are contiguous from the boundary, and their terms never decrease.
2. ``boundary.index <= applied <= applying <= min(commit, durable)``, except that ``applied`` lags
   the boundary during a snapshot install.
3. ``durable <= persisting <= last_index`` and ``commit <= last_index``.
4. Committed entries are only removed by compaction or a snapshot install. Compaction never goes
   past ``applied``.
"""

from collections import deque
from collections.abc import Sequence

from raft.core.model import ENTRY_OVERHEAD_BYTES, Boundary, Entry, Label, entries_size
from raft.errors import InvariantViolation, LogDiverged

INDEX_JUMP_MAX = 2**48
"""How far a message's index can plausibly be ahead of the local log. Committing this many entries
would take 89 years at 100,000 per second.
"""


class RaftLog:
    """The in-memory log, holding every entry since the last compaction.

    :param boundary: metadata for the last compacted entry.
    :param entries: the persisted entries that follow the boundary.
    :param commit: the persisted commit index, which is clamped to the last index.
    :param applied: the state machine's applied index.
    """

    def __init__(
        self, boundary: Boundary, entries: tuple[Entry, ...], commit: int, applied: int
    ) -> None:
        self.boundary = boundary
        self._entries = list(entries)
        self._labels: list[Label] = [None] * len(entries)
        self.bytes = entries_size(entries)
        self.durable = self.persisting = self.last_index
        if applied > self.last_index:
            raise InvariantViolation(
                f"the state machine has applied index {applied}, but the log ends at"
                f" {self.last_index}"
            )
        if applied < boundary.index:
            raise InvariantViolation(
                f"the state machine has applied only index {applied}, but the log begins after"
                f" {boundary.index}"
            )
        self.applied = self.applying = applied
        self.commit = max(min(commit, self.last_index), applied)
        # In-flight writes, as (Ready number, last index written).
        self._writes: deque[tuple[int, int]] = deque()

    @property
    def first_index(self) -> int:
        """The index of the first entry. If the log is empty, the next entry will get this index."""
        return self.boundary.index + 1

    @property
    def last_index(self) -> int:
        """The index of the last entry. For an empty log, the index of the last compacted entry."""
        return self.boundary.index + len(self._entries)

    @property
    def last_term(self) -> int:
        """The term of the last entry. For an empty log, the term of the last compacted entry."""
        return self._entries[-1].term if self._entries else self.boundary.term

    def term_at(self, index: int) -> int | None:
        """Return the term at ``index``, or None if it's before the boundary or past the end."""
        if index == self.boundary.index:
            return self.boundary.term
        position = index - self.boundary.index - 1
        if 0 <= position < len(self._entries):
            return self._entries[position].term
        return None

    def matches(self, index: int, term: int) -> bool:
        """Whether the entry at ``index`` has the given term."""
        return self.term_at(index) == term

    def check_not_diverged(self, index: int, term: int, holder: str) -> None:
        """Check another node's entry for a conflict with this log's committed entries.

        The entry must be committed or come from the current leader. Raft rules out such conflicts
        (paper, section 5.4), so finding one means that a disk has lost data.

        :param holder: the ID of the node that has the entry.
        :raises LogDiverged: if there's a conflict.
        """
        if index - self.last_index > INDEX_JUMP_MAX:
            return  # an implausible index isn't evidence of divergence
        local_index = max(self.boundary.index, min(index, self.commit))
        local_term = self.term_at(local_index) or 0
        # Terms never decrease within a log, so entries with different indexes can be compared, too.
        if (index <= local_index and term > local_term) or (
            index >= local_index and term < local_term
        ):
            raise LogDiverged((local_index, local_term), (index, term), holder, self.commit)

    def is_up_to_date(self, index: int, term: int) -> bool:
        """Return whether a log ending at ``index`` and ``term`` is at least as up to date as ours.

        This is the election restriction (paper, section 5.4.1).
        """
        return (term, index) >= (self.last_term, self.last_index)

    def entries_from(
        self, index: int, bytes_max: int, last: int | None = None
    ) -> tuple[Entry, ...]:
        """Return entries from ``index`` through ``last``, up to ``bytes_max`` bytes.

        The first entry is included even if it exceeds the limit.
        """
        start = index - self.boundary.index - 1
        end = len(self._entries) if last is None else last - self.boundary.index
        if start < 0 or start >= end:
            return ()
        total = 0
        position = start
        while position < end:
            total += len(self._entries[position].data) + ENTRY_OVERHEAD_BYTES
            if total > bytes_max and position > start:
                break
            position += 1
        return tuple(self._entries[start:position])

    def labels_of(self, entries: Sequence[Entry]) -> tuple[Label, ...]:
        """Return the labels of consecutive entries from this log."""
        start = entries[0].index - self.first_index if entries else 0
        return tuple(self._labels[start : start + len(entries)])

    def set_labels(self, index: int, labels: Sequence[Label]) -> None:
        """Label the entries from ``index`` onward."""
        start = index - self.first_index
        self._labels[start : start + len(labels)] = labels

    def may_have_label(self, label: int, after: int) -> bool:
        """Return whether an entry after the index ``after`` has this label or was compacted."""
        return after < self.boundary.index or label in self._labels[after - self.boundary.index :]

    def append(self, entries: tuple[Entry, ...], label: Label = None) -> None:
        """Append entries to the in-memory log, each with the given label."""
        if entries and entries[0].index != self.last_index + 1:
            raise InvariantViolation(
                f"entry {entries[0].index} can't follow entry {self.last_index}, the end of the log"
            )
        self._entries.extend(entries)
        self._labels.extend([label] * len(entries))
        self.bytes += entries_size(entries)

    def merge(self, entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
        """Append a leader's entries, truncating the log at the first conflict (paper, figure 2).

        The caller must have verified that the preceding entry matches.

        :returns: the entries that were added.
        :raises InvariantViolation: if a committed entry conflicts.
        """
        for position, entry in enumerate(entries):
            if entry.index <= self.boundary.index or self.matches(entry.index, entry.term):
                continue
            if entry.index <= self.commit:
                raise InvariantViolation(
                    f"entry {entry.index} of term {entry.term} conflicts with a committed entry"
                    f" (the commit index is {self.commit})"
                )
            if entry.index <= self.last_index:
                self._truncate(entry.index)
            self.append(entries[position:])
            return entries[position:]
        return ()

    def tail_start_index(self, entries_max: int, bytes_max: int) -> int:
        """Return the first index of the longest log suffix that fits within both limits.

        Return ``last_index + 1`` if no entry fits.
        """
        total = 0
        index = self.last_index
        while index > max(self.boundary.index, self.last_index - entries_max):
            total += len(self._entries[index - self.boundary.index - 1].data) + ENTRY_OVERHEAD_BYTES
            if total > bytes_max:
                break
            index -= 1
        return index + 1

    def conflict_hint(self, index: int, term: int) -> tuple[int, int]:
        """Return the (index, term) of the last entry that could match another node's log.

        The other log has ``term`` at ``index`` and doesn't match beyond it. Terms never decrease
        within a log, so entries with a higher term can be skipped. This is etcd/raft's
        ``findConflictByTerm``.
        """
        index = min(index, self.last_index)
        while index > self.boundary.index:
            entry_term = self._entries[index - self.boundary.index - 1].term
            if entry_term <= term:
                return index, entry_term
            index -= 1
        return self.boundary.index, self.boundary.term

    def commit_to(self, index: int) -> bool:
        """Advance the commit index to ``index``, and return whether it increased."""
        if index > self.last_index:
            raise InvariantViolation(
                f"the commit index {index} is beyond {self.last_index}, the end of the log"
            )
        if index <= self.commit:
            return False
        self.commit = index
        return True

    @property
    def has_work(self) -> bool:
        """Whether there are entries to write or to apply."""
        return self.persisting != self.last_index or self.applying < min(self.commit, self.durable)

    def take_unwritten(self, number: int) -> tuple[Entry, ...]:
        """Return the entries that haven't been passed to the driver yet, and mark them in flight.

        :param number: the sequence number of the :class:`~raft.core.ready.Ready` that will carry
            them.
        """
        if self.persisting == self.last_index:
            return ()
        entries = tuple(self._entries[self.persisting - self.boundary.index :])
        self.persisting = self.last_index
        self._writes.append((number, self.persisting))
        return entries

    def written(self, number: int) -> None:
        """Mark the entries from every Ready up to ``number`` as durable.

        Entries that were overwritten while the write was in flight are excluded.
        """
        while self._writes and self._writes[0][0] <= number:
            self.durable = max(self.durable, self._writes.popleft()[1])

    def take_committed(self, bytes_max: int) -> tuple[Entry, ...]:
        """Take the next batch to apply, limited to committed entries that are locally durable."""
        last = min(self.commit, self.durable)
        if self.applying >= last:
            return ()
        entries = self.entries_from(self.applying + 1, bytes_max, last)
        self.applying = entries[-1].index
        return entries

    def applied_to(self, index: int) -> None:
        """Record that the state machine has applied all entries up to ``index``."""
        if not self.applied <= index <= self.applying:
            raise InvariantViolation(
                f"index {index} was reported as applied, but the entries after {self.applied} up to"
                f" {self.applying} were being applied"
            )
        self.applied = index

    def compact(self, boundary: Boundary) -> None:
        """Remove the entries up to and including ``boundary.index``."""
        if not self.boundary.index <= boundary.index <= self.applied:
            raise InvariantViolation(
                f"the log can't be compacted up to index {boundary.index}: it begins after"
                f" {self.boundary.index}, and {self.applied} is the last applied index"
            )
        dropped = self._entries[: boundary.index - self.boundary.index]
        del self._entries[: len(dropped)]
        del self._labels[: len(dropped)]
        self.bytes -= entries_size(dropped)
        self.boundary = boundary

    def reset(self, boundary: Boundary) -> None:
        """Discard the log in favor of a snapshot that ends at ``boundary``.

        No further entries are applied until the snapshot is installed.
        """
        self._entries.clear()
        self._labels.clear()
        self._writes.clear()
        self.bytes = 0
        self.boundary = boundary
        self.commit = self.persisting = boundary.index
        self.durable = self.applying = boundary.index

    def installed(self) -> None:
        """Record that the state machine has finished restoring the snapshot."""
        self.applied = self.boundary.index

    def _truncate(self, index: int) -> None:
        """Delete entries from ``index`` onward, and exclude them from in-flight writes."""
        position = index - self.boundary.index - 1
        self.bytes -= entries_size(self._entries[position:])
        del self._entries[position:]
        del self._labels[position:]
        self.persisting = min(self.persisting, index - 1)
        self.durable = min(self.durable, index - 1)
        self._writes = deque((number, min(last, index - 1)) for number, last in self._writes)
