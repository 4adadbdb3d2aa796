"""Detection of a hung state machine, as opposed to a slow one.

Elapsed time can't tell the two apart, because a single command can legitimately take minutes. But a
thread that is working keeps using CPU time or completing reads and writes, even on an overloaded
host or a slow disk, while a thread that is blocked on a hung disk or a lock does neither.
"""

import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from raft.config import RaftConfig

MIN_CPU_FRACTION = 0.002
"""The share of one core below which a call counts as blocked. It's above zero because a blocked
thread may wake up to poll, as SQLite does while it waits for a lock.
"""


class Watchdog:
    """Watches the calls that the apply thread makes to the state machine.

    :ivar is_stalled: whether the current call has been blocked for the last ``disk_stall_ms``.
        Time is measured in ticks, so a pause of the whole process doesn't count.
    """

    def __init__(self) -> None:
        self.is_stalled = False
        self._lock = threading.Lock()  # keeps a thread from exiting while its clock is read
        self._clocks: dict[int, int] = {}  # CPU clocks by native thread ID
        self._call_started_at: float | None = None
        self._sampled_call: float | None = None
        self._cpu_seconds: deque[float] = deque()
        self._io_counters: list[bytes] = []
        self._ticks = 0

    @contextmanager
    def counting_activity(self) -> Iterator[None]:
        """Count the current thread's CPU time and I/O as progress for the duration of the block."""
        thread = threading.get_native_id()
        with self._lock:
            self._clocks[thread] = _thread_cpu_clock()
        try:
            yield
        finally:
            with self._lock:
                del self._clocks[thread]

    def begin_call(self) -> None:
        """Record that the apply thread is entering the state machine."""
        self._call_started_at = time.monotonic()

    def end_call(self) -> None:
        """Record that the apply thread has returned from the state machine."""
        self._call_started_at = None

    def tick(self, config: RaftConfig) -> None:
        """Update :attr:`is_stalled`. Call this on the event loop, once per tick."""
        call = self._call_started_at
        samples = self._cpu_seconds
        self.is_stalled = False
        if call is None or call != self._sampled_call:
            self._sampled_call = call
            self._ticks = 0
            samples.clear()
            return
        self._ticks += 1
        # Reading /proc is too expensive to do on every tick.
        if self._ticks % config.election_ticks == 0 and self._has_completed_io():
            samples.clear()
        with self._lock:
            samples.append(sum(map(time.clock_gettime, self._clocks.values())))
        window_seconds = config.stall_ticks * config.tick_ms / 1000
        while len(samples) > config.stall_ticks:
            # The total drops when a checkpoint finishes and its thread is no longer counted. That's
            # progress too, hence abs().
            cpu_seconds_used = abs(samples[-1] - samples.popleft())
            self.is_stalled = cpu_seconds_used < MIN_CPU_FRACTION * window_seconds

    def _has_completed_io(self) -> bool:
        before = self._io_counters
        with self._lock:
            self._io_counters = [_read_io_counters(thread) for thread in self._clocks]
        return self._io_counters != before


def _read_io_counters(thread: int) -> bytes:
    """Return a thread's I/O statistics, or nothing if the kernel doesn't provide them."""
    try:
        return Path(f"/proc/self/task/{thread}/io").read_bytes()
    except OSError:
        return b""


def _thread_cpu_clock() -> int:
    if hasattr(time, "pthread_getcpuclockid"):
        return time.pthread_getcpuclockid(threading.get_ident())
    # macOS has no per-thread clock ID, so use the process's CPU time. Other threads can then mask a
    # stall, but they can't cause a false alarm.
    return time.CLOCK_PROCESS_CPUTIME_ID
