"""Server hooks that explain the ends of gunicorn's processes to live settings.

Start gunicorn with ``-c python:kvorum.gunicorn``, or call :func:`add_hooks` in your own
configuration file. Source: "Server Hooks" in gunicorn's reference of settings.
"""

import os
import sys
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

# These modules don't import ssl, which a worker with gevent must patch first.
from kvorum.live.lifecycle import hosts, process
from kvorum.live.lifecycle.ends import STOPPED, UNEXPLAINED, End, end_of_error


def add_hooks(configuration: dict[str, Any]) -> None:
    """Add the hooks to a configuration file of gunicorn. The file's own hooks run first.

    :param configuration: the ``globals()`` of the file, in its last line.
    """
    for hook in (post_worker_init, worker_int, worker_abort, worker_exit, on_exit):
        own = configuration.get(hook.__name__)
        configuration[hook.__name__] = hook if own is None else _chained(own, hook)


def _chained(own: Callable[..., object] | str, hook: Callable[..., None]) -> Callable[..., None]:
    first = resolve_name(own) if isinstance(own, str) else own

    @wraps(hook)  # gunicorn checks the signature
    def both(*arguments: object) -> None:
        try:
            first(*arguments)
        finally:
            hook(*arguments)

    return both


def on_starting(server: Any) -> None:
    """Warn if this module has displaced the file that gunicorn reads by default."""
    if Path("gunicorn.conf.py").exists():
        server.log.warning(
            "gunicorn.conf.py is not read; leave out %s, and end that file with: %s",
            *(hosts.GUNICORN_OPTION, hosts.GUNICORN_CODE),
        )


def post_worker_init(_worker: object) -> None:
    """Chain the SIGTERM handler to the worker's, for settings from before the fork."""
    process.watch_sigterm()


def worker_int(_worker: object) -> None:
    """Report SIGINT or SIGQUIT as a stop."""
    process.leave_all(STOPPED)


def worker_abort(_worker: object) -> None:
    """Report a timeout as a crash. The worker's exit code can still be 0."""
    process.leave_all(End("the server has aborted a worker"))


def worker_exit(_server: object, worker: Any) -> None:
    """Report the end of a worker. gunicorn calls this hook while ``SystemExit`` is under way."""
    if worker.pid == os.getpid():  # the master calls it for a worker that has vanished
        error = sys.exception()
        process.close_all(UNEXPLAINED if error is None else end_of_error(error))


def on_exit(_server: object) -> None:
    """Report the end of the master, which has settings under ``--preload``."""
    process.close_all(STOPPED)
