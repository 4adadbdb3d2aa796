"""Detects worker processes of gunicorn, uWSGI, Celery and multiprocessing, whose forks and exits
need special handling in live settings.
"""

import gc
import mmap
import os
import sys
import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

_WORKER_ORIGINS = {
    ("gunicorn.arbiter", "spawn_worker"),
    ("multiprocessing.popen_fork", "_launch"),
    ("multiprocessing.forkserver", "_serve_one"),
    ("multiprocessing.spawn", "spawn_main"),  # also the workers of uvicorn
    ("billiard.popen_fork", "_launch"),  # the children of Celery
}
"""The functions within which a worker spends its life, with their modules."""
_CELERY_RECYCLED = 155
_SLOTS = 4093
_ID_BYTES = 16
_pauses: "dict[int, threading.RLock]" = {}
"""A lock for each process id, because a forked child can inherit a lock that is held."""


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
        if "billiard.pool" not in sys.modules or os.getppid() != self._parent or not is_worker():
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


def is_worker() -> bool:
    """Whether this process is the child of a server or a pool, which replaces it when it ends."""
    if is_uwsgi():
        return bool(sys.modules["uwsgi"].masterpid() not in {0, os.getpid()})
    with current_stacks() as stacks:
        return any(place(frame) in _WORKER_ORIGINS for stack in stacks.values() for frame in stack)


def is_recycled(code: int) -> bool:
    """Whether an exit code means that Celery routinely replaces a worker, which is no crash."""
    return code == _CELERY_RECYCLED and "billiard.pool" in sys.modules


def is_ending(frame: FrameType | None) -> bool:
    """Whether the stack shows that a Celery worker is already exiting. Its parent then sends
    SIGTERM even after a crash, so this signal does not prove a normal shutdown.
    """
    stack = traceback.walk_stack(frame)
    return any(place(caller) == ("billiard.pool", "_do_exit") for caller, _line in stack)


def is_uwsgi() -> bool:
    """Whether this process belongs to uWSGI, which forks and handles signals outside of Python."""
    return hasattr(sys.modules.get("uwsgi"), "masterpid")


def is_uwsgi_master() -> bool:
    """Whether this process is the master process of a uWSGI server."""
    return is_uwsgi() and sys.modules["uwsgi"].masterpid() == os.getpid()


def check_uwsgi() -> None:
    """Under uWSGI, check that workers can run the background thread that updates the settings.

    :raises RuntimeError: names the options to set.
    """
    if not is_uwsgi():
        return
    uwsgi = sys.modules["uwsgi"]
    will_fork = (uwsgi.masterpid() or uwsgi.numproc > 1) and not (uwsgi.worker_id() or is_worker())
    if not uwsgi.has_threads or (will_fork and "py-call-uwsgi-fork-hooks" not in uwsgi.opt):
        raise RuntimeError(
            "live settings can't follow changes in these workers of uWSGI;"
            " start it with --enable-threads and --lazy-apps"
        )


def place(frame: FrameType) -> tuple[str, str]:
    """Return the module name and the function name of a stack frame."""
    return frame.f_globals.get("__name__", ""), frame.f_code.co_name


@contextmanager
def current_stacks() -> Iterator[dict[int, list[FrameType]]]:
    """Yield each thread's frames, innermost first, by the thread's id. Use them only in the block.

    Garbage collection pauses meanwhile. In Python 3.11, it can deadlock ``sys._current_frames``.
    It can also let another thread leave a frame while ``f_back`` reads it, which corrupts memory.
    """
    with _pauses.setdefault(os.getpid(), threading.RLock()):
        collects = gc.isenabled()
        gc.disable()
        try:
            # The walk comes before the yield, because a suspended generator has no caller.
            yield {
                thread: [frame for frame, _line in traceback.walk_stack(innermost)]
                for thread, innermost in sys._current_frames().items()  # noqa: SLF001 - documented
            }
        finally:
            if collects:
                gc.enable()
