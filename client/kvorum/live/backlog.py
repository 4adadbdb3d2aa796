"""Receives changes in a separate thread, so that a process can skip the ones it has no time for.

Skipping needs no requests, so a fleet that falls behind together adds no load to the cluster.
"""

import time
from bisect import bisect_left
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from dataclasses import dataclass
from queue import Queue
from typing import NamedTuple

from kvorum.formats.values import tag_value
from kvorum.history.records import Change
from kvorum.history.watch import Heartbeat
from kvorum.live.prefixes import Prefixes, Snapshot
from kvorum.transport import threads

LAG_SECONDS_MAX = 0.5
"""Once a change has waited this long, it's combined with all later ones but the newest."""
BYTES_MAX = 32 * 1024 * 1024
"""Beyond this, the backlog ends, and the watcher rereads the keys once it has caught up."""
_KEY_BYTES = 200


class _Update(NamedTuple):
    """One event from the watch. ``keys`` has None for a deletion, and is empty for a heartbeat."""

    received_at: float
    revision: int
    keys: dict[str, bytes | None]

    @property
    def size(self) -> int:
        return sum(_KEY_BYTES + len(key) + len(value or b"") for key, value in self.keys.items())


@dataclass(frozen=True, repr=False)
class Batch:
    """Consecutive changes that a process applies as one."""

    prefixes: Prefixes
    base: Snapshot
    updates: list[_Update]

    def after(self, count: int) -> Snapshot:
        """Return the keys as they were stored after the first ``count`` changes."""
        if not count:
            return self.base
        keys = dict(self.base.keys)
        for update in self.updates[:count]:
            for key, value in update.keys.items():
                if value is None:
                    keys.pop(key, None)
                else:
                    keys[key] = value
        revision = self.updates[count - 1].revision
        snapshot = Snapshot(self.base.cluster, revision, revision, keys)
        return self.prefixes.keep_expired(snapshot, self.base)

    def last_valid(self, is_valid: Callable[[Snapshot], bool]) -> Snapshot | None:
        """Bisect a batch that ends with invalid keys, and return those from before the mistake."""
        counts = range(1, len(self.updates))
        count = bisect_left(counts, True, key=lambda count: not is_valid(self.after(count)))
        return self.after(count) if count else None

    def empties_prefix(self, newest: Snapshot) -> bool:
        """Return whether a prefix may have lost its last key, which only a new read can explain."""
        has_deletion = any(None in update.keys.values() for update in self.updates)
        return has_deletion and bool(self.prefixes.empty(newest.keys) - newest.expired)


class Backlog:
    """The changes that have arrived over one watch connection, but haven't been applied yet.

    :param events: the connection, which the caller must close when it stops iterating.
    """

    def __init__(
        self, prefixes: Prefixes, start: Snapshot, events: Generator[Change | Heartbeat]
    ) -> None:
        self._prefixes = prefixes
        self._start = start
        self._queue: Queue[_Update | Exception | None] = Queue()
        self._taken_bytes = 0
        threads.in_background("kvorum-watch", self._receive, events)

    def __iter__(self) -> Iterator[tuple[Batch, Snapshot]]:
        """Yield each batch and the keys after it. When this stops, reread all keys.

        :raises ClientError: if the connection fails.
        """
        snapshot = self._start
        while True:
            items = [first := self._queue.get()]
            if (
                isinstance(first, _Update)
                and time.monotonic() > first.received_at + LAG_SECONDS_MAX
            ):
                items += [self._queue.get() for _ in range(self._queue.qsize())]
            if isinstance(first, _Update):
                updates = [item for item in items if isinstance(item, _Update) and item.keys]
                self._taken_bytes += sum(update.size for update in updates)
                # If a callback rejects the last change, the ones before it must still apply.
                for part in [updates[:-1], updates[-1:]] if len(updates) > 1 else [updates]:
                    batch = Batch(self._prefixes, snapshot, part)
                    snapshot = batch.after(len(part))
                    yield batch, snapshot
            if isinstance(last := items[-1], Exception):
                raise last
            if last is None:
                return

    def _receive(self, events: Generator[Change | Heartbeat]) -> None:
        received_bytes = 0
        try:
            with closing(events):
                for event in events:
                    if (update := _to_update(event)) is None:
                        break
                    self._queue.put(update)
                    received_bytes += update.size
                    if received_bytes - self._taken_bytes > BYTES_MAX:
                        break
        except Exception as error:  # noqa: BLE001 - raised in the iterating thread
            self._queue.put(error)
        else:
            self._queue.put(None)


def _to_update(event: Change | Heartbeat) -> _Update | None:
    """Return None if a change is incomplete, as after a restore, and the keys must be reread."""
    keys: dict[str, bytes | None] = {}
    if isinstance(event, Change):
        if event.kind == "restore" or event.trimmed:
            return None
        for difference in event.keys:
            if (new := difference.new) is None:
                keys[difference.key] = None
            elif new.value is None:
                return None
            else:
                keys[difference.key] = tag_value(new.value, new.flags)
    return _Update(time.monotonic(), event.index, keys)
