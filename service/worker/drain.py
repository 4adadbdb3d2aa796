"""Graceful worker shutdown, which ensures that every request gets a response.

This matters for writes, because a client that loses its connection can't tell whether the write was
applied. On SIGTERM, the worker:

1. Accepts the connections already in the kernel's backlog, but no new ones (:class:`Listener`).
2. Adds ``Connection: close`` to every response and closes the connection afterward.
3. Responds to all blocking queries immediately.
4. Stops reading from idle connections after :data:`IDLE_SECONDS`. Requests that have already
   arrived are still served.
5. Fails any remaining requests, such as writes waiting for a leader, with an "outcome unknown"
   error after :data:`DRAIN_TIMEOUT_SECONDS`.

The order matters. A client that reconnected during step 1 would stall for a second (see
:func:`block_new_connections`), and one whose blocking query returned before step 2 would repeat it
in a busy loop on the same connection.

One race is inherent in HTTP (RFC 9112, section 9.5): a client can send a request just as the server
closes an idle connection. The request is never executed, but the client can't know that.
"""

import ctypes
import errno
import logging
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import gevent
import gevent.event
import gevent.ssl
from gevent.pool import Pool
from gevent.server import StreamServer
from gunicorn.workers.ggevent import GeventWorker

from service.certificates.files import TlsFiles
from service.worker.application import WorkerApplication
from service.worker.certificate import Certificate

log = logging.getLogger(__name__)

BACKLOG = 4096
IDLE_SECONDS = 1.0
DRAIN_TIMEOUT_SECONDS = 2.5
FLUSH_SECONDS = 0.5
STOP_SECONDS = 4
"""How long Gunicorn waits before killing a worker. Must exceed the total drain time."""
HANDSHAKE_SECONDS = 0.05
"""How long to wait for in-flight TCP handshakes to complete."""

EXHAUSTION_ERRNOS = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
EXHAUSTED_SECONDS = 0.1
"""Backoff before accepting again after running out of file descriptors or memory."""

_NOTIFY_SECONDS = 1.0
_POLL_SECONDS = 0.02

_SO_ATTACH_FILTER = 26  # asm-generic/socket.h
_SO_DETACH_FILTER = 27


class _Instruction(ctypes.Structure):
    """One BPF instruction of a socket filter: ``struct sock_filter`` in linux/filter.h."""

    _fields_ = (
        ("code", ctypes.c_uint16),
        ("jt", ctypes.c_uint8),
        ("jf", ctypes.c_uint8),
        ("k", ctypes.c_uint32),
    )


class _Program(ctypes.Structure):
    """The BPF program of a socket filter: ``struct sock_fprog`` in linux/filter.h."""

    _fields_ = (("length", ctypes.c_ushort), ("instructions", ctypes.POINTER(_Instruction)))


# A TCP socket filter sees each packet starting at the TCP header. Byte 13 holds the flags, and SYN
# is 0x02 (RFC 9293, section 3.1).
_DROP_NEW_CONNECTIONS = (_Instruction * 4)(
    _Instruction(0x30, 0, 0, 13),  # load that byte
    _Instruction(0x45, 0, 1, 2),  # is SYN set? if not, skip the next instruction
    _Instruction(0x06, 0, 0, 0),  # drop the packet
    _Instruction(0x06, 0, 0, 0xFFFFFFFF),  # accept the whole packet
)


def block_new_connections(listener: Any) -> bool:
    """Attach a filter that drops SYN packets. Established connections can still be accepted.

    Without it, a client could connect between the last ``accept()`` and ``close()``, and get a
    reset after sending its request. With it, the client retransmits its SYN a second later and gets
    "connection refused" before it has sent anything.

    :returns: False if the system doesn't support socket filters.
    """
    program = _Program(len(_DROP_NEW_CONNECTIONS), _DROP_NEW_CONNECTIONS)
    try:
        listener.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, bytes(program))
    except OSError as error:
        log.debug("failed to block new connections during shutdown: %s", error)
        return False
    return True


