"""A SIGTERM handler that reports the shutdown and then defers to the previous handler."""

import _thread
import os
import signal
import sys
import threading
from contextlib import suppress
from functools import partial
from signal import SIGTERM
from types import FrameType
from typing import Any, Protocol

from kvorum.transport import threads

_SA_RESTART_MODULES = ("gunicorn.workers", "asyncio", "uvloop")
"""Modules that install their handlers with ``SA_RESTART``.

``signal.signal`` clears that flag and Python can't query it, so we restore it based on this list.
"""
_RESEND_SECONDS = 1.0
_forking_threads: set[int] = set()


class _ReportCallback(Protocol):
    def __call__(self, *, wait: bool) -> None: ...


class _Handler:
    def __init__(self, report: _ReportCallback, previous: Any) -> None:
        self._report = report
        self.previous = previous

    def __call__(self, signum: int, frame: FrameType | None) -> None:
        if callable(self.previous):
            self._report(wait=False)
            self.previous(signum, frame)
        elif (
            _installed_handler() is not self
        ):  # chained from a newer handler, which controls the exit
            self._report(wait=False)
        else:
            signal.signal(SIGTERM, signal.SIG_DFL)
            if (hub := sys.modules.get("gevent.hub")) and isinstance(hub.getcurrent(), hub.Hub):
                _thread.start_new_thread(self.terminate, ())  # don't block gevent's event loop
            else:
                self.terminate()

    def terminate(self) -> None:
        try:
            self._report(wait=True)
        finally:
            os.kill(os.getpid(), SIGTERM)


def install(report: _ReportCallback) -> None:
    """Call ``report`` on SIGTERM, before the current handler.

    This does nothing outside the main thread, or if SIGTERM is ignored or handled by C code.
    """
    previous = signal.getsignal(SIGTERM)
    if previous not in (None, signal.SIG_IGN) and not _installed_handler():
        _set_handler(_Handler(report, previous), like=previous)


def restore() -> None:
    """Restore the previous handler, unless the application has since replaced ours."""
    if handler := _installed_handler():
        _set_handler(handler.previous, like=handler.previous)


def resend_if_missed() -> None:
    """Repeat a fatal SIGTERM until the main thread runs our handler.

    Python defers a handler until the main thread is back in the interpreter. If the signal arrives
    just before that thread waits for a lock, as an idle pool worker does, it never comes back.

    This does nothing outside the main thread, or if an event loop already watches for signals.
    """
    with suppress(ValueError):  # this is not the main thread
        if (other := signal.set_wakeup_fd(-1)) != -1:
            signal.set_wakeup_fd(other)
            return
        reader, writer = os.pipe()
        os.set_blocking(reader, False)
        os.set_blocking(writer, False)
        signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
        os.register_at_fork(after_in_child=partial(_release_wakeup_fd, writer))
        threads.in_background("kvorum-sigterm", _resend, reader)


def _release_wakeup_fd(writer: int) -> None:
    """Keep a forked child's signals from being taken for its parent's."""
    if (other := signal.set_wakeup_fd(-1)) != writer:
        signal.set_wakeup_fd(other)


def _resend(reader: int) -> None:
    while True:
        threads.pause(_RESEND_SECONDS)
        with suppress(BlockingIOError):
            has_arrived = SIGTERM in os.read(reader, 65536)
            if has_arrived and (handler := _installed_handler()) and not callable(handler.previous):
                handler.terminate()


def block_for_fork() -> None:
    """Block SIGTERM during a fork, since Python drops signals that reach the child too early."""
    if _installed_handler() and SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, {SIGTERM}):
        _forking_threads.add(threading.get_ident())


def unblock_after_fork() -> None:
    """Undo :func:`block_for_fork`."""
    if (thread := threading.get_ident()) in _forking_threads:
        _forking_threads.remove(thread)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {SIGTERM})


def _installed_handler() -> _Handler | None:
    handler = signal.getsignal(SIGTERM)
    return handler if isinstance(handler, _Handler) else None


def _set_handler(handler: Any, *, like: object) -> None:
    with suppress(ValueError):  # this is not the main thread
        signal.signal(SIGTERM, handler)
        if str(getattr(like, "__module__", "")).startswith(_SA_RESTART_MODULES):
            signal.siginterrupt(SIGTERM, False)
