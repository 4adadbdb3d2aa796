"""Keeps the interpreter from shutting down while a background thread is validating settings.

Python kills daemon threads at exit. Killing one inside an extension module, such as pydantic's
Rust core, aborts the whole process.
"""

import atexit
import os
import threading
from functools import cache
from weakref import WeakSet

_TIMEOUT_SECONDS = 30.0
_guards: WeakSet["ExitGuard"] = WeakSet()


class ExitGuard:
    """A lock that the main thread takes at exit and never releases."""

    def __init__(self) -> None:
        self._locks: dict[int, threading.RLock] = {}
        _guards.add(self)
        _install_exit_hook()

    @property
    def lock(self) -> "threading.RLock":
        """This process's lock. One inherited through a fork might never be released."""
        return self._locks.setdefault(os.getpid(), threading.RLock())


@cache
def _install_exit_hook() -> None:
    atexit.register(_acquire_all)


def _acquire_all() -> None:
    for guard in list(_guards):
        guard.lock.acquire(timeout=_TIMEOUT_SECONDS)
