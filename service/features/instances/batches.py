"""Batches agent calls from concurrent HTTP requests."""

from collections.abc import Callable, Sequence
from typing import Any, Generic, TypeVar

import gevent

from service.api.reads.latch import Latch
from service.features.instances.model import BATCH_MAX

Item = TypeVar("Item")
Result = TypeVar("Result")


class Batcher(Generic[Item, Result]):
    """Collects items from concurrent requests and processes them one batch at a time.

    :param process_batch: takes a list of items and returns one result per item.
    :ivar interval_seconds: the delay after each batch.
    """

    def __init__(
        self, process_batch: Callable[[list[Item]], Sequence[Result]], interval_seconds: float
    ) -> None:
        self._process_batch = process_batch
        self.interval_seconds = interval_seconds
        self._queue: list[tuple[Item, Latch[Result]]] = []
        self._greenlet: Any = None

    def submit(self, item: Item) -> Result:
        """Add an item to the next batch and wait for its result.

        Any exception from ``process_batch`` is raised to every caller in the batch.
        """
        latch: Latch[Result] = Latch()
        self._queue.append((item, latch))
        self._greenlet = self._greenlet or gevent.spawn(self._run)
        while not latch.ready:
            latch.wait(60)
        latch.wait(0)  # raises if the batch failed
        return latch.value  # type: ignore[return-value]  # set once the latch is ready

    def _run(self) -> None:
        while self._queue:
            batch, self._queue = self._queue[:BATCH_MAX], self._queue[BATCH_MAX:]
            try:
                results = self._process_batch([item for item, _ in batch])
                for (_, latch), result in zip(batch, results, strict=True):
                    latch.set(result)
            except Exception as error:  # noqa: BLE001 - each request reports the error
                for _, latch in batch:
                    latch.fail(error)
            if self.interval_seconds:
                gevent.sleep(self.interval_seconds)
        self._greenlet = None
