"""Tells a prefork parent and its workers which settings their callbacks have accepted."""

import mmap
from typing import Generic, TypeVar

from kvorum.live.state import State

T = TypeVar("T")

_UNTESTED_MAX = 8
"""How many revisions a prefork parent keeps while it waits for a worker to accept one."""


class AcceptedSettings(Generic[T]):
    """The last stored settings that the callbacks accepted, in this process or a related one.

    A prefork parent runs no callbacks, so only its workers can tell whether a change is acceptable.
    """

    def __init__(self, first: State[T]) -> None:
        self._revision = memoryview(mmap.mmap(-1, 8)).cast("q")
        self._revision[0] = first.snapshot.revision
        self._states = [first]

    @property
    def last(self) -> State[T]:
        """The newest settings that are known to be accepted."""
        return self._states[self._last_position()]

    def accept(self, state: State[T]) -> None:
        """Record that the callbacks accepted these settings."""
        self._revision[0] = max(self._revision[0], state.snapshot.revision)
        self._states = [state]

    def rewind(self, state: State[T]) -> None:
        """Start over from these settings, even though their revision is lower."""
        self._revision[0] = state.snapshot.revision
        self._states = [state]

    def add_untested(self, state: State[T]) -> None:
        """Keep settings that this process hasn't run, since another process may accept them."""
        if state is not self._states[-1]:
            last, *untested = self._states[self._last_position() :]
            self._states = [last, *[*untested, state][-_UNTESTED_MAX:]]

    def _last_position(self) -> int:
        revisions = enumerate(state.snapshot.revision for state in self._states)
        return max((at for at, revision in revisions if revision <= self._revision[0]), default=0)
