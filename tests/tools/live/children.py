"""Unregistered child processes, which report their settings on request."""

import logging
import multiprocessing
import os
import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from multiprocessing.connection import Connection
from typing import Any

import kvorum
from tests.support.polling import WAIT_TIMEOUT_SECONDS

Load = Callable[[], kvorum.Settings[Any]]
START_SECONDS = 400.0
"""A spawned child imports Pydantic, which can take minutes on a busy machine."""


class Child:
    """A process that adds a callback of its own.

    :param load: returns the settings in the child.
    :param parent: runs in a process between this one and the child, instead of starting it here.
    """

    def __init__(self, method: str, load: Load, parent: Callable[..., None] | None = None) -> None:
        self._pipe, other_end = multiprocessing.Pipe()
        if parent is None:
            self._process = _start(method, _serve, other_end, load)
        else:
            self._process = _start("fork", parent, method, other_end, load)
        other_end.close()
        self._pid = self._ask("pid", START_SECONDS)

    def read(self) -> Any:
        """Return the child's current settings."""
        return self._ask("current")

    def applied(self) -> Any:
        """Return the settings that its callback has applied, without making it read any."""
        return self._ask("applied")

    def stop(self) -> None:
        """Kill the child, and any process in between."""
        if pid := self._pid:
            self._pid = 0
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self._process.kill()
        self._process.join()

    def reap_parent(self) -> None:
        """Wait for the process in between to exit."""
        self._process.join(WAIT_TIMEOUT_SECONDS)

    def _ask(self, question: str, seconds: float = WAIT_TIMEOUT_SECONDS) -> Any:
        self._pipe.send(question)
        if not self._pipe.poll(seconds):
            raise TimeoutError("the child doesn't respond")
        return self._pipe.recv()


def supervise(method: str, pipe: Connection, load: Load) -> None:
    """Act like a server's supervisor, whose callback fails because it only works in a worker."""
    load().on_change(lambda _old, _new: 1 / 0)
    _start(method, _serve, pipe, load)
    threading.Event().wait()


def launch(method: str, pipe: Connection, load: Load) -> None:
    """Start a child, and exit without warning once it has loaded its settings."""
    settings = load()
    ours, theirs = multiprocessing.Pipe()
    _start(method, _serve, pipe, (lambda: settings) if method == "fork" else load, theirs)
    ours.poll(START_SECONDS)
    os._exit(0)


def _start(method: str, target: Callable[..., None], *arguments: object) -> Any:
    context: Any = multiprocessing.get_context(method)
    process = context.Process(target=target, args=arguments)
    process.start()
    return process


def _serve(pipe: Connection, load: Load, parent: Connection | None = None) -> None:
    logging.getLogger("kvorum").setLevel(logging.CRITICAL)
    settings = load()
    applied = [settings.current]
    settings.on_change(lambda _old, new: applied.append(new))
    if parent is not None:
        parent.send("ready")
    answers = {
        "pid": os.getpid,
        "current": lambda: settings.current,
        "applied": lambda: applied[-1],
    }
    while True:
        pipe.send(answers[pipe.recv()]())
