"""Lets live settings notice the forks and the end of their process, without a signal handler."""

import _thread
import atexit
import os
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Protocol

_PATCH_SECONDS = 1.0


class Member(Protocol):
    """Something that lives as long as the process."""

    def after_fork(self) -> None:
        """Continue in the child. This must not wait for anything."""

    def close(self, *, goodbye: bool = True) -> None:
        """End it."""


members: set[Member] = set()
"""All that is open. Its methods are called after each fork, and when the process ends."""
_greenlets: set[Any] = set()
"""Our threads, if gevent has made them greenlets. Unlike real threads, these survive a fork."""


def add(member: Member) -> None:
    """Add to :data:`members`."""
    members.add(member)
    _add_finalizer()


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


def after_the_fork(launch: Callable[[], None]) -> None:
    """Call a function that starts threads, once the fork has returned. ``Thread.start`` waits, so
    under gevent it would let other greenlets run within the fork.
    """
    monkey = sys.modules.get("gevent.monkey")
    may_patch = monkey is not None and not monkey.is_module_patched("threading")

    def run() -> None:
        if may_patch:  # as gunicorn's workers do first of all; running threads would break
            threading.Event().wait(_PATCH_SECONDS)
        launch()
        if may_patch:  # the new threads may be greenlets, which live only as long as this thread
            _wait_for_ever()

    _thread.start_new_thread(run, ())


def pass_on_kill(error: BaseException) -> None:
    """Raise an error again if gevent ends a greenlet with it, for example after a fork."""
    if isinstance(error, getattr(sys.modules.get("greenlet"), "GreenletExit", ())):
        raise error


def _wait_for_ever() -> None:
    kills = [sys.modules["greenlet"].GreenletExit] if _current_greenlet() else []
    while True:
        with suppress(*kills):
            threading.Event().wait(3600)  # without a limit, gevent would report a deadlock


def _current_greenlet() -> Any:
    return sys.modules["greenlet"].getcurrent() if "gevent.monkey" in sys.modules else None


def _after_fork() -> None:
    for greenlet in _greenlets - {_current_greenlet()}:
        greenlet.kill(block=False)  # or else it would take responses away from the parent
    for member in list(members):
        member.after_fork()
    if members and (util := sys.modules.get("multiprocessing.util")) is not None:
        util.register_after_fork(_at_exit, lambda _: _add_finalizer())  # it clears them first


def _add_finalizer() -> None:
    """A child of multiprocessing ends with ``os._exit``, after that package's finalizers."""
    package = sys.modules.get("multiprocessing")
    if package is not None and package.parent_process() is not None:
        package.util.Finalize(None, _at_exit, exitpriority=0)


def _at_exit() -> None:
    # Python stores an uncaught exception in last_value. In a finalizer, it is still under way.
    is_interactive = hasattr(sys, "ps1")
    error = sys.exception() or (None if is_interactive else getattr(sys, "last_value", None))
    for member in list(members):
        member.close(goodbye=is_normal_end(error))


def is_normal_end(error: BaseException | None) -> bool:
    """Whether a block or a program that ends with this exception has succeeded."""
    return error is None or (isinstance(error, SystemExit) and not error.code)


atexit.register(_at_exit)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
