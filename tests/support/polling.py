"""Helpers that wait for a condition. In asyncio tests, use :func:`raft.testing.servers.until`."""

import time
from collections.abc import Callable
from typing import Any

import gevent
import requests

WAIT_TIMEOUT_SECONDS = 60.0


class WaitTimeout(AssertionError):
    """Raised when a condition doesn't become true in time."""


def wait_until(
    condition: Callable[[], Any],
    what: str,
    seconds: float = WAIT_TIMEOUT_SECONDS,
    *,
    ignore: tuple[type[Exception], ...] = (requests.RequestException,),
    interval_seconds: float | None = None,
) -> Any:
    """Block this thread until ``condition`` returns a truthy value, and return that value.

    :param what: describes the condition in the error message.
    :param ignore: exceptions from ``condition`` that count as "not yet."
    :param interval_seconds: the delay between attempts. By default, it grows from 20 to 100
        milliseconds, so that polling doesn't take CPU time from the nodes.
    :raises WaitTimeout: after ``seconds``. The message includes the last ignored exception.
    """
    started = time.monotonic()
    failure = ""
    while True:
        try:
            if result := condition():
                return result
        except ignore as error:
            failure = f" (last error: {error})"
        elapsed = time.monotonic() - started
        if elapsed >= seconds:
            raise WaitTimeout(f"timed out after {seconds:g} seconds waiting until: {what}{failure}")
        time.sleep(interval_seconds or min(0.02 + elapsed / 50, 0.1))


def gevent_until(condition: Callable[[], object], seconds: float = WAIT_TIMEOUT_SECONDS) -> None:
    """Let other greenlets run until ``condition`` returns a truthy value.

    :raises WaitTimeout: after ``seconds``.
    """
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() >= deadline:
            raise WaitTimeout(f"timed out after {seconds:g} seconds waiting for the condition")
        gevent.sleep(0.001)
