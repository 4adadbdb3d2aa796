"""Live settings under uWSGI, which forks and handles signals outside of Python."""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from kvorum.live.lifecycle.ends import FINISHED, End

_GRACEFUL_STOP = "gracefully_kill_them_all"
LINE = f"--hook-master-start 'unix_signal:15 {_GRACEFUL_STOP}'"


def is_host() -> bool:
    """Whether this process belongs to uWSGI."""
    return hasattr(_api(), "masterpid")


def is_master() -> bool:
    """Whether this process is the master of uWSGI."""
    return is_host() and _api().masterpid() == os.getpid()


def is_worker() -> bool:
    """Whether a master of uWSGI replaces this process when it ends."""
    return is_host() and _api().masterpid() not in {0, os.getpid()}


def has_line() -> bool:
    """Whether uWSGI lets a busy worker finish. Otherwise the worker ends without a report."""
    return _GRACEFUL_STOP in str(_api().opt)


def check_options() -> None:
    """Under uWSGI, check that workers can run the background thread that updates the settings.

    :raises RuntimeError: names the options to set.
    """
    if not is_host():
        return
    uwsgi = _api()
    will_fork = (uwsgi.masterpid() or uwsgi.numproc > 1) and not (uwsgi.worker_id() or is_worker())
    if not uwsgi.has_threads or (will_fork and "py-call-uwsgi-fork-hooks" not in uwsgi.opt):
        raise RuntimeError(
            "live settings can't follow changes in these workers of uWSGI;"
            " start it with --enable-threads and --lazy-apps"
        )


@contextmanager
def hooks(close: Callable[[End], None]) -> Iterator[None]:
    """Call ``close`` from the hook ``uwsgi.atexit``, before the application's own function."""
    uwsgi = _api()
    previous = getattr(uwsgi, "atexit", None)

    def at_exit() -> None:
        close(FINISHED)
        if previous is not None:
            previous()

    uwsgi.atexit = at_exit
    yield
    if uwsgi.atexit is at_exit:
        del uwsgi.atexit
        if previous is not None:
            uwsgi.atexit = previous


def _api() -> Any:
    return sys.modules.get("uwsgi")
