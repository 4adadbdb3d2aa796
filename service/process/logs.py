"""Logging setup for a node's processes. All logs go to standard error.

Logs are plain text on a terminal and JSON lines elsewhere. Each JSON object has ``ts`` (RFC 3339,
UTC), ``level``, ``logger``, ``msg``, ``node``, and any fields passed as ``extra={"fields":
{...}}``. Never log tokens or KV values, only their counts or lengths.

Logging never blocks. If the reader of standard error falls behind, lines are dropped and counted.
"""

import json
import logging
import os
import stat
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from select import PIPE_BUF, POLLOUT, poll  # gevent later replaces the module's function
from typing import TextIO

LINES_PER_SECOND_MAX = 10
LINE_CHARACTERS_MAX = 500
_LEVELS = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}


def configure(level: str, form: str, node: str, stream: TextIO | None = None) -> None:
    """Configure logging for this process, replacing any previous configuration.

    :param level: ``debug``, ``info``, ``warning``, or ``error``.
    :param form: ``json``, ``text``, or ``auto`` (text on a terminal and JSON elsewhere).
    :param node: the node name to include in every line.
    :param stream: the destination, standard error by default.
    """
    target = sys.stderr if stream is None else stream
    handler = make_handler(form, node, target)
    root = logging.getLogger()
    for old in root.handlers[:]:
        if not isinstance(old, Listener):
            root.removeHandler(old)
    root.addHandler(handler)
    set_level(level)


def make_handler(form: str, node: str, stream: TextIO) -> logging.Handler:
    """Create a handler that writes log lines to ``stream``. Parameters: see :func:`configure`."""
    handler: logging.Handler
    try:
        handler = DroppingHandler(stream.fileno())
    except OSError:  # the stream is in memory
        handler = logging.StreamHandler(stream)
    use_text = form == "text" or (form == "auto" and stream.isatty())
    handler.setFormatter(TextLines(node) if use_text else JsonLines(node))
    return handler


def dropped_lines() -> int:
    """Return how many log lines this process has dropped."""
    handlers = logging.getLogger().handlers
    return sum(handler.dropped for handler in handlers if isinstance(handler, DroppingHandler))


