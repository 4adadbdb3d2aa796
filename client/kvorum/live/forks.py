"""What forked processes tell each other, so that a child doesn't keep values that were rejected.

They share anonymous memory, because a child may have no thread or connection of its own.
"""

import mmap
import time
from typing import Generic, TypeVar

from kvorum.live.state import State

T = TypeVar("T")

_FOREVER = 2**63 - 1
_UNTESTED_MAX = 8
"""How many revisions a prefork parent keeps while it waits for a worker to accept one."""


def _shared_integer(value: int) -> "memoryview[int]":
    cell = memoryview(mmap.mmap(-1, 8)).cast("q")
    cell[0] = value
    return cell


class Lease:
    """A forked child's permission to keep using values that its parent is still testing."""

    def __init__(self) -> None:
        self._until_ms = _shared_integer(_FOREVER)

    @property
    def is_valid(self) -> bool:
        """Whether the child may still use the values."""
        return time.monotonic() * 1000 < self._until_ms[0]

    def renew(self, until: float) -> None:
        """Make the lease expire at a monotonic time, in case the parent dies without a verdict."""
        self._until_ms[0] = int(until * 1000)

    def settle(self, *, is_accepted: bool) -> None:
        """Let children keep the values permanently, or make them drop the values."""
        self._until_ms[0] = _FOREVER if is_accepted else 0


class AcceptedSettings(Generic[T]):
    """The last stored settings that the callbacks accepted, in this process or a related one.

    A prefork parent runs no callbacks, so only its workers can tell whether a change is acceptable.
    """

    def __init__(self, first: State[T]) -> None:
        self._revision = _shared_integer(first.snapshot.revision)
        self._states = [first]

    @property
    def last(self) -> State[T]:
        """The newest settings that are known to be accepted."""
        return self._states[self._last_position()]

    def accept(self, state: State[T]) -> None:
        """Record that the callbacks accepted these settings."""
        self._revision[0] = max(self._revision[0], state.snapshot.revision)
        self._states = [state]

    def add_untested(self, state: State[T]) -> None:
        """Keep settings that this process hasn't run, since another process may accept them."""
        if state is not self._states[-1]:
            last, *untested = self._states[self._last_position() :]
            self._states = [last, *[*untested, state][-_UNTESTED_MAX:]]

    def _last_position(self) -> int:
        revisions = enumerate(state.snapshot.revision for state in self._states)
        return max((at for at, revision in revisions if revision <= self._revision[0]), default=0)
