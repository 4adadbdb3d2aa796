"""Observes termination signals such as SIGTERM, without changing their effect.

A server such as gunicorn may install its signal handlers at any time. So this module intercepts
``signal.signal`` to wrap these handlers, and ``signal.getsignal`` to hide the wrappers.
"""

import _signal  # type: ignore[import-not-found]  # it has no stubs
import _thread
import ctypes
import fcntl
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from signal import SIGABRT, SIGINT, SIGTERM
from types import FrameType
from typing import Any

from kvorum.live.lifecycle import servers

_ENDS: dict[int, str] = {SIGTERM: "", SIGINT: "", SIGABRT: "the server has aborted a worker"}
"""The crash that a signal means. The exit code of a worker hides it: it is 1 after Ctrl-C, and 0
after gunicorn's timeout.
"""
_RESTARTING = ("gunicorn.workers", "asyncio", "uvloop")
"""The handlers of these modules don't interrupt system calls. Python can't read this flag."""
_OWN_LOOPS = frozenset({"gevent", "eventlet", "trio"})
"""These packages allow no blocking thread, or no other user of ``set_wakeup_fd``."""
_DESCRIPTOR_MIN = 900
_get_native = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.c_int)(("PyOS_getsig", ctypes.pythonapi))


class Signals:
    """Observes SIGTERM, and in a worker also SIGINT and SIGABRT.

    :param leave: reports the exit of the process to the cluster. It is called with :attr:`end`,
        possibly from several threads.
    :ivar end: a description if the first signal means a crash; empty if it means a normal shutdown;
        None before a signal.
    :ivar is_exiting: True while the exiting process sends its final report. The application's
        signal handlers are skipped meanwhile, so that they can't interrupt the report.
    """

    def __init__(self, leave: Callable[[str], None]) -> None:
        self.end: str | None = None
        self.is_exiting = False
        self._leave = leave
        self._handlers: dict[int, Any] = {}
        self._pipe: tuple[int, ...] = ()
        self._forking = threading.local()
        self._set = _signal.signal
        self._get = _signal.getsignal
        _signal.signal, _signal.getsignal = self._set_handler, self._get_handler
        os.register_at_fork(
            before=self._block, after_in_parent=self._unblock, after_in_child=self._after_fork
        )

    def observe(self) -> None:
        """Wrap the installed signal handlers, so that this object sees each signal first. Python
        allows this only in the main thread.
        """
        for number in _ENDS if servers.is_worker() else [SIGTERM]:
            if (handler := self._get(number)) == self._handle:
                continue
            self._handlers[number] = handler
            if handler is None or (not callable(handler) and _get_native(number)):
                continue  # the signal is ignored, or handled outside of Python
            with suppress(ValueError):
                self._set_handler(number, handler)
                module = str(getattr(handler, "__module__", ""))
                if number == SIGTERM and module.startswith(_RESTARTING):
                    signal.siginterrupt(number, False)

    def _get_handler(self, number: int) -> Any:
        return self._handlers[number] if (found := self._get(number)) == self._handle else found

    def _set_handler(self, number: int, handler: Any) -> Any:
        if number not in self._handlers:
            return self._set(number, handler)
        before = self._get_handler(number)
        is_fatal = number == SIGTERM and handler == signal.SIG_DFL
        self._set(number, self._handle if is_fatal or callable(handler) else handler)
        self._handlers[number] = handler
        if number == SIGTERM:
            self._guard(is_wanted=is_fatal)
        return before

    def _handle(self, number: int, frame: FrameType | None) -> None:
        if callable(handler := self._handlers[number]):
            if self.is_exiting:
                return
            if self.end is None and not servers.is_ending(frame):
                self.end = _ENDS[number]
                with suppress(RuntimeError):  # Python 3.12 starts no thread while it exits
                    _thread.start_new_thread(self._leave, (self.end,))
            handler(number, frame)
        elif (hub := sys.modules.get("gevent.hub")) and isinstance(hub.getcurrent(), hub.Hub):
            _thread.start_new_thread(self._terminate, ())  # gevent's loop must not wait
        else:
            self._terminate()

    def _terminate(self) -> None:
        """Report the exit to the cluster, then end the process as an unhandled SIGTERM would."""
        self.end = self.end or ""
        ctypes.pythonapi.PyOS_setsig(SIGTERM, None)  # unlike signal.signal, in any thread
        try:
            self._leave(self.end)
        finally:
            os.kill(os.getpid(), SIGTERM)

    def _guard(self, *, is_wanted: bool) -> None:
        """Turn on or off the handling of SIGTERM by a background thread. The thread is needed
        because Python runs no signal handler while the main thread is blocked in C code.
        """
        is_wanted = is_wanted and not any(name in sys.modules for name in _OWN_LOOPS)
        if is_wanted and not self._pipe:
            self._pipe = tuple(map(_moved_up, os.pipe()))
            os.set_blocking(self._pipe[1], False)
            _thread.start_new_thread(self._wait_for_sigterm, (self._pipe[0],))
        if self._pipe:
            before = signal.set_wakeup_fd(self._pipe[1] if is_wanted else -1)
            if before not in {-1, self._pipe[1]}:  # it belongs to the program's event loop
                with suppress(OSError, ValueError):  # asyncio closes it before it resets a handler
                    signal.set_wakeup_fd(before)

    def _wait_for_sigterm(self, pipe: int) -> None:
        with suppress(OSError):
            while numbers := os.read(pipe, 64):
                if SIGTERM in numbers:
                    self._terminate()

    def _block(self) -> None:
        """Block SIGTERM during a fork. Otherwise a signal to the new child could be written to the
        inherited wakeup pipe, and reach the parent instead.
        """
        self._forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, {SIGTERM})

    def _unblock(self) -> None:
        if SIGTERM not in getattr(self._forking, "mask", ()):
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {SIGTERM})

    def _after_fork(self) -> None:
        try:
            self._guard(is_wanted=False)
            self.end = None
            self._pipe = ()
            self._guard(is_wanted=self._get_handler(SIGTERM) == signal.SIG_DFL)
            self.observe()
        finally:
            self._unblock()


def _moved_up(descriptor: int) -> int:
    """Move a file descriptor of the signal wakeup pipe to a high number, and return that number. A
    program that daemonizes closes all descriptors and reuses the low numbers. With a low number,
    Python would then write its signal notifications into an unrelated file.
    """
    with suppress(OSError):  # the limit of open files is lower
        high = fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, _DESCRIPTOR_MIN)
        os.close(descriptor)
        return high
    return descriptor
