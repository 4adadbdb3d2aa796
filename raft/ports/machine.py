"""The interface between the library and the application's state machine. This module imports
nothing from the core, because a state machine needs only indexes, terms and bytes.
"""

from collections.abc import Callable, Sequence
from typing import Protocol


class Capture(Protocol):
    """A consistent view of the state at one index. The library uses it to write a snapshot. The
    view must be created quickly, but writing the snapshot may take a long time.

    ``write`` may run in another thread while entries are applied. ``close`` is always called once,
    at the end.
    """

    @property
    def index(self) -> int:
        """The index of the last log entry whose effects are in the captured state."""
        ...

    @property
    def term(self) -> int:
        """The term of the last log entry whose effects are in the captured state."""
        ...

    def write(self, sink: Callable[[bytes], object]) -> None:
        """Write the whole state to ``sink``, piece by piece and in order."""
        ...

    def close(self) -> None:
        """Release the resources that hold the captured state."""
        ...


class StateMachine(Protocol):
    """The application's state. It changes only when the library applies entries of the replicated
    log, or installs a snapshot.

    Calls never overlap, with one exception: ``checkpoint``, ``check_snapshot`` and
    ``Capture.write`` may run in other threads during ``apply``. Two calls of the same method never
    overlap, but they can come from different threads.

    ``apply`` must be deterministic. Its results and the new state may depend only on the old state
    and the entries, and not on clocks, random numbers or the environment.
    """

    def applied(self) -> tuple[int, int]:
        """Index and term of the last applied entry; (0, 0) for a new machine. Called once, at the
        start.
        """
        ...

    def apply(
        self, entries: Sequence[tuple[int, int, bytes | None]], *, awaited: bool = True
    ) -> Sequence[bytes]:
        """Apply committed entries in order.

        :param entries: tuples (index, term, data). ``data`` is None for Raft's own entries (no-op,
            configuration). For these entries, the machine only stores the index and the term.
            Indexes are contiguous, within a call and from one call to the next.
        :param awaited: whether any caller waits for the results. If False, the machine may return
            an empty sequence. On followers, this is the usual case.
        :returns: one result for each entry. Results of Raft's own entries are ignored.

        The effects of an entry and the applied index must be stored together: after a crash, the
        machine must have both or neither. These data need not be durable yet when the call returns;
        see :meth:`checkpoint`.

        If a command fails, do not raise an exception, but return an error message as the command's
        result. This result must be the same on every node. If this method raises an exception other
        than :class:`raft.errors.EntryUnknown`, the node stops. ``EntryUnknown`` means that only a
        newer version of the program can apply the entry. After this error, the node keeps running,
        but applies no more entries.
        """
        ...

    def checkpoint_due(self) -> bool:
        """Whether :meth:`checkpoint` should be called soon, even if only few entries were applied
        since the last checkpoint. The library calls this method on the event loop after each
        applied batch.
        """
        ...

    def checkpoint(self) -> int:
        """Make the effects of the applied entries durable, so that these entries can be removed
        from the log.

        :returns: the index up to which the effects survive a power loss. Determine this index
            *before* you write the data, because more entries may be applied during the write.
            Return 0 if the machine does not store its state itself. In this case, the library
            stores snapshots of the state.
        """
        ...

    def capture(self) -> Capture:
        """Create a frozen view of the state, from which a snapshot is written. This
        must be quick.
        """
        ...

    def check_snapshot(self, index: int, term: int, read: Callable[[int], bytes]) -> None:
        """Check a snapshot from another node before this node installs it. This method has the same
        parameters as :meth:`restore`.

        If this method raises an exception, the node discards the snapshot and keeps running, and
        the sender tries again. Without this check, a snapshot that :meth:`restore` can't read would
        stop the node. This method may run in another thread during ``apply``. A machine that trusts
        the other nodes can return at once, without a check.
        """
        ...

    def restore(self, index: int, term: int, read: Callable[[int], bytes]) -> None:
        """Replace the whole state with a snapshot, atomically. The snapshot was written by a
        :class:`Capture` on this node or on another node.

        :param index: the index of the last entry in the snapshot.
        :param term: the term of that entry.
        :param read: a function that returns the next bytes of the snapshot. Its argument is the
            largest number of bytes to return. At the end of the snapshot, the result is empty.

        After a crash, the machine must have either the old state or the new one. When the call
        returns, the new state must be durable.
        """
        ...
