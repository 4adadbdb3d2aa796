"""A small HTTP/1.1 server for the peers of a node, based on asyncio.

The server can already listen while the node does not belong to a cluster yet. During this time, the
paths for Raft messages and snapshots respond with status 503. Other routes can be added at any
time. The server always reports the protocol versions that the node supports.
:mod:`raft.transport.http_connection` handles each connection.
"""

import asyncio
import logging
import socket
from collections.abc import Mapping
from http import HTTPStatus

from raft.transport.address import parse_address
from raft.transport.gate import Gate
from raft.transport.http_connection import ServerConnection
from raft.transport.http_response import Origin, Pending, ResponseTuple, Route, SyncRoute
from raft.transport.limits import HttpLimits
from raft.transport.security import Security
from raft.transport.versions import VERSIONS_PATH, answer_versions

logger = logging.getLogger(__name__)

MESSAGES_PATH = "/raft/v1/messages"
SNAPSHOT_PATH = "/raft/v1/snapshot"
_UNREADABLE = (RecursionError, UnicodeDecodeError)


def _tell_versions(_body: bytes, _origin: Origin) -> ResponseTuple:
    return HTTPStatus.OK, answer_versions()


def not_attached(_body: bytes, _origin: Origin | None = None) -> ResponseTuple:
    """Return HTTP status 503, which tells a peer that this node has not joined a cluster yet."""
    return HTTPStatus.SERVICE_UNAVAILABLE, b"this node does not belong to a cluster yet"


def _unreadable(error: Exception) -> ResponseTuple:
    return HTTPStatus.BAD_REQUEST, f"the body can't be decoded: {error}".encode()


