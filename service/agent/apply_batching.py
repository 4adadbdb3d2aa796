"""Delays applying committed entries so that they can be applied in larger batches.

Under a sustained stream of unconditional puts, a node applies one batch every
:data:`GATHER_SECONDS`, which writes each database page once instead of many times. Puts to watched
keys are applied immediately, and other commands wait no longer than Raft's default delay. Reads
need no special handling, because Raft applies any entries that they depend on.

This only saves CPU time and doesn't affect correctness. See docs/design/raft.md.
"""

import time
from bisect import bisect_left
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, field

from raft import Entry, EntryKind
from raft.runtime.backlog import Backlog
from service.domain.acl.authorizer import Range
from service.domain.plain_puts import plain_put_keys
from service.ipc.protocol import Interest, Subscribe

GATHER_SECONDS = 0.4
STREAM_KEYS = 200
STREAM_GAP_SECONDS = 0.1
"""A pause this long ends a stream of writes. Batching only starts once a stream exceeds
:data:`STREAM_KEYS` writes, because batching a short burst would save little and still make
``?stale`` reads lag.
"""
RANGES_MAX = 256
"""Above this many watched ranges per worker, every key is treated as watched, since matching would
cost more than batching saves.
"""


@dataclass(slots=True)
class _WatchedKeys:
    """The keys and key ranges that the blocking queries of one web worker are watching."""

    keys: set[bytes] = field(default_factory=set)
    ranges: set[Range] = field(default_factory=set)

    def record(self, message: Interest) -> None:
        key_range = Range(message.first, message.end)
        if key_range == Range.for_key(key_range.start):
            (self.keys.add if message.on else self.keys.discard)(key_range.start)
        else:
            (self.ranges.add if message.on else self.ranges.discard)(key_range)

    def includes_any(self, keys: list[bytes]) -> bool:
        if len(self.ranges) > RANGES_MAX or not self.keys.isdisjoint(keys):
            return True
        sorted_keys = sorted(keys) if self.ranges else []
        for start, end in self.ranges:
            # Only the first key at or after the range's start needs to be checked.
            position = bisect_left(sorted_keys, start)
            if position < len(sorted_keys) and (end is None or sorted_keys[position] < end):
                return True
        return False


class ApplyBatching:
    """The policy for when to apply committed entries. Use it only on the event loop.

    :param clock: returns monotonic time, in seconds.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._backlog: Backlog | None = None
        self._subscribed: set[Hashable] = set()
        self._watched: dict[Hashable, _WatchedKeys] = {}
        self._stream_writes = 0
        self._last_commit_at = 0.0

    def attach(self, backlog: Backlog) -> None:
        """Let :meth:`delay` decide when a running Raft server applies its committed entries."""
        self._backlog = backlog
        backlog.delay = self.delay

    def record(self, worker: Hashable, message: Subscribe | Interest) -> None:
        """Update a worker's subscription or watched keys."""
        if isinstance(message, Subscribe):
            (self._subscribed.add if message.on else self._subscribed.discard)(worker)
        else:
            self._watched.setdefault(worker, _WatchedKeys()).record(message)
        if message.on and self._backlog is not None:
            self._backlog.flush()  # the new query may be waiting for a batched entry

    def forget(self, worker: Hashable) -> None:
        """Drop a disconnected worker's watches."""
        self._subscribed.discard(worker)
        self._watched.pop(worker, None)

    def delay(self, entries: Sequence[Entry], default_seconds: float) -> float:
        """Return how many seconds after the previous batch these entries should be applied.

        The delay is 0 if a blocking query may be watching them, :data:`GATHER_SECONDS` during a
        stream of puts, and ``default_seconds`` otherwise.
        """
        previous_commit_at, self._last_commit_at = self._last_commit_at, self._clock()
        if self._last_commit_at - previous_commit_at >= STREAM_GAP_SECONDS:
            self._stream_writes = 0
        command_kind = EntryKind.COMMAND
        keys = plain_put_keys(
            [entry.data if entry.kind is command_kind else b"" for entry in entries]
        )
        self._stream_writes += len(keys or entries)
        if keys is None:  # not all entries are plain puts, so any watched key could change
            return 0.0 if self._subscribed else default_seconds
        for watched in self._watched.values():
            if watched.includes_any(keys):
                return 0.0
        if self._stream_writes <= STREAM_KEYS:
            return default_seconds
        return GATHER_SECONDS
