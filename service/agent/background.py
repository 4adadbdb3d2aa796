"""Starts the agent's background tasks, and reports any that fail.

A failure is a warning rather than a node condition. The same bug can kill a task on every node, and
making them all unready would turn the loss of one feature into an outage.
"""

import asyncio
import inspect
import logging
from collections.abc import Coroutine
from pathlib import Path
from typing import Any, TypeVar

from raft.errors import NodeStopped

log = logging.getLogger(__name__)

Result = TypeVar("Result")


class BackgroundTasks:
    """Watches long-running tasks, whose exceptions nothing else would retrieve."""

    def __init__(self) -> None:
        self._failed: set[str] = set()

    @property
    def warnings(self) -> list[str]:
        """One message per failed task. They omit the exception, which could contain a secret."""
        return [
            f"background task {name} failed; save the node's log and restart the node"
            for name in sorted(self._failed)
        ]

    def start(self, work: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
        """Run ``work``, and clear the warning from any earlier run of the same function.

        :returns: the task, which the caller must keep and eventually cancel.
        """
        task = asyncio.create_task(work)
        if inspect.iscoroutine(work):
            task.set_name(f"{Path(work.cr_code.co_filename).stem}.{work.__name__}")
        self._failed.discard(task.get_name())
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        try:
            task.result()
        except NodeStopped:
            return  # the task starts again with the next Raft server
        except (Exception, asyncio.CancelledError):
            # Awaiting a canceled future also ends a task, even though nobody asked it to stop.
            if task.cancelled() and task.cancelling():
                return
            log.exception("background task %s failed", task.get_name())
            self._failed.add(task.get_name())