class HttpServer:
    """Listens at an address and dispatches POST requests by their path.

    :param bind: ``host:port``. If the port is 0, the server uses any free port, and :attr:`address`
        then contains the number of this port.
    :param routes: asynchronous routes by path. :meth:`add_route` adds more.
    :param security: the TLS settings; None for a cluster without TLS.
    :ivar open_paths: paths that clients may use without being cluster members; see
        :class:`raft.transport.security.Guard`.
    :raises ValueError: when ``bind`` is not an address.
    """

    def __init__(
        self,
        bind: str,
        routes: Mapping[str, Route] | None = None,
        limits: HttpLimits | None = None,
        security: Security | None = None,
    ) -> None:
        self._host, self._port = parse_address(bind)
        self._server: asyncio.Server | None = None
        self._gate: Gate | None = None
        self._sweeper: asyncio.TimerHandle | None = None
        self._all_gone = asyncio.Event()
        self.limits = limits or HttpLimits()
        self.security = security
        self.routes: dict[str, Route] = dict(routes or {})
        self.sync_routes: dict[str, SyncRoute] = {
            VERSIONS_PATH: _tell_versions,
            MESSAGES_PATH: not_attached,
            SNAPSHOT_PATH: not_attached,
        }
        self.open_paths = {VERSIONS_PATH}
        self.connections: set[ServerConnection] = set()
        self.tasks: set[asyncio.Task[None]] = set()

    @property
    def listening(self) -> bool:
        """Whether the server accepts connections. The result comes from the kernel, so it is
        correct even if a listening socket has failed.
        """
        if self._server is None or not self._server.sockets:
            return False
        try:
            return all(
                listener.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
                for listener in self._server.sockets
            )
        except OSError:
            return False

    @property
    def address(self) -> str:
        """The address at which the server listens, as ``host:port``."""
        host = f"[{self._host}]" if ":" in self._host else self._host
        return f"{host}:{self._port}"

    def add_route(self, path: str, route: Route) -> None:
        """Set the asynchronous route for ``path``, and remove any earlier route for this path."""
        self.sync_routes.pop(path, None)
        self.routes[path] = route

    def add_sync_route(self, path: str, route: SyncRoute) -> None:
        """Set the synchronous route for ``path``, and remove any earlier route for this path."""
        self.routes.pop(path, None)
        self.sync_routes[path] = route

    async def start(self) -> None:
        """Bind and listen. Has no effect if the server is already listening.

        :raises OSError: when the address can't be bound.
        """
        if self._server is not None:
            return
        loop = asyncio.get_running_loop()

        def handle() -> ServerConnection:
            return ServerConnection(self, loop)

        if self.security is not None:
            self._gate = Gate(self.security, self.limits, handle)
        self._server = await loop.create_server(
            self._gate.open if self._gate else handle, self._host, self._port
        )
        self._port = self._server.sockets[0].getsockname()[1]
        self._sweeper = loop.call_later(self.limits.sweep_seconds, self._sweep, loop)

    async def stop(self) -> None:
        """Stop listening, close all connections and end the tasks of routes. Idempotent."""
        if self._sweeper is not None:
            self._sweeper.cancel()
        server, self._server = self._server, None
        if server is None:
            return
        await _stop_accepting(server)
        server.close()
        if self._gate is not None:
            await self._gate.stop()
        for connection in tuple(self.connections):
            connection.abort()
        for task in tuple(self.tasks):
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)
        if self.connections:
            self._all_gone.clear()
            await self._all_gone.wait()
        await server.wait_closed()

    def make_room(self, newcomer: ServerConnection) -> bool:
        """At the limit of open connections, close one so that ``newcomer`` can be accepted: one
        whose client is not a cluster member, or else the connection that has waited longest for its
        client. Connections that are in the middle of a request are closed only if there are no
        others.

        :returns: whether a connection could be closed.
        """
        waiting = [
            (waits, id(connection), connection)
            for connection in self.connections
            if connection is not newcomer and (waits := connection.waits) is not None
        ]
        if not waiting:
            return False
        min(waiting)[2].abort()
        return True

    def forget(self, connection: ServerConnection) -> None:
        """Remove a closed connection from the server's set of open connections."""
        self.connections.discard(connection)
        if not self.connections:
            self._all_gone.set()

    async def run_route(
        self, route: Route, path: str, body: bytes, origin: Origin
    ) -> ResponseTuple:
        """Run an asynchronous route. If the body can't be decoded, the response has status 400. Any
        other exception is logged, and the response has status 500.
        """
        try:
            return await route(body, origin)
        except _UNREADABLE as error:
            return _unreadable(error)
        except Exception:
            logger.exception("the HTTP route %s raised an exception", path)
            return HTTPStatus.INTERNAL_SERVER_ERROR, b"internal error"

    def run_sync_route(
        self, route: SyncRoute, path: str, body: bytes, origin: Origin
    ) -> ResponseTuple | Pending:
        """Run a synchronous route. Exceptions are handled as in :meth:`run_route`."""
        try:
            return route(body, origin)
        except _UNREADABLE as error:
            return _unreadable(error)
        except Exception:
            logger.exception("the HTTP route %s raised an exception", path)
            return HTTPStatus.INTERNAL_SERVER_ERROR, b"internal error"

    def _sweep(self, loop: asyncio.AbstractEventLoop) -> None:
        now = loop.time()
        for connection in tuple(self.connections):
            connection.expire(now)
        self._sweeper = loop.call_later(self.limits.sweep_seconds, self._sweep, loop)


async def _stop_accepting(server: asyncio.Server) -> None:
    """Stop accepting connections, and wait until there is a :class:`ServerConnection` for each
    accepted socket. The server must not be closed before that.

    Asyncio's selector event loop accepts a socket in one turn, and creates the connection up to two
    turns later. If the server is closed in between, the connection is never created, and the socket
    stays open until the garbage collector runs. Other event loops do both in the same turn.
    """
    loop = asyncio.get_running_loop()
    if isinstance(loop, asyncio.SelectorEventLoop):
        for listener in server.sockets:
            loop.remove_reader(listener.fileno())
        for _turn in range(2):
            await asyncio.sleep(0)
