"""Deterministic replacements for the Raft runtime's event loop, clocks, and threads.

The loop in ``tests/raft/runtime/conftest.py`` advances with CPU time and runs real threads, so it
can't replay a run. Here, every node has its own loop, and one scheduler orders all their callbacks.
"""

import asyncio
import heapq
import itertools
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from raft.runtime import driver, requests, snapshotter
from raft.runtime.applier import BATCHES_MAX, Applier
from raft.runtime.disk import READIES_MAX, Disk
from raft.runtime.inbox import Task
from raft.runtime.lease import Lease, PauseDetector
from raft.runtime.snapshot_receiver import SnapshotReceiver
from raft.testing.sim.trace import Trace, Violation

ROUNDING_SECONDS = 1e-9
"""Added to timers, so that converting between clocks can't make them fire early."""


class Scheduler:
    """A run's event queue and source of randomness.

    :ivar now: the true time in seconds, from which the nodes' clocks drift.
    """

    def __init__(self, seed: int, trace: Trace) -> None:
        self.random = Random(seed)
        self.now = 1.0
        self._trace = trace
        self._queue: list[tuple[float, int, Callable[..., object], tuple[object, ...]]] = []
        self._sequence = itertools.count()
        self._violation: Violation | None = None

    def at(self, when: float, action: Callable[..., object], *arguments: object) -> None:
        """Schedule an action. Actions that are due at the same time run in FIFO order."""
        heapq.heappush(self._queue, (max(when, self.now), next(self._sequence), action, arguments))

    def run(self, seconds: float) -> None:
        """Advance the time, running the actions that become due.

        :raises Violation: as soon as an action has called :meth:`fail`.
        """
        end = self.now + seconds
        while self._queue and self._queue[0][0] <= end:
            self.now, _, action, arguments = heapq.heappop(self._queue)
            action(*arguments)
            if self._violation is not None:
                raise self._violation
        self.now = end

    def run_until(self, condition: Callable[[], object], what: str, seconds: float = 30) -> None:
        """Advance the time until a condition holds, or raise a liveness violation."""
        deadline = self.now + seconds
        while not condition():
            if self.now > deadline:
                raise Violation("liveness", f"timed out waiting until {what}")
            self.run(0.01)

    def chance(self, probability: float) -> bool:
        """Return True with the given probability."""
        return self.random.random() < probability

    def record(self, node: str, what: str, detail: object = "") -> None:
        """Add a step to the trace."""
        self._trace.record(int(self.now * 1000), node, what, detail)

    def fail(self, rule: str, detail: str, cause: BaseException | None = None) -> None:
        """End the run after the current action. The runtime would catch an exception instead."""
        if self._violation is None:
            self._violation = Violation(rule, detail)
            self._violation.__cause__ = cause


