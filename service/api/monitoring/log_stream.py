"""Live streaming of the agent's log.

Each client has a bounded queue. If it reads too slowly, lines are dropped and the stream reports
how many.
"""

import json
import logging
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress

from gevent.event import Event

from kvorum.text import counted
from service.api.http.errors import ApiError
from service.errors import BackendError
from service.ipc.client import AgentClient
from service.ipc.protocol import Logged
from service.process.logs import format_time

SUBSCRIBERS_MAX = 32
LINES_MAX = 512
POLL_SECONDS = 0.5

Format = Callable[[Logged], str]


class Subscriber:
    """One client's queue of log lines.

    :param level: the minimum :mod:`logging` level to receive.
    """

    def __init__(self, level: int, formatter: Format) -> None:
        self.level = level
        self._formatter = formatter
        self._lines: deque[Logged] = deque()
        self._dropped = 0
        self._available = Event()

    def offer(self, line: Logged) -> None:
        """Queue a line, unless the queue is full."""
        if line.level < self.level:
            return
        if len(self._lines) < LINES_MAX:
            self._lines.append(line)
        else:
            self._dropped += 1
        self._available.set()

    def receive(self, seconds: float) -> bytes:
        """Drain and format the queued lines, waiting up to ``seconds`` if there are none."""
        self._available.wait(seconds)
        self._available.clear()
        lines, self._lines = self._lines, deque()
        dropped, self._dropped = self._dropped, 0
        if dropped:
            amount = counted(dropped, "line", "lines")
            text = f"dropped {amount} because the client is reading too slowly"
            lines.append(Logged(logging.WARNING, time.time_ns() // 1_000_000, __name__, text))
        return "".join(self._formatter(line) + "\n" for line in lines).encode("utf-8", "replace")


class LogStreams:
    """The fan-out of agent log lines to a worker's subscribers."""

    def __init__(self, backend: AgentClient) -> None:
        self._backend = backend
        self._subscribers: set[Subscriber] = set()
        backend.on_logged = self._broadcast

    def follow(
        self, level: int, formatter: Format, is_disconnected: Callable[[], bool]
    ) -> Iterator[bytes]:
        """Stream new log lines, starting with an empty chunk that flushes the headers.

        The stream ends when the node shuts down, the client disconnects, or its permission is
        revoked.

        :raises ApiError: if there are too many streams.
        """
        if len(self._subscribers) >= SUBSCRIBERS_MAX:
            raise ApiError(
                429,
                f"Too many log streams; the limit is {SUBSCRIBERS_MAX}.",
                (("Retry-After", "1"),),
            )
        return self._stream(Subscriber(level, formatter), is_disconnected)

    def _stream(
        self, subscriber: Subscriber, is_disconnected: Callable[[], bool]
    ) -> Iterator[bytes]:
        self._subscribers.add(subscriber)
        self._update_level()
        try:
            with suppress(BackendError, ApiError):  # the permission was revoked
                yield b""
                while not (self._backend.node_state.quitting or is_disconnected()):
                    yield subscriber.receive(POLL_SECONDS)
        finally:
            self._subscribers.discard(subscriber)
            self._update_level()

    def _update_level(self) -> None:
        self._backend.monitor(
            min((subscriber.level for subscriber in self._subscribers), default=0)
        )

    def _broadcast(self, line: Logged) -> None:
        for subscriber in self._subscribers:
            subscriber.offer(line)


def as_text(line: Logged) -> str:
    """Format a log line as Consul does: time, level, logger name and message."""
    name = f"[{_level_name(line.level)}]"
    return f"{format_time(line.milliseconds / 1000)} {name:<7} {line.logger}: {line.message}"


def as_json(line: Logged) -> str:
    """Format a log line as JSON, as Consul does with ``-log-json``."""
    fields = {
        "@level": _level_name(line.level).lower(),
        "@message": line.message,
        "@module": line.logger,
        "@timestamp": format_time(line.milliseconds / 1000),
    }
    return json.dumps(fields, ensure_ascii=False)


def _level_name(level: int) -> str:
    names = (
        (logging.ERROR, "ERROR"),
        (logging.WARNING, "WARN"),
        (logging.INFO, "INFO"),
        (logging.DEBUG, "DEBUG"),
    )
    return next((name for threshold, name in names if level >= threshold), "TRACE")
