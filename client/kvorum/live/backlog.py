"""Receives changes in a separate thread, so that a process can skip the ones it has no time for.

Skipping needs no requests, so a fleet that falls behind together adds no load to the cluster.
"""

import time
from collections import deque
from collections.abc import Callable, Generator
from contextlib import closing
from typing import NamedTuple

from kvorum.formats.values import tag_value
from kvorum.history.records import Change
from kvorum.history.watch import Heartbeat
from kvorum.live.planning.events import KeysChanged
from kvorum.live.prefixes import Prefixes, Snapshot
from kvorum.transport import threads

LAG_SECONDS_MAX = 0.5
"""Once a change has waited this long, it's combined with all the others that have arrived."""
BYTES_MAX = 32 * 1024 * 1024
"""Beyond this, the backlog ends, and the watcher rereads the keys once it has caught up."""
_KEY_BYTES = 200


class BacklogEnded(Exception):
    """The watch can't say what the keys are now."""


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

    :param events: the connection, which the caller must close when it's done.
    :param arrived: called from another thread when there's something to take.
    """

    def __init__(
        self,
        prefixes: Prefixes,
        start: Snapshot,
        events: Generator[Change | Heartbeat],
        arrived: Callable[[], None],
    ) -> None:
        self._prefixes = prefixes
        self._snapshot = start
        self._on_arrival = arrived
        self._updates: deque[_Update] = deque()
        self._ending: Exception | None = None
        self._taken_bytes = 0
        self._is_awaiting_explanation = False
        threads.in_background("kvorum-watch", self._receive, events)

    @property
    def has_news(self) -> bool:
        """Whether there's anything to take."""
        return bool(self._updates) or self._ending is not None

    def take(self) -> KeysChanged | None:
        """Return the next keys, or None for a heartbeat. This requires :attr:`has_news`.

        :raises BacklogEnded: if the keys have to be reread.
        :raises ClientError: if the connection has failed.
        """
        if (ending := self._ending) is not None and not self._updates:
            raise ending
        is_lagging = time.monotonic() > self._updates[0].received_at + LAG_SECONDS_MAX
        taken = [self._updates.popleft() for _ in range(len(self._updates) if is_lagging else 1)]
        updates = [update for update in taken if update.keys]
        self._taken_bytes += sum(update.size for update in updates)
        snapshot = self._prefixes.keep_expired(_apply(self._snapshot, updates), self._snapshot)
        # Only a read can tell whether a prefix is empty on purpose. A deletion may take a few
        # seconds to count, so ask again after every event but the initial heartbeat.
        is_unexplained = bool(self._prefixes.empty(snapshot.keys) - snapshot.expired)
        if is_unexplained and (updates or self._is_awaiting_explanation):
            raise BacklogEnded
        self._snapshot, self._is_awaiting_explanation = snapshot, is_unexplained
        return KeysChanged(snapshot, has_skipped=len(updates) > 1) if updates else None

    def _receive(self, events: Generator[Change | Heartbeat]) -> None:
        received_bytes = 0
        try:
            with closing(events):
                for event in events:
                    if (update := _to_update(event)) is None:
                        break
                    self._updates.append(update)
                    self._on_arrival()
                    received_bytes += update.size
                    if received_bytes - self._taken_bytes > BYTES_MAX:
                        break
        except Exception as error:  # noqa: BLE001 - raised in the thread that takes the changes
            self._ending = error
        else:
            self._ending = BacklogEnded()
        self._on_arrival()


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
