"""Live settings in a worker of Celery, whose documented signals explain each end."""

import mmap
import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import import_module

from kvorum.live.lifecycle.ends import FINISHED, STOPPED, End, end_of_code, end_of_error

_ROUTINE_CODES = (155, signal.SIGTERM - 256)
"""The exit codes of a child that the pool has recycled, or has ended with SIGTERM."""
_SLOTS = 4093
_ID_BYTES = 16


def is_host() -> bool:
    """Whether this process belongs to ``celery worker``."""
    return "celery.apps.worker" in sys.modules


def is_worker() -> bool:
    """Whether this process is a child in Celery's pool."""
    return is_host() and sys.modules["billiard"].current_process().name != "MainProcess"


@contextmanager
def hooks(leave: Callable[[End], None], close: Callable[[End], None]) -> Iterator[None]:
    """Call ``leave`` when the main process begins to shut down, and ``close`` when a child ends."""

    def shutting_down(**_details: object) -> None:
        leave(STOPPED)

    def child_ends(exitcode: object, **_details: object) -> None:
        if exitcode in _ROUTINE_CODES:
            close(FINISHED)
        else:  # after "raise SystemExit(1)", the pool gives the code 0
            close(end_of_code(exitcode) if exitcode else end_of_error(sys.exception()))

    signals = import_module("celery.signals")
    signals.worker_shutting_down.connect(shutting_down)
    signals.worker_process_shutdown.connect(child_ends)
    yield
    signals.worker_shutting_down.disconnect(shutting_down)
    signals.worker_process_shutdown.disconnect(child_ends)


class Children:
    """The ids under which Celery's workers report to the cluster, in memory shared with their
    parent process. At shutdown, the parent reports the workers' exits for them, because they don't
    get its SIGTERM and may be killed without warning.
    """

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, _SLOTS * _ID_BYTES)
        self._parent = os.getpid()
        self._is_dismissed = mmap.mmap(-1, 1)

    def record(self, id_: str) -> bool:
        """In a Celery worker, share the id of its status reports with the parent process, so that
        the parent can report the worker's exit. An empty id removes the stored one.

        :return: False if the parent has already reported its shutdown to the cluster.
        """
        if not is_host() or os.getppid() != self._parent:
            return True
        at = os.getpid() % _SLOTS * _ID_BYTES
        self._memory[at : at + _ID_BYTES] = id_.encode().ljust(_ID_BYTES, b"\0")
        return not self._is_dismissed[0]

    def dismiss(self) -> list[str]:
        """Record that the parent process is shutting down, and return the ids of the workers that
        have not yet reported their exit to the cluster. In a worker, only return an empty list.
        """
        if os.getpid() != self._parent:
            return []
        self._is_dismissed[0] = True
        text = self._memory[:].replace(b"\0", b"").decode()
        return [text[at : at + _ID_BYTES] for at in range(0, len(text), _ID_BYTES)]
