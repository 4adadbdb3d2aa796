"""Batching of committed entries on their way to the state machine.

Applying 40 entries at once costs little more than applying four, so followers apply at most one
batch every :data:`DELAY_SECONDS` unless a request is waiting. Leaders apply entries immediately,
since clients are likely to need them. Applications can override both defaults with a :data:`Delay`
hook.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol

from raft.core.model import Entry

DELAY_SECONDS = 0.02
"""The minimum interval between batches when no request is waiting."""
ENTRIES_MAX = 4_096
BYTES_MAX = 2 * 1024 * 1024
"""Flush at this many entries or bytes, so that the next read doesn't wait on a huge batch."""

Delay = Callable[[Sequence[Entry], float], float]
"""A hook that takes newly committed entries and the default delay, and returns how many seconds
after the previous batch to apply them (0 for immediately). It must not raise. A waiting proposal or
read always overrides the delay.
"""


class Apply(Protocol):
    """The signature of :meth:`raft.runtime.applier.Applier.apply`."""

    def __call__(self, entries: tuple[Entry, ...], /, *, awaited: bool) -> None:
        """Pass committed entries to the state machine.

        :param awaited: whether a caller needs their results.
        """
        ...


class Backlog:
    """A buffer of committed entries, used only from the event loop thread.

    :param apply: called with the buffered entries on each flush.
    :ivar delay: the :data:`Delay` hook.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, apply: Apply) -> None:
        self._loop = loop
        self._apply = apply
        self._entries: list[Entry] = []
        self._bytes = 0
        self._flushed_at = self._flush_due_at = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self.delay: Delay = lambda _entries, default_seconds: default_seconds

    def add(self, entries: tuple[Entry, ...], *, awaited: bool, leads: bool = False) -> None:
        """Buffer committed entries, and flush now or schedule a flush.

        :param awaited: whether a caller needs their results, which forces a flush.
        :param leads: whether this node is the leader, which flushes immediately by default.
        """
        self._entries.extend(entries)
        self._bytes += sum([len(entry.data) for entry in entries])
        delay = 0.0 if awaited else self.delay(entries, 0.0 if leads else DELAY_SECONDS)
        if not delay or len(self._entries) >= ENTRIES_MAX or self._bytes >= BYTES_MAX:
            self.flush(awaited=awaited)
        elif self._timer is None or self._flushed_at + delay < self._flush_due_at:
            if self._timer is not None:
                self._timer.cancel()
            self._flush_due_at = self._flushed_at + delay
            self._timer = self._loop.call_at(max(self._loop.time(), self._flush_due_at), self.flush)

    def flush(self, *, awaited: bool = False) -> None:
        """Apply all queued entries now. ``awaited`` says whether a caller needs their results."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._entries:
            self._flushed_at = self._loop.time()
            entries = tuple(self._entries)
            self._entries = []
            self._bytes = 0
            self._apply(entries, awaited=awaited)
