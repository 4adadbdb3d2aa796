"""A base class for in-memory state machines."""

from collections.abc import Callable, Sequence

from raft.errors import EntryUnknown, MachineFailed

CHUNK_BYTES = 64 * 1024


class MemoryMachine:
    """A :class:`~raft.ports.machine.StateMachine` whose state fits in memory.

    Subclasses implement :meth:`execute`, :meth:`dump`, and :meth:`load`. After a restart, the
    library rebuilds the state from the latest snapshot and the log.
    """

    # A class-level default means that subclasses don't have to call super().__init__().
    _position: tuple[int, int] = (0, 0)

    def execute(self, command: bytes) -> bytes:
        """Apply a command and return the result for the client that proposed it.

        This must be deterministic, so don't use clocks or random numbers. If a command is invalid,
        return an error as its result. Raising an exception would stop every node, since they all
        apply the same command.
        """
        raise NotImplementedError(f"{type(self).__name__} must implement execute()")

    def dump(self) -> bytes:
        """Serialize the entire state. Keep this fast, because it blocks applying commands."""
        raise NotImplementedError(f"{type(self).__name__} must implement dump()")

    def load(self, state: bytes) -> None:
        """Replace the state with the output of :meth:`dump`, which may come from another node."""
        raise NotImplementedError(f"{type(self).__name__} must implement load()")

    def applied(self) -> tuple[int, int]:
        """Return the index and term of the last applied entry, or ``(0, 0)`` if there is none."""
        return self._position

    def apply(
        self,
        entries: Sequence[tuple[int, int, bytes | None]],
        *,
        awaited: bool = True,  # noqa: ARG002  # the results are always available
    ) -> list[bytes]:
        """Pass each entry's command to :meth:`execute`, and return one result for each entry.

        :raises MachineFailed: with the entry's index, if :meth:`execute` raises an exception.
        """
        results: list[bytes] = []
        for index, term, command in entries:
            try:
                results.append(b"" if command is None else self.execute(command))
            except EntryUnknown as error:
                error.results = results  # execute() can't know the batch's earlier results
                raise
            except Exception as error:
                raise MachineFailed(index, error) from error
            self._position = (index, term)
        return results

    def checkpoint_due(self) -> bool:
        """Return False, since in-memory state has nothing to flush."""
        return False

    def checkpoint(self) -> int:
        """Return 0 to indicate that nothing is durable, so the library must store snapshots."""
        return 0

    def capture(self) -> "MemoryCapture":
        """Copy the current state with :meth:`dump`, so that it can be written as a snapshot."""
        state: object = self.dump()
        if not isinstance(state, (bytes, bytearray, memoryview)):
            raise TypeError(
                f"{type(self).__name__}.dump() must return bytes, not {type(state).__name__}"
            )
        return MemoryCapture(*self._position, bytes(state))

    def check_snapshot(self, index: int, term: int, read: Callable[[int], bytes]) -> None:
        """Accept any incoming snapshot. Override this to add validation."""

    def restore(self, index: int, term: int, read: Callable[[int], bytes]) -> None:
        """Read a whole snapshot, and replace the state with it by calling :meth:`load`."""
        chunks = []
        while chunk := read(CHUNK_BYTES):
            chunks.append(chunk)
        state = b"".join(chunks)
        load: Callable[[bytes], object] = self.load
        returned = load(state)
        # A return value is harmless as long as the state was also replaced.
        if returned is not None and returned is not self and self.dump() != state:
            raise TypeError(
                f"{type(self).__name__}.load() must assign the state to self and return None,"
                f" but it returned {type(returned).__name__}"
            )
        self._position = (index, term)


class MemoryCapture:
    """A point-in-time copy of the state, ready to be written as a snapshot."""

    def __init__(self, index: int, term: int, state: bytes) -> None:
        self.index = index
        self.term = term
        self._state = state

    def write(self, sink: Callable[[bytes], object]) -> None:
        """Pass the bytes of the captured state to ``sink``."""
        for offset in range(0, len(self._state), CHUNK_BYTES):
            sink(self._state[offset : offset + CHUNK_BYTES])

    def close(self) -> None:
        """Do nothing, since there are no resources to release."""
