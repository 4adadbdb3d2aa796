"""A small asyncio HTTP/1.1 server for peer traffic.

The server can start before the node joins a cluster. Until then, the message and snapshot endpoints
return 503, but version negotiation already works. Routes can be added at any time. See
:mod:`raft.transport.http_connection` for per-connection handling.
"""

import asyncio
import logging
import socket
from collections.abc import Callable, Mapping
from http import HTTPStatus

from raft.transport.address import parse_address
from raft.transport.http_connection import ServerConnection
from raft.transport.http_response import Origin, Pending, ResponseTuple, Route, SyncRoute
from raft.transport.limits import HttpLimits
from raft.transport.security import Security
from raft.transport.tls_acceptor import TlsAcceptor
from raft.transport.versions import VERSIONS_PATH, encode_versions

logger = logging.getLogger(__name__)

MESSAGES_PATH = "/raft/v1/messages"
SNAPSHOT_PATH = "/raft/v1/snapshot"
_DECODE_ERRORS = (RecursionError, UnicodeDecodeError)


def _handle_versions(_body: bytes, _origin: Origin) -> ResponseTuple:
    return HTTPStatus.OK, encode_versions()


def not_attached(_body: bytes, _origin: Origin | None = None) -> ResponseTuple:
    """Return HTTP status 503, which tells a peer that this node has not joined a cluster yet."""
    return HTTPStatus.SERVICE_UNAVAILABLE, b"this node does not belong to a cluster yet"


def _decode_error_response(error: Exception) -> ResponseTuple:
    return HTTPStatus.BAD_REQUEST, f"the body can't be decoded: {error}".encode()


class HttpServer:
    """An HTTP server that routes POST requests by path.

    :param bind: ``host:port``. Use port 0 to pick a free port, then read it from :attr:`address`.
    :param routes: async routes by path. Add more with :meth:`add_route`.
    :param security: the TLS settings, or None for plaintext.
    :ivar open_paths: paths that non-members may use (see :class:`raft.transport.security.Guard`).
    :raises ValueError: if ``bind`` is malformed.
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
        self._acceptor: TlsAcceptor | None = None
        self._sweeper: asyncio.TimerHandle | None = None
        self._all_closed = asyncio.Event()
        self.limits = limits or HttpLimits()
        self.security = security
        self.routes: dict[str, Route] = dict(routes or {})
        self.sync_routes: dict[str, SyncRoute] = {
            VERSIONS_PATH: _handle_versions,
            MESSAGES_PATH: not_attached,
            SNAPSHOT_PATH: not_attached,
        }
        self.open_paths = {VERSIONS_PATH}
        self.on_disconnect: Callable[[str], None] = lambda _sender: None
        """Called with a node's ID when one of its connections to this server closes."""
        self.connections: set[ServerConnection] = set()
        self.tasks: set[asyncio.Task[None]] = set()

    @property
    def listening(self) -> bool:
        """Whether the kernel reports every server socket as listening."""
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
        """The listen address, as ``host:port``."""
        host = f"[{self._host}]" if ":" in self._host else self._host
        return f"{host}:{self._port}"

    def add_route(self, path: str, route: Route) -> None:
        """Register an async route for ``path``, replacing any existing route."""
        self.sync_routes.pop(path, None)
        self.routes[path] = route

    def add_sync_route(self, path: str, route: SyncRoute) -> None:
        """Register a synchronous route for ``path``, replacing any existing route."""
        self.routes.pop(path, None)
        self.sync_routes[path] = route

    async def start(self) -> None:
        """Bind and listen. Has no effect if the server is already listening.

        :raises OSError: if the address can't be bound.
        """
        if self._server is not None:
            return
        loop = asyncio.get_running_loop()

        def handle() -> ServerConnection:
            return ServerConnection(self, loop)

        if self.security is not None:
            self._acceptor = TlsAcceptor(self.security, self.limits, handle)
        self._server = await loop.create_server(
            self._acceptor.open if self._acceptor else handle, self._host, self._port
        )
        self._port = self._server.sockets[0].getsockname()[1]
        self._sweeper = loop.call_later(self.limits.sweep_seconds, self._sweep, loop)

    async def stop(self) -> None:
        """Stop listening, close all connections, and cancel running handlers. Idempotent."""
        if self._sweeper is not None:
            self._sweeper.cancel()
        server, self._server = self._server, None
        if server is None:
            return
        await _stop_accepting(server)
        if self._acceptor is not None:
            await self._acceptor.stop()
        for connection in tuple(self.connections):
            connection.abort()
        for task in tuple(self.tasks):
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)
        if self.connections:
            self._all_closed.clear()
            await self._all_closed.wait()
        await server.wait_closed()

    def evict_connection(self, incoming: ServerConnection) -> bool:
        """Evict a connection to make room for ``incoming``, and return whether that succeeded.

        Non-members go first, then idle connections, then those with a partially received request.
        Within each group, the one that has waited longest is evicted.
        """
        # id() breaks ties, since connections aren't comparable.
        candidates = [
            (eviction_key, id(connection), connection)
            for connection in self.connections
            if connection is not incoming and (eviction_key := connection.eviction_key) is not None
        ]
        if not candidates:
            return False
        min(candidates)[2].abort()
        return True

    def unregister(self, connection: ServerConnection) -> None:
        """Remove a closed connection from the server's set of open connections."""
        self.connections.discard(connection)
        if connection.sender:
            self.on_disconnect(connection.sender)
        if not self.connections:
            self._all_closed.set()

    async def run_route(
        self, route: Route, path: str, body: bytes, origin: Origin
    ) -> ResponseTuple:
        """Run an async route. Decoding errors become a 400, and other exceptions a logged 500."""
        try:
            return await route(body, origin)
        except _DECODE_ERRORS as error:
            return _decode_error_response(error)
        except Exception:
            logger.exception("the HTTP route %s raised an exception", path)
            return HTTPStatus.INTERNAL_SERVER_ERROR, b"internal error"

    def run_sync_route(
        self, route: SyncRoute, path: str, body: bytes, origin: Origin
    ) -> ResponseTuple | Pending:
        """Run a synchronous route. Exceptions are handled as in :meth:`run_route`."""
        try:
            return route(body, origin)
        except _DECODE_ERRORS as error:
            return _decode_error_response(error)
        except Exception:
            logger.exception("the HTTP route %s raised an exception", path)
            return HTTPStatus.INTERNAL_SERVER_ERROR, b"internal error"

    def _sweep(self, loop: asyncio.AbstractEventLoop) -> None:
        now = loop.time()
        for connection in tuple(self.connections):
            connection.expire(now)
        self._sweeper = loop.call_later(self.limits.sweep_seconds, self._sweep, loop)


async def _stop_accepting(server: asyncio.Server) -> None:
    """Close the listener, and wait until every accepted socket has a protocol attached.

    asyncio's selector loop creates a connection up to two iterations after accepting its socket.
    Closing the server in between would leak the socket until it's garbage collected. uvloop creates
    the connection immediately, but doesn't notify its protocol until the next iteration.
    """
    loop = asyncio.get_running_loop()
    if isinstance(loop, asyncio.SelectorEventLoop):
        for listener in server.sockets:
            loop.remove_reader(listener.fileno())
        for _turn in range(2):
            await asyncio.sleep(0)
    server.close()
    await asyncio.sleep(0)
