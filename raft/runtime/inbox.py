"""A queue from the event loop to one worker thread. It contains two kinds of items: work that can
be combined into batches, and tasks that run one by one. All items keep their order.
"""

from collections.abc import Callable
from dataclasses import dataclass
from queue import Empty, SimpleQueue
from typing import Generic, TypeVar

Work = TypeVar("Work")


@dataclass(frozen=True, slots=True)
class Task:
    """A function to run on the worker thread, after all earlier items and before all later items.

    :param done: called on the event loop with the result of ``run``, or with the exception that
        ``run`` raised.
    """

    run: Callable[[], object]
    done: Callable[[object], None]


class Inbox(Generic[Work]):
    """A queue of work. The event loop adds items, and one worker thread takes them out."""

    def __init__(self) -> None:
        self._queue: SimpleQueue[Work | Task | None] = SimpleQueue()
        # The item that ended the last batch: a task, or None for the end of the queue.
        self._ahead: list[Work | Task | None] = []

    def put(self, item: Work | Task) -> None:
        """Queue an item for the worker thread: data to process, or a function to run (a Task)."""
        self._queue.put(item)

    def close(self) -> None:
        """Close the queue. The thread still gets all items that were added before."""
        self._queue.put(None)

    def pop(self, limit: int) -> list[Work] | Task | None:
        """Wait for the next item.

        :param limit: the largest number of work items in one batch.
        :returns: a task, a batch of work items, or None if the queue is closed and empty. If there
            is a task in the queue, the batch ends before this task.
        """
        item = self._ahead.pop() if self._ahead else self._queue.get()
        if item is None or isinstance(item, Task):
            return item
        batch = [item]
        while len(batch) < limit:
            try:
                item = self._queue.get_nowait()
            except Empty:
                break
            if item is None or isinstance(item, Task):
                self._ahead.append(item)
                break
            batch.append(item)
        return batch
