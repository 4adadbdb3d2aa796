"""Writes committed changes to the cache in Redis. A separate thread, the cache thread, does this
work, so that a slow Redis does not delay other work.

Every node writes to the cache, not only the leader. So the cache is updated even if the leader
fails or can't reach Redis. Each node can also have its own Redis.

It is safe that several nodes write the same cache entries, for two reasons. First, an entry from an
older state never replaces an entry from a newer state. Second, the age of a cache entry is the time
since the *leader's timestamp* on the last applied log entry, not the time since the write to Redis.
So the age is correct even if the node that writes the entry lags behind the leader. No node writes
a cache entry whose time to live has already ended.

The thread that applies log entries first commits the changes to the state. It then passes only the
names of the changed keys to the cache thread. The cache thread reads the current values from the
state, so it never writes outdated values.

If Redis fails, changes are dropped. When Redis works again, the cache thread marks all older cache
entries as invalid. Before that, clients can receive an outdated cache entry, but only until the
entry's time to live ends.

Invalid entries still contain their values. So after a purge, the cache thread removes them. It also
does so at its start, because the node may have stopped before it had removed all of them.
"""

import logging
import threading
from collections import deque
from collections.abc import Iterator, Sequence

from service.errors import StateUnreadable
from service.features.redis_cache.entries import (
    MILLISECONDS,
    CacheUnavailable,
    Entry,
    Link,
    Links,
    Space,
    space_of,
)
from service.settings import Settings
from service.store.changes import REWRITTEN, Changes
from service.store.reader import Reader
from service.store.rows import internal_values

log = logging.getLogger(__name__)

BATCHES_MAX = 1024
KEYS_A_ROUND_TRIP = 128
BYTES_A_ROUND_TRIP = 1024 * 1024
GATHER_SECONDS = 0.01
"""Seconds for which changes are collected before they are written. A key that changes several times
in this period is written once.
"""
RETRY_SECONDS = 0.5
ABSENT_SECONDS = 5.0
"""Seconds between two attempts to connect while Redis has never answered. The Compose file gives
every node the address of a Redis, although this Redis is optional.
"""
PATIENCE = 20
"""The timeout for Redis in this thread, as a multiple of the timeout in a client's request."""

Command = tuple[object, ...]


