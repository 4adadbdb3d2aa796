"""Low-level socket I/O for a client connection.

Each connection has a greenlet and I/O watchers, but no timers. Instead, it records its state and
last activity, which :mod:`service.worker.timeouts` uses to find slow clients.

Sends don't block. Whatever the kernel doesn't accept is buffered and flushed once the response is
complete, so a slow reader doesn't keep the application's objects alive.
:mod:`service.worker.buffers` limits the total size of these buffers.
"""

import logging
import math
import os
import socket
import time
from collections.abc import Hashable
from enum import IntEnum
from http import HTTPStatus
from typing import Any

import gevent
import gevent.socket

from service.worker.body import CHUNK_BYTES
from service.worker.buffers import COPIES, SMALL_BYTES, Buffers
from service.worker.shared import greenlet_client
from service.worker.spool import Spool

log = logging.getLogger(__name__)

HEAD_BYTES = 16 * 1024
"""Read size for a new request. Most requests fit in one read."""
BYTES_PER_SECOND_MIN = 1024
"""Minimum transfer rate. Clients that stay below it for too long are disconnected."""

# Event masks for gevent's I/O watchers.
_READ = 1
_WRITE = 2


class State(IntEnum):
    """What a connection is doing, such as idling, reading a request or sending a response."""

    IDLE = 0
    HEAD = 1
    BODY = 2
    HANDLING = 3
    SENDING = 4
    CLOSING = 5


# Module-level aliases for speed: looking up ``State.IDLE`` costs as much as a function call.
IDLE, HEAD, BODY, HANDLING, SENDING, CLOSING = State


class ClientDisconnected(Exception):
    """The client has closed the connection."""


