"""The interface that an application's state machine implements.

State machines deal only in indexes, terms, and bytes, so this module doesn't depend on the core.
"""

from collections.abc import Callable, Sequence
from typing import Protocol


class Capture(Protocol):
    """A point-in-time view of the state machine, like hashicorp/raft's ``FSMSnapshot``.

    Creating the view must be fast. ``write`` can be slow, and may run on another thread while
    entries are being applied. ``close`` is always called last, exactly once.
    """

    @property
    def index(self) -> int:
        """The index of the last entry included in the view."""
        ...

    @property
    def term(self) -> int:
        """The term of the last entry included in the view."""
        ...

    def write(self, sink: Callable[[bytes], object]) -> None:
        """Serialize the state, calling ``sink`` with each chunk in order."""
        ...

    def close(self) -> None:
        """Release the resources that hold the captured state."""
        ...


class StateMachine(Protocol):
    """Replicated application state, modified only by applying entries or restoring a snapshot.

    Calls are serialized, except that ``checkpoint``, ``check_snapshot``, and ``Capture.write`` may
    run concurrently with ``apply``. Calls to the same method never overlap, but may come from
    different threads.

    ``apply`` must be deterministic: it can't depend on clocks, randomness, or the environment.
    """

    def applied(self) -> tuple[int, int]:
        """Return the last applied (index, term), or (0, 0) if empty. Called once at startup."""
        ...

    def apply(
        self, entries: Sequence[tuple[int, int, bytes | None]], *, awaited: bool = True
    ) -> Sequence[bytes]:
        """Apply committed entries in order.

        Store each entry's effects atomically with the applied index. They don't have to be durable
        until :meth:`checkpoint`.

        If a command fails, encode the error in its result, identically on every node. Raising an
        exception stops the node. The one special case is :class:`raft.errors.EntryUnknown`, for
        entries that require a newer application version: the node keeps running but stops applying
        entries. If you know which entry caused a failure, raise :class:`raft.errors.MachineFailed`
        with its index. Otherwise, the node can only report the batch's range of indexes.

        :param entries: (index, term, data) tuples, contiguous within and across calls. For no-op
            and configuration entries, ``data`` is None and you only need to record the index and
            term.
        :param awaited: whether a caller needs the results. If False, as is usual on followers, you
            may return an empty sequence.
        :returns: one result per entry. Results for no-op and configuration entries are ignored.
        """
        ...

    def checkpoint_due(self) -> bool:
        """Return True to request an early :meth:`checkpoint`.

        Called on the event loop after each applied batch.
        """
        ...

    def checkpoint(self) -> int:
        """Make the applied state durable so that the log can be compacted.

        :returns: the highest index guaranteed to survive a power loss. Read it *before* syncing,
            because entries may be applied concurrently. An in-memory state machine should return 0,
            and the library will store snapshots for it.
        """
        ...

    def capture(self) -> Capture:
        """Return a point-in-time view to write a snapshot from. This must be fast."""
        ...

    def check_snapshot(self, index: int, term: int, read: Callable[[int], bytes]) -> None:
        """Validate a received snapshot before it's installed. Arguments match :meth:`restore`.

        Raising an exception here discards the snapshot and makes the sender retry, whereas a
        failure in :meth:`restore` stops the node. This may run concurrently with ``apply``. If you
        trust your peers, it can be a no-op.
        """
        ...

    def restore(self, index: int, term: int, read: Callable[[int], bytes]) -> None:
        """Replace the state with a snapshot written by any node's :class:`Capture`.

        The replacement must be atomic across crashes, and durable when this method returns.

        :param index: the snapshot's last included index.
        :param term: the snapshot's last included term.
        :param read: ``read(n)`` returns up to ``n`` bytes of the snapshot, or ``b""`` at the end.
        """
        ...