class DroppingHandler(logging.Handler):
    """A log handler that drops a line if writing it would block or fail.

    It doesn't use a background thread, because the supervisor and Gunicorn fork.

    :ivar dropped: the number of dropped lines, which is logged once writes succeed again.
    """

    def __init__(self, fd: int) -> None:
        super().__init__()
        self.dropped = self._reported_drops = 0
        self._unwritten = b""  # the end of a line that has only partly been written
        self._fd = fd
        self._owns_fd = False
        is_pipe = stat.S_ISFIFO(os.fstat(fd).st_mode)
        if is_pipe or os.isatty(fd):
            # Reopen it, because setting O_NONBLOCK on the inherited descriptor would affect other
            # processes. If that isn't permitted, poll() still prevents nearly all blocking.
            with suppress(OSError):
                self._fd = os.open(f"/proc/self/fd/{fd}", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
                self._owns_fd = True
        self._write_bytes_max = PIPE_BUF if is_pipe and not self._owns_fd else None
        self._poll = poll()
        self._poll.register(self._fd, POLLOUT)

    def emit(self, record: logging.LogRecord) -> None:
        """Write a log record. If writing would block or fails, drop the record and count it."""
        try:
            lines = self.format(record) + "\n"
        except Exception:  # noqa: BLE001 - standard logging.Handler behavior
            self.handleError(record)
            return
        if new_drops := self.dropped - self._reported_drops:
            text = f"{new_drops} log lines were dropped because standard error was not writable"
            notice = logging.LogRecord(__name__, logging.WARNING, "", 0, text, None, None)
            lines = f"{self.format(notice)}\n{lines}"
        data = lines.encode("utf-8", "backslashreplace")
        self._unwritten = self._write(self._unwritten)
        # Drop the record if the previous line is still incomplete or no bytes could be written.
        if self._unwritten or (rest := self._write(data)) == data:
            self.dropped += 1
        else:
            self._unwritten = rest
            self._reported_drops = self.dropped

    def _write(self, data: bytes) -> bytes:
        """Write as much as possible without waiting, and return the rest."""
        with suppress(OSError):
            while data and self._poll.poll(0):
                data = data[os.write(self._fd, data[: self._write_bytes_max]) :]
        return data

    def close(self) -> None:
        """Close the handler's own file descriptor. Later lines are dropped."""
        if self._owns_fd:
            os.close(self._fd)
            self._fd = -1
            self._owns_fd = False
        super().close()


class RateLimitFilter(logging.Filter):
    """A filter that stops clients from flooding the log.

    It allows :data:`LINES_PER_SECOND_MAX` lines per second for each logger and level, and truncates
    long lines. The next line to get through reports how many were suppressed. Debug lines are
    exempt.
    """

    def __init__(self) -> None:
        super().__init__()
        self.used: dict[tuple[str, int], tuple[int, int]] = {}  # (second, line count)

    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether a record is within the rate limit, truncating it if necessary."""
        if record.levelno <= logging.DEBUG:
            return True
        now = int(time.monotonic())
        key = (record.name, record.levelno)
        second, count = self.used.get(key, (now, 0))
        self.used[key] = now, count + 1 if second == now else 1
        if second == now and count >= LINES_PER_SECOND_MAX:
            return False
        text = original = record.getMessage()
        if len(text) > LINE_CHARACTERS_MAX:  # the end often names the client or the reason
            text = f"{text[: LINE_CHARACTERS_MAX // 2]}...{text[-LINE_CHARACTERS_MAX // 2 :]}"
        if count > LINES_PER_SECOND_MAX:
            text += f" ({count - LINES_PER_SECOND_MAX} similar lines suppressed)"
        if text is not original:
            record.msg, record.args = text, None
        return True


LOG_RATE_LIMIT = RateLimitFilter()


class Listener(logging.Handler):
    """A handler that passes log records to a callback, in addition to the normal output.

    A listener has its own level, which can be more verbose than the configured one.

    :param callback: called with each record on the logging thread. It must not log anything itself.
    """

    def __init__(self, callback: Callable[[logging.LogRecord], None]) -> None:
        super().__init__()
        self._callback = callback

    def listen(self, level: int) -> None:
        """Receive records at or above a :mod:`logging` level. Pass 0 to stop listening."""
        root = logging.getLogger()
        root.removeHandler(self)
        if level:
            self.setLevel(level)
            root.addHandler(self)
        root.setLevel(
            min((handler.level for handler in root.handlers if handler.level), default=logging.INFO)
        )

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self._callback(record)
        except Exception:  # noqa: BLE001 - standard logging.Handler behavior
            self.handleError(record)


def set_level(level: str) -> None:
    """Change this process's log level without affecting any :class:`Listener`."""
    root = logging.getLogger()
    for handler in root.handlers:
        if isinstance(handler.formatter, JsonLines | TextLines):
            handler.setLevel(_LEVELS[level])
    root.setLevel(
        min(
            [
                _LEVELS[level],
                *(handler.level for handler in root.handlers if isinstance(handler, Listener)),
            ]
        )
    )


def format_time(seconds: float) -> str:
    """Format a log line's Unix time as an RFC 3339 timestamp."""
    timestamp = datetime.fromtimestamp(seconds, UTC)
    return timestamp.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _fields(record: logging.LogRecord) -> Mapping[str, object]:
    result = getattr(record, "fields", None)
    return result if isinstance(result, Mapping) else {}


def _quote(value: object) -> str:
    """Quote a field's value if necessary, so that client input can't forge fields or lines."""
    text = str(value)
    if text.isprintable() and " " not in text and '"' not in text:
        return text
    return json.dumps(text)


class JsonLines(logging.Formatter):
    """Formatter that writes one JSON object per record."""

    def __init__(self, node: str) -> None:
        super().__init__()
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, object] = {
            "ts": format_time(record.created),
            "level": record.levelname.lower(),
            "logger": record.name,
            "msg": record.getMessage(),
            "node": self._node,
        }
        line |= {name: value for name, value in _fields(record).items() if name not in line}
        if record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        return json.dumps(line, ensure_ascii=False, default=str)


class TextLines(logging.Formatter):
    """Human-readable formatter: ``time LEVEL node logger: message field=value``."""

    def __init__(self, node: str) -> None:
        super().__init__()
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        extra = "".join(f" {name}={_quote(value)}" for name, value in _fields(record).items())
        message = record.getMessage().replace("\n", "\n    ")
        timestamp = format_time(record.created)
        line = f"{timestamp} {record.levelname:<7} {self._node} {record.name}: {message}{extra}"
        return f"{line}\n{self.formatException(record.exc_info)}" if record.exc_info else line
