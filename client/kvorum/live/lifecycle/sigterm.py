"""The library's one signal handler. It reports SIGTERM, and then lets the signal take effect."""

import _thread
import os
import signal
import sys
import threading
from contextlib import suppress
from signal import SIGTERM
from types import FrameType
from typing import Any, Protocol

_RESTARTING = ("gunicorn.workers", "asyncio", "uvloop")
"""The handlers of these modules don't interrupt system calls. ``signal.signal`` resets this flag,
and Python can't read it.
"""
_forking_threads: set[int] = set()


class _Report(Protocol):
    def __call__(self, *, wait: bool) -> None: ...


class _Handler:
    def __init__(self, report: _Report, previous: Any) -> None:
        self._report = report
        self.previous = previous

    def __call__(self, number: int, frame: FrameType | None) -> None:
        if callable(self.previous):
            self._report(wait=False)
            self.previous(number, frame)
        elif _installed() is not self:  # a later handler calls this one, and decides on the end
            self._report(wait=False)
        else:
            signal.signal(SIGTERM, signal.SIG_DFL)
            if (hub := sys.modules.get("gevent.hub")) and isinstance(hub.getcurrent(), hub.Hub):
                _thread.start_new_thread(self._terminate, ())  # gevent's loop must not wait
            else:
                self._terminate()

    def _terminate(self) -> None:
        try:
            self._report(wait=True)
        finally:
            os.kill(os.getpid(), SIGTERM)


def install(report: _Report) -> None:
    """Call ``report`` at SIGTERM, before the present handler. Do nothing outside the main thread,
    or if the signal is ignored, or if its handler does not come from Python.
    """
    previous = signal.getsignal(SIGTERM)
    if previous not in (None, signal.SIG_IGN) and not _installed():
        _set(_Handler(report, previous), like=previous)


def restore() -> None:
    """Put the previous handler back, unless the program has set another one since."""
    if handler := _installed():
        _set(handler.previous, like=handler.previous)


def block_for_fork() -> None:
    """Hold SIGTERM back, because Python drops a handled signal that reaches a child too early."""
    if _installed() and SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, {SIGTERM}):
        _forking_threads.add(threading.get_ident())


def unblock_after_fork() -> None:
    """Undo :func:`block_for_fork`."""
    if (thread := threading.get_ident()) in _forking_threads:
        _forking_threads.remove(thread)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {SIGTERM})


def _installed() -> _Handler | None:
    handler = signal.getsignal(SIGTERM)
    return handler if isinstance(handler, _Handler) else None


def _set(handler: Any, *, like: object) -> None:
    with suppress(ValueError):  # this is not the main thread
        signal.signal(SIGTERM, handler)
        if str(getattr(like, "__module__", "")).startswith(_RESTARTING):
            signal.siginterrupt(SIGTERM, False)
