"""Installs and removes all hooks by which live settings notice forks and the end of their process.

docs/reference/host-process.md lists them for users.
"""

import atexit
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import cache, partial
from typing import Protocol

from kvorum.live.lifecycle import celery, sigterm, uwsgi
from kvorum.live.lifecycle.ends import FINISHED, STOPPED, UNEXPLAINED, End, end_of_error


class Member(Protocol):
    """An object that is notified when the process forks or ends."""

    handles_sigterm: bool

    def after_fork(self) -> None:
        """Resume the object's work in a forked child. This must not block."""

    def leave(self, end: End, *, wait: bool) -> None:
        """Send the last report. A signal handler calls this method, so it must take no lock."""

    def close(self, end: End) -> None:
        """Send the last report unless :meth:`leave` has done so, and call :func:`remove`."""


members: set[Member] = set()
"""All settings that are open."""
_exit_hooks = ExitStack()
_freezing_blocks: set[object] = set()
_block: ContextVar[object] = ContextVar("block", default=None)
"""The block of :func:`frozen_children` around this code. A task inherits it, and can outlive it."""


def add(member: Member) -> None:
    """Notify an object of forks and of the end. The first object installs the hooks."""
    is_first = not members
    members.add(member)
    if is_first:
        _install_fork_hooks()
        _install_exit_hooks()
    watch_sigterm()


def remove(member: Member) -> None:
    """Forget an object, and remove the hooks that no other object needs."""
    members.discard(member)
    if not _needs_sigterm():
        sigterm.restore()
    if not members:
        _exit_hooks.close()


def watch_sigterm() -> None:
    """Put the SIGTERM handler in front of the present one, unless it is turned off."""
    if _needs_sigterm():
        sigterm.install(partial(leave_all, STOPPED))


def leave_all(end: End, *, wait: bool = False) -> None:
    """Report that the process is about to end. The first explanation of an end counts."""
    for member in list(members):
        member.leave(end, wait=wait)


def close_all(end: End) -> None:
    """Report the end of the process, and close all settings."""
    for member in list(members):
        member.close(end)


@contextmanager
def frozen_children() -> Iterator[None]:
    """In a child that this block forks, no settings follow. Otherwise the child of a validator
    or of a health check would run that function again, and fork without end.
    """
    token = _block.set(block := object())
    _freezing_blocks.add(block)
    try:
        yield
    finally:
        _freezing_blocks.remove(block)
        _block.reset(token)


def _needs_sigterm() -> bool:
    return any(member.handles_sigterm for member in list(members)) and not uwsgi.is_host()


def _install_exit_hooks() -> None:
    atexit.register(_at_exit)
    _exit_hooks.callback(atexit.unregister, _at_exit)
    if uwsgi.is_host():
        _exit_hooks.enter_context(uwsgi.hooks(close_all))
    elif "celery" in sys.modules:
        _exit_hooks.enter_context(celery.hooks(leave_all, close_all))


def _at_exit() -> None:
    """Python gives this hook no exit code, but keeps an uncaught exception."""
    if hasattr(sys, "ps1") or uwsgi.is_master():  # neither a prompt nor this master does any work
        close_all(FINISHED)
    else:
        error = getattr(sys, "last_value", None)
        close_all(UNEXPLAINED if error is None else end_of_error(error))


@cache
def _install_fork_hooks() -> None:
    """Python can't remove these hooks. They do nothing while no settings are open."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(
            before=sigterm.block_for_fork,
            after_in_parent=sigterm.unblock_after_fork,
            after_in_child=_after_fork,
        )


def _after_fork() -> None:
    sigterm.restore()  # or else Pool.terminate() would wait for a child's call in C
    try:
        sigterm.unblock_after_fork()
    finally:  # if the program's handler raises here, Python lets the child run on
        for member in list(members):
            if _block.get() in _freezing_blocks:
                remove(member)
            else:
                member.after_fork()
