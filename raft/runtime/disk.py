"""The disk thread, which writes to the log store using group commit.

All :class:`~raft.core.ready.Ready` objects queued during one write share the next transaction and
fsync, so a slow disk produces larger batches rather than a longer queue. The event loop never
blocks on the disk and can keep sending heartbeats.
"""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass
from threading import Thread

from raft.config import RaftConfig
from raft.core.model import Entry, HardState
from raft.core.positions import encode_positions
from raft.core.ready import Ready
from raft.errors import StorageError, StorageFailed
from raft.ports.storage import POSITIONS_RECORD, LogStore, Records, WriteBatch
from raft.runtime.inbox import Inbox, Task
from raft.runtime.measures import Measure, Measured, ignore_duration

READIES_MAX = 1_024


@dataclass(slots=True)
class DiskStatistics:
    """Log write statistics since startup.

    :ivar seconds: the total time spent writing.
    :ivar slowest: the longest write, in seconds.
    """

    writes: int = 0
    entries: int = 0
    seconds: float = 0.0
    slowest: float = 0.0


class Disk:
    """A worker thread that persists Ready objects in order. Callbacks run on the event loop.

    :param store: the log store, owned by the thread between :meth:`start` and :meth:`stop`.
    :param on_durable: called with the Ready objects in each completed transaction.
    :param on_failure: called once if a write fails. Further work is ignored, because a failed fsync
        can't be retried safely.
    :ivar reports: the number of completed operations, used to detect stalls.
    """

    def __init__(
        self,
        store: LogStore,
        loop: asyncio.AbstractEventLoop,
        on_durable: Callable[[list[Ready]], None],
        on_failure: Callable[[StorageError], None],
        measure: Measure = ignore_duration,
    ) -> None:
        self._measure = measure
        self.statistics = DiskStatistics()
        self._store = store
        self._loop = loop
        self._on_durable = on_durable
        self._on_failure = on_failure
        self._inbox: Inbox[Ready] = Inbox()
        self._outstanding = 0
        self.reports = 0
        self._thread = Thread(target=self._run, name="raft-disk", daemon=True)

    @property
    def idle(self) -> bool:
        """Whether the event loop has seen all queued work complete."""
        return self._outstanding == 0

    def start(self) -> None:
        """Start the thread that writes to the log store."""
        self._thread.start()

    def persist(self, ready: Ready) -> None:
        """Queue a Ready's entries, hard state, and positions for writing."""
        self._outstanding += 1
        self._inbox.put(ready)

    def call(self, run: Callable[[], object], done: Callable[[], None]) -> None:
        """Queue ``run`` on the disk thread, and then call ``done`` on the event loop.

        An exception from ``run`` is treated as a disk failure.
        """
        self._outstanding += 1
        self._inbox.put(Task(run, lambda _: done()))

    def stop(self) -> None:
        """Block until the queue is drained and the thread exits."""
        self._inbox.close()
        if self._thread.ident is not None:
            self._thread.join()

    def _run(self) -> None:
        try:
            while (work := self._inbox.pop(READIES_MAX)) is not None:
                if isinstance(work, Task):
                    self._call_on_loop(self._task_done, work, work.run())
                else:
                    self._write(work)
                    self._call_on_loop(self._write_done, work)
        except StorageError as error:
            self._call_on_loop(self._on_failure, error)
        except Exception as error:  # noqa: BLE001 - after any error, this store can't be trusted
            self._call_on_loop(self._on_failure, StorageFailed("writing the log", repr(error)))

    def _write(self, readies: list[Ready]) -> None:
        batch = _merge(readies)
        if not batch.entries and batch.hard_state is None and not batch.records:
            return
        started = time.perf_counter()
        self._store.write(batch)
        seconds = time.perf_counter() - started
        self._measure(Measured.LOG_WRITE, seconds)
        self.statistics.writes += 1
        self.statistics.entries += len(batch.entries)
        self.statistics.seconds += seconds
        self.statistics.slowest = max(self.statistics.slowest, seconds)

    def _write_done(self, readies: list[Ready]) -> None:
        self._outstanding -= len(readies)
        self.reports += 1
        self._on_durable(readies)

    def _task_done(self, task: Task, result: object) -> None:
        self._outstanding -= 1
        self.reports += 1
        task.done(result)

    def _call_on_loop(self, callback: Callable[..., None], *arguments: object) -> None:
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(callback, *arguments)


def _merge(readies: list[Ready]) -> WriteBatch:
    """Merge Ready objects into one write, with later entries replacing any overlapping suffix."""
    if len(readies) == 1 and readies[0].positions is None:
        return WriteBatch(readies[0].hard_state, readies[0].entries)
    hard_state: HardState | None = None
    entries: list[Entry] = []
    records: Records = ()
    for ready in readies:
        hard_state = ready.hard_state or hard_state
        if ready.positions is not None:
            records = ((POSITIONS_RECORD, encode_positions(ready.positions)),)
        if ready.entries:
            retained_count = ready.entries[0].index - entries[0].index if entries else 0
            del entries[max(retained_count, 0) :]
            entries.extend(ready.entries)
    return WriteBatch(hard_state, tuple(entries), records)


class Stall:
    """A detector for stalled log writes. It counts ticks, so process pauses are excluded."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._reports = self._stalled_ticks = 0

    def tick(self) -> None:
        """Advance the stall timer, or reset it if the disk is idle or has made progress."""
        if self._disk.idle or self._disk.reports != self._reports:
            self._reports = self._disk.reports
            self._stalled_ticks = 0
        else:
            self._stalled_ticks += 1

    def is_stalled(self, config: RaftConfig) -> bool:
        """Whether the current write has lasted for at least ``disk_stall_ms``."""
        return self._stalled_ticks * config.tick_ms >= config.disk_stall_ms