class Listener(StreamServer):
    """A listener that drains its backlog before closing, so no established connection is lost.

    :ivar is_shared: returns whether other processes will keep listening on the same socket.
    :ivar exhausted: called when ``accept()`` runs out of file descriptors or memory.
    """

    is_shared: Callable[[], bool] = staticmethod(lambda: False)
    exhausted: Callable[[], None] = staticmethod(lambda: None)
    _accepted = False
    _is_backlog_empty = False

    def do_read(self) -> Any:
        """Accept a connection, or return None if none is waiting or resources are exhausted.

        After a failure, the connection stays in the backlog, so back off to avoid a busy loop.
        """
        try:
            connection = super().do_read()
        except OSError as error:
            if error.errno == errno.EINVAL:  # another worker has shut down the socket
                self.stop_accepting()
                return None
            if error.errno not in EXHAUSTION_ERRNOS:
                raise
            log.warning("failed to accept a connection: %s", error.strerror)
        else:
            self._is_backlog_empty = connection is None
            return connection
        self.exhausted()
        self.stop_accepting()
        self._timer = self.loop.timer(EXHAUSTED_SECONDS)
        self._timer.start(self._start_accepting_if_started)  # type: ignore[attr-defined,call-arg]  # gevent does the same; its type stubs lack this method
        return None

    def do_handle(self, *args: Any) -> None:
        """Handle an accepted connection."""
        self._accepted = True
        super().do_handle(*args)

    def close(self) -> None:
        """Accept all waiting connections, and then close the socket."""
        if not self.closed:
            self.max_accept = BACKLOG
            has_filter = block_new_connections(self.socket)
            handshake_deadline = time.monotonic() + (HANDSHAKE_SECONDS if has_filter else 0.0)
            self._accepted = True
            while self._accepted or time.monotonic() < handshake_deadline:
                # Gunicorn reads the listening socket's address for each new connection, so let
                # their greenlets run before closing it.
                gevent.sleep(0 if self._accepted else _POLL_SECONDS)
                self._accepted = self._is_backlog_empty = False
                self._do_read()  # type: ignore[attr-defined]  # the listener's watcher calls this method; gevent's type stubs lack it
            if has_filter:
                self._stop_dropping_connections()
        super().close()

    def _stop_dropping_connections(self) -> None:
        """Let the other workers accept new connections, or refuse them if all are stopping.

        Closing our descriptor isn't enough, since the filter stays until the slowest worker has
        closed its own. ``shutdown()`` applies to all workers, but it resets any connections in the
        backlog, so a worker that had no room for them leaves it to the others.
        """
        if self.is_shared():
            with suppress(FileNotFoundError):  # another worker has already removed the filter
                self.socket.setsockopt(socket.SOL_SOCKET, _SO_DETACH_FILTER, 0)
        elif self._is_backlog_empty:
            with suppress(OSError):  # another worker has already shut down the socket
                self.socket.shutdown(socket.SHUT_RD)


class DrainingWorker(GeventWorker):  # type: ignore[misc]  # gunicorn has no types
    """A Gunicorn worker that drains its connections before exiting.

    :ivar open: the number of open connections.
    :ivar https_files: the TLS files. If set, the last listening socket serves HTTPS.
    :ivar https: the loaded certificate, or None before :meth:`run` or without HTTPS.
    """

    wsgi: WorkerApplication
    https_files: TlsFiles | None = None

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.open = 0
        self.https: Certificate | None = None
        self._stop_event: Any = None  # created in run()
        self._has_closed_listeners = False

    def run(self) -> None:
        """Serve clients until SIGTERM, then drain connections."""
        self._stop_event = gevent.event.Event()
        if self.https_files is not None:
            self.https = Certificate(self.https_files, gevent.ssl.SSLContext)
        listeners = []
        for sock in self.sockets:
            sock.setblocking(1)
            listener = Listener(
                sock, handle=partial(self.handle, sock), spawn=Pool(self.connection_limit())
            )
            listener.exhausted = self.free_descriptors
            listener.is_shared = lambda: not self.wsgi.stopping
            # Accepting one connection at a time spreads them evenly across workers.
            listener.max_accept = 1 if self.cfg.workers > 1 else listener.max_accept
            listener.start()
            listeners.append(listener)
        while self.alive:
            self.notify()
            if self.https is not None:
                self.https.reload_if_changed()
            self._stop_event.wait(_NOTIFY_SECONDS)
        self._stop(listeners)

    def handle_exit(self, sig: int, frame: Any) -> None:
        """Handle SIGTERM by waking :meth:`run`, since draining in a signal handler isn't safe."""
        super().handle_exit(sig, frame)
        if self._stop_event is not None:  # otherwise run() checks for the signal before it waits
            gevent.spawn(self._stop_event.set)

    def wrap_if_https(self, listener: Any, client: Any) -> Any:
        """Return the client socket, wrapped in TLS for HTTPS, or None if it has disconnected."""
        if self.https is None or listener is not self.sockets[-1]:
            return client
        try:
            return self.https.wrap_socket(client)
        except OSError as error:
            log.debug("connection closed before the TLS handshake: %s", error)
            return None

    def is_last(self) -> bool:
        """Return whether keep-alive is disabled, making each connection's next response its last.

        This applies during shutdown, once the listeners have closed. It also applies before the
        node is removed, because load balancers only reroute new connections.
        """
        return self._has_closed_listeners or self.wsgi.leaving

    def close_idle(self) -> None:
        """Stop reading from idle connections, but serve requests that have already arrived."""
        raise NotImplementedError

    def connection_limit(self) -> int:
        """Return the connection limit per listener. Additional connections wait in the backlog."""
        return int(self.worker_connections)

    def free_descriptors(self) -> None:
        """Close some idle connections, if possible, after ``accept()`` runs out of resources."""

    def _stop(self, listeners: list[Listener]) -> None:
        started_at = time.monotonic()
        for listener in listeners:
            listener.close()
        self._has_closed_listeners = True
        self.wsgi.release()
        while self.open and time.monotonic() < started_at + DRAIN_TIMEOUT_SECONDS:
            if time.monotonic() >= started_at + IDLE_SECONDS:
                self.close_idle()
            self._pause()
        if self.open:
            self.wsgi.abandon()
        while self.open and time.monotonic() < started_at + DRAIN_TIMEOUT_SECONDS + FLUSH_SECONDS:
            self._pause()
        if self.open:
            log.warning("drain timed out, closing %d connections", self.open)

    def _pause(self) -> None:
        self.notify()
        gevent.sleep(_POLL_SECONDS)
