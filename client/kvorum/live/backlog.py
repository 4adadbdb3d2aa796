"""Receives changes in a separate thread, so that a process can skip the ones it has no time for.

Skipping needs no requests, so a fleet that falls behind together adds no load to the cluster.
"""

import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from queue import Queue
from typing import NamedTuple

from kvorum.formats.values import tag_value
from kvorum.history.records import Change
from kvorum.history.watch import Heartbeat
from kvorum.live.prefixes import Prefixes, Snapshot
from kvorum.transport import threads

LAG_SECONDS_MAX = 0.5
"""Once a change has waited this long, it's combined with all the others that have arrived."""
BYTES_MAX = 32 * 1024 * 1024
"""Beyond this, the backlog ends, and the watcher rereads the keys once it has caught up."""
_KEY_BYTES = 200
_RECENT_REVISIONS = 5
"""How many skipped revisions to try one by one. Bisecting could jump over a short valid stretch."""


class _Update(NamedTuple):
    """One event from the watch. ``keys`` has None for a deletion, and is empty for a heartbeat."""

    received_at: float
    revision: int
    keys: dict[str, bytes | None]

    @property
    def size(self) -> int:
        return sum(_KEY_BYTES + len(key) + len(value or b"") for key, value in self.keys.items())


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

    def __iter__(self) -> Iterator[tuple[Snapshot, bool]]:
        """Yield the new keys, and whether any revision was skipped. When this stops, reread them.

        :raises ClientError: if the connection fails.
        """
        snapshot = self._start
        is_waiting = False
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
                snapshot = self._prefixes.keep_expired(_apply(snapshot, updates), snapshot)
                # Only a read can tell whether a prefix is empty on purpose. A deletion may take a
                # few seconds to count, so ask again after every event but the initial heartbeat.
                is_unexplained = bool(self._prefixes.empty(snapshot.keys) - snapshot.expired)
                if is_unexplained and (updates or is_waiting):
                    return
                is_waiting = is_unexplained
                yield snapshot, len(updates) > 1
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


def search_skipped(
    read_at: Callable[[int], Snapshot], accept: Callable[[Snapshot], bool], seen: int, rejected: int
) -> None:
    """Offer the revisions between two others to ``accept``, ending on the last that it takes.

    Once it has accepted a revision, it's only offered later ones.
    """
    attempts = 0
    while rejected - seen > 1:
        index = rejected - 1 if attempts < _RECENT_REVISIONS else (seen + rejected) // 2
        attempts += 1
        if (snapshot := read_at(index)).revision <= seen or accept(snapshot):
            seen = index
        else:
            rejected = snapshot.revision


def _apply(base: Snapshot, updates: list[_Update]) -> Snapshot:
    if not updates:
        return base
    changes = {key: value for update in updates for key, value in update.keys.items()}
    keys = {key: value for key, value in {**base.keys, **changes}.items() if value is not None}
    return Snapshot(base.cluster, updates[-1].revision, updates[-1].revision, keys)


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