class Channel:
    """A client socket with a send buffer and activity tracking.

    :param sock: a gevent socket or a :class:`~service.worker.https.TlsSocket`.
    :ivar since: the monotonic time of the client's last activity.
    :ivar watched: whether :mod:`service.worker.timeouts` is watching for a disconnect.
    :ivar greenlet: the greenlet that serves the connection.
    """

    __slots__ = (
        "_abort_status",
        "_buffers",
        "_held",
        "_hub",
        "_io",
        "_is_reading",
        "_parked",
        "_readable",
        "_should_linger",
        "_sock",
        "_unsent",
        "_writable",
        "greenlet",
        "since",
        "state",
        "watched",
    )

    def __init__(self, sock: Any, buffers: Buffers) -> None:
        self._sock = sock
        self._buffers = buffers
        self._held = 0
        self._unsent: tuple[bytes | memoryview | Spool, ...] = ()
        # This class does its own waiting, so it can bypass gevent's slower socket wrapper.
        self._io = getattr(sock, "_sock", sock) if type(sock) is gevent.socket.socket else sock
        self._hub: Any = gevent.get_hub()
        self._readable: Any = self._hub.loop.io(sock.fileno(), _READ)
        self._writable: Any = None
        self._is_reading = self._parked = self._should_linger = False
        self._abort_status: HTTPStatus | None = None
        self.greenlet: Any = gevent.getcurrent()
        self.state = IDLE
        self.since = time.monotonic()
        self.watched = False
        sock.setblocking(False)

    def fileno(self) -> int:
        """Return the file descriptor of the client's socket."""
        fd: int = self._sock.fileno()
        return fd

    @property
    def client(self) -> str:
        """The client's IP address."""
        return greenlet_client(self.greenlet)

    @property
    def stalled_since(self) -> float:
        """When the client was last active, or infinity while its request is being handled."""
        return math.inf if self.state is HANDLING else self.since

    def drop(self) -> None:
        """Abort the connection to free its buffers. Never blocks."""
        self.abort(HTTPStatus.TOO_MANY_REQUESTS)

    def stop_reading(self) -> None:
        """Stop reading from the client. Requests that have already arrived are still served."""
        self._shutdown(socket.SHUT_RD)

    def abort(self, status: HTTPStatus = HTTPStatus.REQUEST_TIMEOUT) -> None:
        """Abort the connection, responding with ``status`` if a request is partially received."""
        self._abort_status = status
        self._shutdown(socket.SHUT_RDWR if self.state in (SENDING, CLOSING) else socket.SHUT_RD)

    def _shutdown(self, how: int) -> None:
        try:
            self._sock.shutdown(how)
        except OSError as error:
            log.debug("client connection was already closed: %s", error)

    def _hold(self, size: int) -> bool:
        """Reserve ``size`` more bytes until :meth:`_release`. Return False if over budget."""
        self._held += size
        if self._held > SMALL_BYTES:
            return self._buffers.memory.hold(self, self._held)
        self._buffers.memory.release(self)
        return True

    def _hold_file(self, file: Hashable, size: int) -> None:
        """Count a response file against the disk limit until :meth:`_release`.

        If the file doesn't fit, discard the response and disconnect.
        """
        self._held += 1  # callers only call _release() if this is nonzero
        if not self._buffers.hold_file(self, file, size):
            self._abort_response()

    def _release(self) -> None:
        self._held = 0
        self._buffers.release(self)

    def _abort_response(self) -> None:
        """Discard the unsent response, because the worker's buffers are full. Later sends fail."""
        # The placeholder byte makes the next flush hit the closed socket and raise an error.
        self._unsent = (b" ",)
        self._shutdown(socket.SHUT_RDWR)

    def _close(self) -> None:
        self._unsent = ()
        self._release()
        self._readable.close()
        if self._writable is not None:
            self._writable.close()
        self._sock.close()

    def _receive(self, size: int) -> bytes:
        """Wait for data and return it, or return ``b""`` on EOF or timeout."""
        while not self._abort_status:
            self._await_data()
            if (data := self._read(size)) is not None:
                return data
        return b""

    def _read(self, size: int) -> bytes | None:
        """Read without blocking. Return None if no data is available."""
        try:
            data: bytes = self._io.recv(size)
        except BlockingIOError:
            return None
        except OSError as error:
            raise ClientDisconnected(str(error)) from error
        return data

    def _await_data(self) -> None:
        """Wait until the socket is readable.

        The I/O watcher stays active between requests, because restarting it costs a system call.
        """
        if not self._is_reading:
            self._start_reading()
        self._parked = True
        try:
            self._hub.switch()
        finally:
            self._parked = False

    def _start_reading(self) -> None:
        self._is_reading = True
        self._readable.start(self._data_arrived)

    def _data_arrived(self) -> None:
        """Resume the waiting greenlet. The event loop calls this until the data is read."""
        if self._parked:
            self._parked = False
            self.greenlet.switch()
        else:
            self._is_reading = False
            self._readable.stop()

    def _send(self, data: bytes) -> None:
        """Send what the socket accepts without blocking, and buffer the rest.

        Any error is reported later by :meth:`_flush`.
        """
        try:
            sent = 0 if self._unsent else self._io.send(data)
        except OSError:
            sent = 0
        if sent < len(data):
            self._buffer_unsent(memoryview(data)[sent:])

    def _buffer_unsent(self, rest: memoryview | Spool) -> None:
        """Buffer data for :meth:`_flush`, spooling it to disk if it doesn't fit in memory."""
        if isinstance(rest, Spool):
            self._unsent += (rest,)
            self._hold_file(rest, len(rest))
        elif self._buffers.has_room(len(rest)):
            self._unsent += (bytes(rest),)
            self._hold(len(rest))
        else:
            try:
                spool = Spool(self._buffers.directory)
                spool.write(rest)
            except OSError as error:
                log.debug("failed to spool a response to disk: %s", error)
                self._unsent += (bytes(rest),)
                if not self._hold(len(rest)):
                    self._abort_response()
            else:
                self._buffer_unsent(spool)

    def _flush(self) -> None:
        """Block until all buffered data is sent."""
        if self._writable is None:
            self._writable = self._hub.loop.io(self._sock.fileno(), _WRITE)
        previous_state = self.state
        self.state, self.since = SENDING, time.monotonic()
        for part in self._unsent:
            offset = 0
            while offset < len(part):
                self._hub.wait(self._writable)
                try:
                    sent = self._send_part(part, offset)
                except BlockingIOError:
                    continue
                except OSError as error:
                    raise ClientDisconnected(str(error)) from error
                self._extend_timeout(sent)
                offset += sent
        self._unsent = ()
        self.state, self.since = previous_state, time.monotonic()

    def _send_part(self, part: bytes | memoryview | Spool, offset: int) -> int:
        if not isinstance(part, Spool):
            return int(self._io.send(memoryview(part)[offset:]))
        if self._io is self._sock:  # with TLS, the data has to pass through this process
            return int(self._io.send(part.read(offset)))
        return os.sendfile(self._io.fileno(), part.fileno(), offset, len(part) - offset)

    def _send_chunk(self, data: bytes) -> None:
        """Send a non-final response chunk, blocking until it's written."""
        try:
            sent = 0 if self._unsent else self._io.send(data)
        except OSError:
            sent = 0
        if sent < len(data):
            self._unsent += (memoryview(data)[sent:],)
            size = COPIES * len(data)
            if not self._hold(size):
                self._abort_response()
            self._flush()
            self._hold(-size)

    def _send_last(self, data: bytes) -> bool:
        """Send the connection's final bytes and schedule a lingering close.

        :returns: always False, for the caller to return as its keep-alive flag.
        """
        self._should_linger = True
        if data:
            self._send(data)
        return False

    def _linger(self) -> None:
        """Half-close the connection and discard input until the client disconnects."""
        self._abort_status = None
        self.state, self.since = CLOSING, time.monotonic()
        self._shutdown(socket.SHUT_WR)
        while self._receive(CHUNK_BYTES):
            pass

    def _extend_timeout(self, count: int) -> None:
        """Extend the timeout by the time that ``count`` bytes take at the minimum rate."""
        self.since = min(time.monotonic(), self.since + count / BYTES_PER_SECOND_MIN)