class CacheWriter:
    """Writes the changes of this node's state to the cache.

    :param cluster_id: the id of the cluster. The cluster must already exist.
    :ivar ttl_ms: how long an entry may be served, in milliseconds. A new value applies to all later
        batches.
    """

    def __init__(self, settings: Settings, cluster_id: str) -> None:
        self._cluster_id = cluster_id
        self._known_space: Space | None = None
        self.ttl_ms = settings.cache_ttl_seconds * MILLISECONDS
        self._reader = Reader(settings.data_dir)
        timeout_seconds = PATIENCE * settings.cache_timeout_ms / MILLISECONDS
        self._links = Links(settings.redis_url, timeout_seconds, 1, pause_seconds_max=RETRY_SECONDS)
        self._batches: deque[tuple[Changes, int]] = deque()
        self._due = threading.Event()
        self._stopping = threading.Event()
        # True while entries in Redis may be outdated: because they were written before this process
        # started, or because a change was dropped.
        self._doubtful = True
        self._sweep_due = True
        self._sweep: tuple[int, int] | None = None  # the floor, and the cursor of Redis
        self._failing = False
        self.met = False  # whether Redis has ever answered
        self._thread = threading.Thread(target=self._run, name="cache-writer", daemon=True)

    def start(self) -> None:
        """Start the thread. The thread first marks all existing cache entries as invalid."""
        self._due.set()
        self._thread.start()

    def publish(self, changes: Changes, stamp_ms: int) -> None:
        """Queue the changes of a committed batch. This method never blocks. Only one thread at a
        time may call it.

        :param stamp_ms: the time on the leader's clock when the leader appended the last command of
            the batch, in milliseconds since 1970.
        """
        if not (changes.keys or changes.prefixes or changes.everything):
            return
        if REWRITTEN in changes.tables:
            self._sweep_due = True
        if len(self._batches) < BATCHES_MAX:
            self._batches.append((changes, stamp_ms))
        else:
            self._doubtful = True
        self._due.set()

    def configure(self, settings: Settings) -> None:
        """Use new settings after a reload."""
        self.ttl_ms = settings.cache_ttl_seconds * MILLISECONDS

    def stop(self, timeout_seconds: float = 0.5) -> None:
        """Write the pending changes and stop the thread. This method blocks for at most
        ``timeout_seconds``. Changes that are still pending after this time are lost.
        """
        self._stopping.set()
        self._due.set()
        self._thread.join(timeout_seconds)

    def _run(self) -> None:
        stopping = False
        while not stopping:
            retry_seconds = RETRY_SECONDS if self.met else ABSENT_SECONDS
            self._due.wait(retry_seconds if self._doubtful else None)
            self._due.clear()
            stopping = self._stopping.wait(GATHER_SECONDS)
            self._exchange()
        self._links.close()
        self._reader.close()

    def _exchange(self) -> None:
        """Write the pending changes, or drop them if Redis fails."""
        keys, stamp_ms = self._take()
        if self._sweep_due:
            self._doubtful = True
        if not keys and not self._doubtful and self._sweep is None:
            return
        try:
            if self._doubtful:
                self._reader.reopen()  # releases a replaced file, even while Redis fails
            space = self._space()
            with self._links.borrow() as link:
                if self._doubtful:
                    self._raise_floor(link, space)
                for commands in self._round_trips(link, space, keys, stamp_ms):
                    link.ask_all(commands)
                if self._doubtful:
                    self._raise_floor(link, space)
                self._continue_sweep(link, space)
        except (CacheUnavailable, StateUnreadable) as reason:
            self._doubtful = True
            if self._sweep is not None:  # the cursor is useless after a restart of Redis
                self._sweep_due = True
            self._say(failing=True, reason=reason)
        else:
            self._say(failing=False)

    def _take(self) -> tuple[list[bytes], int]:
        """Take all changes from the queue. If a batch deletes a prefix or replaces the state, mark
        the whole cache as possibly outdated.

        :returns: the changed keys without duplicates, and the timestamp of the last batch.
        """
        keys: dict[bytes, None] = {}
        stamp_ms = 0
        while self._batches:
            changes, stamp_ms = self._batches.popleft()
            keys.update(dict.fromkeys(changes.keys))
            if changes.prefixes or changes.everything:
                self._doubtful = True
        return list(keys), stamp_ms

    def _space(self) -> Space:
        """Return the entries of the cluster.

        :raises CacheUnavailable: while the secret for their signatures does not exist.
        """
        if self._known_space is None:
            secret, _ = self._reader.tables(internal_values.find_cache_secret)
            if secret is None:
                raise CacheUnavailable("the secret of the cache does not exist yet")
            self._known_space = space_of(self._cluster_id, secret)
        return self._known_space

    def _raise_floor(self, link: Link, space: Space) -> None:
        # Reset the flag first. If a batch is dropped during the command, the flag is set again, and
        # the next pass invalidates the cache again.
        self._doubtful = False
        if self._sweep_due:
            self._sweep_due, self._sweep = False, (0, 0)
        floor = self._reader.applied()
        link.ask(*link.floor_command(space, floor))
        if self._sweep is not None:
            self._sweep = (floor, self._sweep[1])

    def _continue_sweep(self, link: Link, space: Space) -> None:
        """Remove some invalid entries. Each step is short, so that updates don't wait long."""
        if self._sweep is not None:
            floor, cursor = self._sweep
            cursor = link.remove_older(space, floor, cursor)
            self._sweep = (floor, cursor) if cursor else None
            self._due.set()

    def _round_trips(
        self, link: Link, space: Space, keys: Sequence[bytes], stamp_ms: int
    ) -> Iterator[list[Command]]:
        """Create the commands that update the entries of some keys. Only keys that clients have
        read through the cache have an entry, and other keys get none.
        """
        commands: list[Command] = []
        size, ttl_ms = 0, self.ttl_ms
        for key in keys:
            found = self._reader.get(key)
            command = link.put_command(
                space,
                key,
                Entry(found.row and found.row[1:], found.index, found.applied, stamp_ms),
                ttl_ms,
                only_known=True,
            )
            if command is None:
                # The new value is too old for the cache. The cached entry is even older, so it must
                # be invalidated.
                self._doubtful = True
                continue
            commands.append(command)
            size += len(found.row.value) if found.row else 0
            if len(commands) >= KEYS_A_ROUND_TRIP or size >= BYTES_A_ROUND_TRIP:
                yield commands
                commands, size = [], 0
        if commands:
            yield commands

    def _say(self, *, failing: bool, reason: Exception | None = None) -> None:
        """Log one line when Redis fails, and one line when it works again."""
        if failing and not self._failing:
            log.log(
                logging.WARNING if self.met else logging.INFO,
                "the cache gets no updates: %s",
                reason,
            )
        elif self._failing and not failing:
            log.info("the cache works again; values from before the failure are ignored")
        self._failing = failing
        self.met = self.met or not failing
