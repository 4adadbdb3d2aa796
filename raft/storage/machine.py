"""A state machine in memory. Subclasses only define what a command does and how to convert the
state into bytes.
"""

from collections.abc import Callable, Sequence

PIECE_BYTES = 64 * 1024


class MemoryMachine:
    """A :class:`~raft.ports.machine.StateMachine` for a state that fits into memory. Subclasses
    define :meth:`execute`, :meth:`dump` and :meth:`load`.

    The state is lost when the process ends. At the next start, the library restores the state from
    the latest snapshot and the log.
    """

    def __init__(self) -> None:
        self._position = (0, 0)

    def execute(self, command: bytes) -> bytes:
        """Apply a command.

        :returns: the result for the client that proposed the command.

        The result and the new state must depend only on the old state and the command, not on
        clocks or random numbers. An exception stops the node, and also every other node, because
        all of them apply the same command. So if a command is invalid, do not raise an exception,
        but return an error as the result.
        """
        raise NotImplementedError

    def dump(self) -> bytes:
        """The whole state as bytes. No command is applied while this method runs, so it should be
        quick.
        """
        raise NotImplementedError

    def load(self, state: bytes) -> None:
        """Replace the current state. The parameter is the result of an earlier :meth:`dump`,
        possibly on another node.
        """
        raise NotImplementedError

    def applied(self) -> tuple[int, int]:
        """The index and term of the last applied entry; (0, 0) for a new state machine."""
        return self._position

    def apply(
        self,
        entries: Sequence[tuple[int, int, bytes | None]],
        *,
        awaited: bool = True,  # noqa: ARG002  # the results are always available
    ) -> list[bytes]:
        """Pass each entry's command to :meth:`execute`, and return one result for each entry."""
        results = []
        for index, term, command in entries:
            results.append(b"" if command is None else self.execute(command))
            self._position = (index, term)
        return results

    def checkpoint_due(self) -> bool:
        """Return False, because a state in memory needs no checkpoints."""
        return False

    def checkpoint(self) -> int:
        """Return 0, which tells the library that no state is durable and it must store
        snapshots.
        """
        return 0

    def capture(self) -> "MemoryCapture":
        """Copy the current state with :meth:`dump`, so that it can be written as a snapshot."""
        return MemoryCapture(*self._position, self.dump())

    def check_snapshot(self, index: int, term: int, read: Callable[[int], bytes]) -> None:
        """Accept every snapshot from another node, without a check."""

    def restore(self, index: int, term: int, read: Callable[[int], bytes]) -> None:
        """Read a whole snapshot, and replace the state with it by calling :meth:`load`."""
        pieces = []
        while piece := read(PIECE_BYTES):
            pieces.append(piece)
        self.load(b"".join(pieces))
        self._position = (index, term)


class MemoryCapture:
    """A copy of the state machine's state at one log index, from which a snapshot is written."""

    def __init__(self, index: int, term: int, state: bytes) -> None:
        self.index = index
        self.term = term
        self._state = state

    def write(self, sink: Callable[[bytes], object]) -> None:
        """Pass the bytes of the captured state to ``sink``."""
        for begin in range(0, len(self._state), PIECE_BYTES):
            sink(self._state[begin : begin + PIECE_BYTES])

    def close(self) -> None:
        """Do nothing, because a copy in memory needs no cleanup."""
