"""Streams the agent's log. Each request has its own queue of log lines. If a client reads too
slowly, some lines are dropped, and the stream reports how many lines are missing.
"""

import json
import logging
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime

from gevent.event import Event

from kvorum.text import counted
from service.api.http.errors import RequestRefused
from service.errors import BackendError
from service.ipc.client import AgentClient
from service.ipc.protocol import Logged

FOLLOWERS_MAX = 32
LINES_MAX = 512
LOOK_SECONDS = 0.5

Format = Callable[[Logged], str]


class Follower:
    """The queue of log lines for one client that streams the agent's log.

    :param level: the lowest level of log lines that the request receives, as a number from
        :mod:`logging`.
    """

    def __init__(self, level: int, form: Format) -> None:
        self.level = level
        self._form = form
        self._lines: deque[Logged] = deque()
        self._missed = 0
        self._came = Event()

    def offer(self, line: Logged) -> None:
        """Queue a line, unless the queue is full."""
        if line.level < self.level:
            return
        if len(self._lines) < LINES_MAX:
            self._lines.append(line)
        else:
            self._missed += 1
        self._came.set()

    def receive(self, seconds: float) -> bytes:
        """Wait for lines, and return all queued lines."""
        self._came.wait(seconds)
        self._came.clear()
        lines, self._lines = self._lines, deque()
        missed, self._missed = self._missed, 0
        if missed:
            amount = counted(missed, "line is", "lines are")
            text = f"{amount} missing, because the client reads too slowly"
            lines.append(Logged(logging.WARNING, time.time_ns() // 1_000_000, __name__, text))
        return "".join(self._form(line) + "\n" for line in lines).encode("utf-8", "replace")


class Monitoring:
    """Sends the log lines of the agent to the clients of a worker."""

    def __init__(self, backend: AgentClient) -> None:
        self._backend = backend
        self._followers: set[Follower] = set()
        backend.on_logged = self._logged

    def follow(self, level: int, form: Format, is_over: Callable[[], bool]) -> Iterator[bytes]:
        """Stream all log lines from now on. The first element of the stream is empty, so that the
        headers are sent at once. The stream ends when the node stops, the client disconnects,
        or the token loses its permission.

        :param is_over: returns whether the client has disconnected.
        :raises RequestRefused: when there are too many streams.
        """
        if len(self._followers) >= FOLLOWERS_MAX:
            raise RequestRefused(
                429,
                f"Too many requests follow the log; the limit is {FOLLOWERS_MAX}.",
                (("Retry-After", "1"),),
            )
        return self._pieces(Follower(level, form), is_over)

    def _pieces(self, follower: Follower, is_over: Callable[[], bool]) -> Iterator[bytes]:
        self._followers.add(follower)
        self._ask()
        try:
            with suppress(BackendError, RequestRefused):  # the permission has ended
                yield b""
                while not (self._backend.node_state.quitting or is_over()):
                    yield follower.receive(LOOK_SECONDS)
        finally:
            self._followers.discard(follower)
            self._ask()

    def _ask(self) -> None:
        self._backend.monitor(min((follower.level for follower in self._followers), default=0))

    def _logged(self, line: Logged) -> None:
        for follower in self._followers:
            follower.offer(line)


def as_text(line: Logged) -> str:
    """Format a log line as Consul does: time, level, logger name and message."""
    name = f"[{_name(line.level)}]"
    return f"{_time(line)} {name:<7} {line.logger}: {line.message}"


def as_json(line: Logged) -> str:
    """Format a log line as JSON, as Consul does with ``-log-json``."""
    fields = {
        "@level": _name(line.level).lower(),
        "@message": line.message,
        "@module": line.logger,
        "@timestamp": _time(line),
    }
    return json.dumps(fields, ensure_ascii=False)


def _name(level: int) -> str:
    names = (
        (logging.ERROR, "ERROR"),
        (logging.WARNING, "WARN"),
        (logging.INFO, "INFO"),
        (logging.DEBUG, "DEBUG"),
    )
    return next((name for least, name in names if level >= least), "TRACE")


def _time(line: Logged) -> str:
    return (
        datetime.fromtimestamp(line.milliseconds / 1000, UTC)
        .isoformat(timespec="milliseconds")
        .replace("+00:00", "Z")
    )