class NodeLoop(asyncio.AbstractEventLoop):
    """The event loop of one node's process, which can be paused or killed.

    :param clock_rate: how many seconds pass on this node's clock per true second.
    :ivar work_seconds: the mean time per batch on the disk thread and the apply thread.
    """

    def __init__(self, scheduler: Scheduler, clock_rate: float) -> None:
        self.scheduler = scheduler
        self.work_seconds = {Disk: 0.002, Applier: 0.0005}
        self._clock_rate = clock_rate
        self._is_killed = False
        self._is_paused = False
        self._overdue_timers: list[asyncio.Handle] = []
        self._overdue_events: list[asyncio.Handle] = []
        self._tasks: list[asyncio.Task[Any]] = []

    def time(self) -> float:
        return self.scheduler.now * self._clock_rate

    def call_soon(
        self, callback: Callable[..., object], *arguments: object, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, arguments, self, context)
        self.scheduler.at(self.scheduler.now, self._on_due, handle, self._overdue_events)
        return handle

    call_soon_threadsafe = call_soon

    def call_at(
        self, when: float, callback: Callable[..., object], *arguments: object
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, arguments, self)
        due = when / self._clock_rate + ROUNDING_SECONDS
        self.scheduler.at(due, self._on_due, handle, self._overdue_timers)
        return handle

    def call_later(
        self, delay: float, callback: Callable[..., object], *arguments: object
    ) -> asyncio.Handle:
        return self.call_at(self.time() + delay, callback, *arguments)

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coroutine: Coroutine[Any, Any, Any], **options: Any) -> asyncio.Task[Any]:
        task = asyncio.Task(coroutine, loop=self, **options)
        task.add_done_callback(self._check_task)
        self._tasks.append(task)
        return task

    def run_in_executor(self, _executor: None, function: Callable[[], Any]) -> asyncio.Task[Any]:
        async def work() -> Any:
            await asyncio.sleep(0.001)
            return function()

        return self.create_task(work())

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self._is_killed:
            self.scheduler.fail("no exceptions", context["message"], context.get("exception"))

    def get_debug(self) -> bool:
        return False

    def is_closed(self) -> bool:
        return self._is_killed

    def pause(self, seconds: float) -> None:
        """Suspend the process while its clock keeps running."""
        if not self._is_paused:
            self._is_paused = True
            self.scheduler.at(self.scheduler.now + seconds, self._resume)

    def kill(self) -> None:
        """Stop running callbacks, without giving the server a chance to clean up."""
        self._is_killed = True

    def close(self) -> None:
        """Unwind unfinished tasks, so that the garbage collector doesn't do it in a later run."""
        self.kill()
        asyncio._set_running_loop(self)
        try:
            while self._tasks:
                with suppress(RuntimeError):  # the coroutine awaited something while unwinding
                    self._tasks.pop().get_coro().close()
        finally:
            asyncio._set_running_loop(None)

    def _check_task(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and task.exception() is not None:
            self.scheduler.fail("no exceptions", "a task failed", task.exception())

    def _resume(self) -> None:
        self._is_paused = False
        # A real loop may handle either its sockets or its timers first.
        queues = [self._overdue_timers, self._overdue_events]
        self.scheduler.random.shuffle(queues)
        for queue in queues:
            for handle in queue:
                self._on_due(handle, queue)
            queue.clear()

    def _on_due(self, handle: asyncio.Handle, overdue: list[asyncio.Handle]) -> None:
        if self._is_paused:
            overdue.append(handle)
        elif not self._is_killed and not handle.cancelled():
            asyncio._set_running_loop(self)
            try:
                handle._run()
            finally:
                asyncio._set_running_loop(None)


class SimulatedThread:
    """Replaces a worker's inbox, and runs the worker's own loop from a timer for each batch."""

    def __init__(self, worker: Disk | Applier) -> None:
        self._worker = worker
        self._inbox = worker._inbox
        self._limit = READIES_MAX if isinstance(worker, Disk) else BATCHES_MAX
        self._queued_count = 0
        self._batch: list[Any] | Task | None = None

    def put(self, item: object) -> None:
        """Queue an item for the worker."""
        self._inbox.put(item)
        self._queued_count += 1
        self._begin_batch()

    def pop(self, _limit: int) -> list[Any] | Task | None:
        """Return the current batch once, and then None, which makes the worker's loop return."""
        batch, self._batch = self._batch, None
        return batch

    def _begin_batch(self) -> None:
        if self._batch is not None or not self._queued_count:
            return
        self._batch = self._inbox.pop(self._limit)
        self._queued_count -= 1 if isinstance(self._batch, Task) else len(self._batch)
        loop = self._worker._loop
        seconds = loop.work_seconds[type(self._worker)] * loop.scheduler.random.uniform(0.5, 1.5)
        loop.call_later(seconds, self._finish_batch)

    def _finish_batch(self) -> None:
        self._worker._run()
        self._begin_batch()


@contextmanager
def deterministic_runtime(random: Random) -> Iterator[None]:
    """Replace the runtime's threads, clocks, and request IDs for the duration of the context."""

    def start_thread(worker: Disk | Applier) -> None:
        worker._inbox = SimulatedThread(worker)

    def clock() -> float:
        return asyncio.get_running_loop().time()

    def clock_ns() -> int:
        return int(clock() * 1e9)

    with (
        patch.object(Disk, "start", start_thread),
        patch.object(Applier, "start", start_thread),
        patch.object(driver, "Lease", partial(Lease, clock=clock_ns)),
        patch.object(driver, "PauseDetector", partial(PauseDetector, clock=clock_ns)),
        patch.object(snapshotter, "SnapshotReceiver", partial(SnapshotReceiver, clock=clock)),
        patch.object(requests, "secrets", SimpleNamespace(randbits=random.getrandbits)),
    ):
        yield
