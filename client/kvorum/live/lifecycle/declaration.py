"""Tracks whether a program has declared that it may end, and warns if it evidently should."""

import logging
import os
import threading
import time

from kvorum.live.lifecycle import hosts

_WORKER_START_SECONDS = 5.0
"""A worker of uvicorn or of a pool reaches its line only after it has got its settings."""

log = logging.getLogger("kvorum")


class Declaration:
    """The declaration for one settings object. A forked child must make its own."""

    def __init__(self) -> None:
        self._declared_pid = 0
        self._has_warned = False
        is_main_thread = threading.current_thread() is threading.main_thread()
        self._is_needed = hosts.is_server() or not is_main_thread
        self._due_at = time.monotonic() + _WORKER_START_SECONDS

    def make(self) -> None:
        """Note that this process has entered ``with settings:``, or has called ``close()``."""
        self._declared_pid = os.getpid()

    def check(self) -> str:
        """Return the missing line, or an empty text. Log it once if this process needs it."""
        line = "" if self._declared_pid == os.getpid() else hosts.missing_line()
        is_needed = self._is_needed or (hosts.is_worker() and time.monotonic() >= self._due_at)
        if line and is_needed and not self._has_warned:
            self._has_warned = True
            log.warning("a normal end of this process can fail a rollout; add this line: %s", line)
        return line
