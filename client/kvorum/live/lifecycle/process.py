"""Lets live settings notice the forks and the end of their process."""

import _thread
import os
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any, Protocol

from kvorum.live.lifecycle import exits, servers

if TYPE_CHECKING:
    from kvorum.live.lifecycle.signals import Signals

_PATCH_SECONDS = 1.0


class Member(Protocol):
    """An object that is notified when the process forks or exits."""

    def after_fork(self) -> None:
        """Resume the object's work in a forked child. This must not block."""

    def leave(self, crash: str) -> None:
        """Tell the cluster that the process is exiting; ``crash`` is empty for a normal exit. A
        signal handler calls this method, so it must take no lock.
        """

    def close(self, crash: str = "") -> None:
        """Shut the object down. ``crash`` describes the crash, and is empty for a normal exit."""


members: set[Member] = set()
"""All that is open. Its methods are called after each fork, and when the process ends."""
_greenlets: set[Any] = set()
"""Our threads, if gevent has made them greenlets. Unlike real threads, these survive a fork."""


def add(member: Member) -> None:
    """Register an object to be notified when the process forks or exits."""
    members.add(member)
    if signals := _observe_end():
        signals.observe()


def end_by_signal() -> str | None:
    """Say how a signal is ending the process: a description if it means a crash, an empty text for
    a normal shutdown, or None if no such signal has arrived.
    """
    return signals.end if members and (signals := _observe_end()) else None


def in_background(name: str, function: Callable[..., None], *arguments: object) -> threading.Thread:
    """Start a thread that neither keeps the process alive nor continues in the child of a fork."""
    pid = os.getpid()

    def run() -> None:
        if hasattr(greenlet := _current_greenlet(), "kill"):
            _greenlets.add(greenlet)
        try:
            if os.getpid() == pid:
                function(*arguments)
        finally:
            _greenlets.discard(greenlet)
            if os.getpid() != pid:
                # Python has forgotten this thread, and would print a traceback at its end.
                _wait_for_ever()

    thread = threading.Thread(target=run, name=name, daemon=True)
    thread.start()
    return thread


def pause(seconds: float) -> None:
    """Sleep in a background thread. gevent can patch ``threading`` without ``time``. The thread is
    then a greenlet, and a loop around ``time.sleep`` would stop the whole program.
    """
    threading.Event().wait(seconds)


def after_the_fork(launch: Callable[[], None]) -> None:
    """From a fork hook, schedule ``launch`` to run in a new thread, without blocking. Under gevent,
    blocking (as ``Thread.start`` does) would let other greenlets run before ``fork`` has returned.
    """
    monkey = sys.modules.get("gevent.monkey")
    may_patch = monkey is not None and not monkey.is_module_patched("threading")

    def run() -> None:
        if may_patch:  # as gunicorn's workers do first of all; running threads would break
            pause(_PATCH_SECONDS)
        launch()
        if may_patch:  # the new threads may be greenlets, which live only as long as this thread
            _wait_for_ever()

    _thread.start_new_thread(run, ())


def pass_on_kill(error: BaseException) -> None:
    """Re-raise ``error`` if it is the exception with which gevent kills a greenlet."""
    if isinstance(error, getattr(sys.modules.get("greenlet"), "GreenletExit", ())):
        raise error


def _wait_for_ever() -> None:
    kills = [sys.modules["greenlet"].GreenletExit] if _current_greenlet() else []
    while True:
        with suppress(*kills):
            pause(3600)  # without a limit, gevent would report a deadlock


def _current_greenlet() -> Any:
    return sys.modules["greenlet"].getcurrent() if "gevent.monkey" in sys.modules else None


def _after_fork() -> None:
    for greenlet in _greenlets - {_current_greenlet()}:
        greenlet.kill(block=False)  # or else it would take responses away from the parent
    for member in list(members):
        member.after_fork()


@cache
def _observe_end() -> "Signals | None":
    """Install the hooks that notice the end of the process. This happens at the first use of live
    settings, so that a mere import changes nothing.
    """
    exits.observe(_close_all)
    with suppress(ImportError, AttributeError):
        from kvorum.live.lifecycle.signals import Signals  # noqa: PLC0415 - needs CPython with ctypes

        if hasattr(os, "fork") and not servers.is_uwsgi():
            return Signals(_leave_all)
    return None


def _leave_all(crash: str) -> None:
    for member in list(members):
        member.leave(crash)


def _close_all(crash: str) -> None:
    if signals := _observe_end():
        signals.is_exiting = True
    for member in list(members):
        member.close(crash)
    if signals:
        signals.is_exiting = False


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
