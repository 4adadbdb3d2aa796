"""kvorum's Gunicorn worker class, which serves each connection in a greenlet.

Above ``worker_connections`` open connections, :mod:`service.worker.timeouts` evicts some while new
ones wait in the kernel's backlog. See docs/design/security.md#overload-protection.
"""

import socket
from typing import Any

import gevent
from gunicorn.http.wsgi import base_environ

from service.worker.application import WorkerApplication
from service.worker.buffers import Buffers
from service.worker.channel import State
from service.worker.connection import Connection
from service.worker.drain import DrainingWorker
from service.worker.https import TlsSocket
from service.worker.load_shedding import LoadShedder
from service.worker.shared import WorkerContext
from service.worker.timeouts import ConnectionTimeouts

UNSENT_BYTES_MAX = 128 * 1024
"""Limit on unsent bytes in the kernel, per connection.

The default is several megabytes, which would count against the container's memory limit without
being tracked by the worker's buffer budget.
"""
_IDLE_STATES = (State.IDLE, State.HEAD, State.CLOSING)
_TCP_NOTSENT_LOWAT = 25  # from linux/tcp.h; some builds of Python, such as conda's, lack the name


class Worker(DrainingWorker):
    """A Gunicorn worker that uses this package's HTTP server."""

    def load_wsgi(self) -> None:
        """Import the application, and check that no middleware hides its shutdown hooks."""
        super().load_wsgi()
        application: object = self.wsgi
        if not isinstance(application, WorkerApplication):
            raise TypeError(
                f"expected a WorkerApplication, got {application!r}; to add middleware, wrap the"
                " Flask application's wsgi_app instead"
            )

    def run(self) -> None:
        """Serve clients until SIGTERM."""
        self._timeouts = ConnectionTimeouts(self.wsgi, int(self.worker_connections))
        self._timeouts.start()
        environ = {**base_environ(self.cfg), "wsgi.multithread": True}
        self._context = WorkerContext(
            application=self.wsgi,
            environ=environ,
            is_last=self.is_last,
            finished=self._timeouts.finished,
            buffers=Buffers(self.wsgi.directory),
        )
        for sock in self.sockets:  # the connections inherit the option
            sock.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)
        # Cache the listen addresses, which draining connections need after the sockets close.
        self._server_environs = {
            id(sock): server_environ(sock.getsockname()) for sock in self.sockets
        }
        load_shedder = gevent.spawn(LoadShedder(self._context).run)
        try:
            super().run()
        finally:
            load_shedder.kill()

    def handle(self, listener: Any, client: Any, addr: Any) -> None:
        """Serve a connection until it closes."""
        sock = self.wrap_if_https(listener, client)
        if sock is None:
            return
        environ = {**self._server_environs[id(listener)], **client_environ(addr)}
        if sock is not client:
            sock = TlsSocket(sock)
            environ["wsgi.url_scheme"] = "https"
        # Tag the greenlet so that per-client limits can identify the client.
        gevent.getcurrent().client = environ["REMOTE_ADDR"]  # type: ignore[attr-defined]  # gevent allows further attributes
        self.open += 1
        try:
            connection = Connection(self._context, sock, environ)
            self._timeouts.add(connection)
            try:
                connection.serve()
            finally:
                self._timeouts.forget(connection)
        finally:
            self.open -= 1

    def connection_limit(self) -> int:
        """Return the connection limit per listener.

        It's slightly above ``worker_connections``, because the worker accepts a new connection
        before evicting an idle one.
        """
        return int(self.worker_connections) * 17 // 16 + 1

    def free_descriptors(self) -> None:
        """Close about 1/16 of the connections to free file descriptors.

        The client with the most connections goes first, starting with its idle ones.
        """
        self._timeouts.evict_excess(len(self._timeouts.connections) * 15 // 16)

    def close_idle(self) -> None:
        """Stop reading from idle connections, but serve requests that have already arrived."""
        for connection in tuple(self._timeouts.connections):
            if connection.state in _IDLE_STATES:
                connection.stop_reading()


def server_environ(name: Any) -> dict[str, str]:
    """Return the WSGI environ entries for a listen address, either ``(host, port)`` or a path."""
    if isinstance(name, tuple):
        return {"SERVER_NAME": name[0], "SERVER_PORT": str(name[1])}
    return {"SERVER_NAME": str(name), "SERVER_PORT": ""}


def client_environ(address: Any) -> dict[str, str]:
    """Return the WSGI environ entries for a client address."""
    if isinstance(address, tuple):
        return {"REMOTE_ADDR": address[0], "REMOTE_PORT": str(address[1])}
    return {"REMOTE_ADDR": address.decode() if isinstance(address, bytes) else str(address)}
