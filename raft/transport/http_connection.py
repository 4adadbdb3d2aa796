"""The server side of a pipelined HTTP connection.

Responses are always sent in request order, and synchronous responses that are ready together go out
in one write. A synchronous route can defer its response by returning :class:`Pending`, which also
holds up later responses. While an async route is running, reading is paused and any requests that
were already parsed are queued.

An invalid or oversized request gets an error response followed by a lingering close: the server
briefly keeps reading and discarding data, so that the client doesn't hit a write error before it
sees the response.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from typing import Protocol, cast

import httptools

from raft.core.model import NodeId
from raft.transport.http_response import (
    NO_CONTENT,
    OK,
    Origin,
    Pending,
    ResponseTuple,
    Route,
    SyncRoute,
)
from raft.transport.limits import HttpLimits
from raft.transport.security import (
    PROOF_PATH,
    Credential,
    Guard,
    Security,
    certificate_names,
    channel_bindings,
    peer_credential,
)

MESSAGES_TYPE = b"application/msgpack"
"""The Raft message media type. Clients send it in ``Accept`` to get piggybacked replies."""
LINGER_SECONDS = 1.0
_NO_CONTENT = b"HTTP/1.1 204 No Content\r\n\r\n"
_CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"


def _encode_response(status: int, body: bytes, *, keep_alive: bool) -> bytes:
    if keep_alive and status == OK:
        return b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)
    if keep_alive and status == NO_CONTENT[0]:
        return _NO_CONTENT
    head = [f"HTTP/1.1 {status} {HTTPStatus(status).phrase}"]
    if status == HTTPStatus.METHOD_NOT_ALLOWED:
        head.append("Allow: POST")
    if status != HTTPStatus.NO_CONTENT:
        head.append(f"Content-Length: {len(body)}")
    if status >= HTTPStatus.BAD_REQUEST:
        head.append("Content-Type: text/plain; charset=utf-8")
    if not keep_alive:
        head.append("Connection: close")
    return "\r\n".join((*head, "", "")).encode() + body


class Host(Protocol):
    """The attributes and methods of the server that a connection uses."""

    limits: HttpLimits
    security: Security | None
    routes: dict[str, Route]
    sync_routes: dict[str, SyncRoute]
    open_paths: set[str]
    connections: set["ServerConnection"]
    tasks: set[asyncio.Task[None]]

    def evict_connection(self, incoming: "ServerConnection") -> bool:
        """Evict a connection to make room for ``incoming``, and return whether that succeeded."""
        ...

    def unregister(self, connection: "ServerConnection") -> None:
        """Remove a closed connection from the server's set of open connections."""
        ...

    async def run_route(
        self, route: Route, path: str, body: bytes, origin: Origin
    ) -> ResponseTuple:
        """Run the async request handler ``route``, and return its HTTP status and body."""
        ...

    def run_sync_route(
        self, route: SyncRoute, path: str, body: bytes, origin: Origin
    ) -> ResponseTuple | Pending:
        """Run a synchronous route and return its response, which may be deferred."""
        ...


class ServerConnection(asyncio.Protocol):
    """An inbound HTTP connection.

    ``_busy`` is set while an async route is running. Once ``_ended`` is set, no more requests are
    read, although earlier ones may still need responses. The first item in ``_pending``, if any, is
    always unresolved.
    """

    def __init__(self, server: Host, loop: asyncio.AbstractEventLoop) -> None:
        self._server = server
        self._limits = server.limits
        self._loop = loop
        self._transport: asyncio.Transport | None = None
        self._parser = httptools.HttpRequestParser(self)
        self._send_buffer: list[bytes] = []
        self._pending: deque[Pending] = deque()
        self._waiting: deque[Callable[[], None]] = deque()
        self._busy = False
        self._ended = False
        self._reading = True
        self._write_paused_since: float | None = None
        self._request_since: float | None = None
        self._guard = server.security.guard if server.security else Guard()
        self._peer: Credential | None = None
        self._may_prove = True
        self.sender: NodeId = ""
        """The node that the client identified itself as, if any."""
        self._received_bytes = 0
        self._idle_since = loop.time()
        self._in_head = False
        self._in_request = False
        self._head_bytes = 0
        self._new_request()

    def _new_request(self) -> None:
        self._url = b""
        self._body: list[bytes] = []
        self._body_bytes = 0
        self._expects_continue = False
        self._accepts_messages = False

    # --- called by the event loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection. At the limit, evict another one or else reject this one."""
        self._transport = cast("asyncio.Transport", transport)
        self._server.connections.add(self)
        security = self._server.security
        self._peer = peer_credential(transport, security.naming if security else certificate_names)
        if self._peer is not None and not self._peer.names:
            self._reject(HTTPStatus.FORBIDDEN, "the certificate is not for a node of this cluster")
            self._flush_responses()
            return
        if len(
            self._server.connections
        ) > self._limits.connections_max and not self._server.evict_connection(self):
            self._reject(
                HTTPStatus.SERVICE_UNAVAILABLE,
                f"there are more than {self._limits.connections_max} connections (connections_max)",
            )
            self._flush_responses()

    def connection_lost(self, _error: Exception | None) -> None:
        """Clean up after a disconnect. A running handler finishes, but its response is dropped."""
        self._ended = True
        self._transport = None
        self._waiting.clear()
        self._release_pending()
        self._server.unregister(self)

    def data_received(self, data: bytes) -> None:
        """Parse bytes from the client as HTTP requests, and respond to the complete ones."""
        self._received_bytes += len(data)
        if self._received_bytes > self._limits.non_member_bytes_max and self._reject_non_member():
            self._flush_responses()
        if self._ended:
            return
        if self._in_head:
            self._head_bytes += len(data)
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade:
            self._reject(HTTPStatus.BAD_REQUEST, "this server supports only HTTP/1.1")
        except httptools.HttpParserError as error:
            self._reject(HTTPStatus.BAD_REQUEST, f"this is not an HTTP request: {error}")
        if self._in_head and self._head_bytes > self._limits.head_bytes_max:
            self._reject(
                HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE,
                f"the headers are longer than {self._limits.head_bytes_max} bytes (head_bytes_max)",
            )
        if self._in_request and self._request_since is None:
            self._request_since = self._loop.time()
        if self._send_buffer:
            self._flush_responses()

    def pause_writing(self) -> None:
        """Apply backpressure by pausing reads until the client consumes its responses."""
        self._write_paused_since = self._loop.time()
        self._update_reading()

    def resume_writing(self) -> None:
        """Resume reading now that the write buffer has drained."""
        self._write_paused_since = None
        self._update_reading()

    # --- called by the parser

    def on_message_begin(self) -> None:
        """Called by the HTTP parser when a new request begins."""
        self._in_head = self._in_request = True
        self._head_bytes = 0

    def on_url(self, url: bytes) -> None:
        """Buffer a chunk of the request path."""
        self._url += url

    def on_header(self, name: bytes, value: bytes) -> None:
        """Handle ``Content-Length``, ``Raft-Node``, ``Expect``, and ``Accept``. Ignore the rest."""
        header_name = name.lower()
        if header_name == b"content-length":
            if int(value) > self._limits.body_bytes_max:
                self._reject_oversized_body(int(value))
            elif int(value) > self._limits.non_member_bytes_max:
                self._reject_non_member()
        elif header_name == b"raft-node":
            self._check_sender(value.decode("latin-1"))
        elif header_name == b"expect" and value.lower() == b"100-continue":
            self._expects_continue = True
        elif header_name == b"accept" and value == MESSAGES_TYPE:
            self._accepts_messages = True

    def _check_sender(self, node: NodeId) -> None:
        """Respond with 403 unless the TLS client is the cluster member with the ID ``node``."""
        security = self._server.security
        peer = self._peer
        if (
            security is not None
            and peer is not None
            and (reason := security.rejection_reason(peer, node))
        ):
            self._reject(HTTPStatus.FORBIDDEN, reason)
        else:
            self.sender = node

    def _reject_non_member(self) -> bool:
        """Reject the TLS client with a 403 if it isn't a member, and return whether we did."""
        if self._peer is None or self._guard.accepted(self._peer):
            return False
        self._reject(HTTPStatus.FORBIDDEN, self._guard.reject(self._peer))
        return True

    def on_headers_complete(self) -> None:
        """Called by the HTTP parser when all headers of a request have arrived."""
        self._in_head = False
        if self._expects_continue and not self._ended and not self._busy:
            self._send_buffer.append(_CONTINUE)

    def on_body(self, body: bytes) -> None:
        """Buffer a chunk of the request body. Reject the request if the body is too large."""
        self._body_bytes += len(body)
        if self._body_bytes > self._limits.body_bytes_max:
            self._reject_oversized_body(self._body_bytes)
        if not self._ended:
            self._body.append(body)

    def on_message_complete(self) -> None:
        """Dispatch a fully parsed request to its handler."""
        self._in_request = False
        self._request_since = None
        if self._parser.should_upgrade():
            self._reject(HTTPStatus.BAD_REQUEST, "this server supports only HTTP/1.1")
        if not self._ended:
            body = self._body[0] if len(self._body) == 1 else b"".join(self._body)
            keep_alive = self._parser.should_keep_alive()
            self._run_in_order(
                partial(
                    self._handle,
                    self._parser.get_method(),
                    self._url,
                    body,
                    keep_alive,
                    self._accepts_messages and keep_alive,
                )
            )
        self._new_request()

    # --- called by the server

    @property
    def eviction_key(self) -> tuple[int, float] | None:
        """The sort key for eviction (lowest first), or None if the connection can't be evicted.

        The key is ``(rank, waiting since)``, where the rank is -1 for a non-member, 0 for an idle
        connection, and 1 for a partially received request. Connections that are closing or that owe
        a member a response are never evicted.
        """
        if self._transport is None or self._transport.is_closing():
            return None
        if self._peer is not None and not self._guard.accepted(self._peer):
            return -1, self._idle_since
        if self._busy or self._pending:
            return None
        return (0, self._idle_since) if self._request_since is None else (1, self._request_since)

    def expire(self, now: float) -> None:
        """Close the connection if a deadline has passed.

        :param now: the current time of the event loop's clock, in seconds.
        """
        timeout_seconds = self._limits.receive_seconds
        if (
            self._write_paused_since is not None
            and now - self._write_paused_since > timeout_seconds
        ):
            self.abort()
        elif self._busy or self._ended or self._pending:
            return
        elif self._request_since is not None and now - self._request_since > timeout_seconds:
            self._reject(
                HTTPStatus.REQUEST_TIMEOUT,
                f"the request took longer than {timeout_seconds:g} seconds (receive_seconds)",
            )
            self._flush_responses()
        elif (
            self._request_since is None
            and now - self._idle_since > self._limits.server_idle_seconds
        ):
            self._close()

    def flush_settled(self) -> None:
        """Send deferred responses that are now ready, stopping at the first unresolved one."""
        self._buffer_ready_responses()
        self._flush_responses()

    def abort(self) -> None:
        """Close the connection immediately."""
        self._ended = True
        if self._transport is not None:
            self._transport.abort()

    # --- request handling

    def _run_in_order(self, action: Callable[[], None]) -> None:
        if self._busy:
            self._waiting.append(action)
        else:
            action()

    def _handle(
        self, method: bytes, url: bytes, body: bytes, keep_alive: bool, accepts_messages: bool
    ) -> None:
        path = url.decode("latin-1")
        peer = self._peer
        names = None if peer is None else self._guard.accepted(peer)
        origin = Origin(accepts_messages, names, peer)
        if method != b"POST":
            self._respond(HTTPStatus.METHOD_NOT_ALLOWED, b"only POST is accepted here", keep_alive)
        elif path == PROOF_PATH and peer is not None and self._may_prove:
            self._respond(OK, self._exchange_proofs(peer, body), keep_alive)
        elif peer is not None and not names and path not in self._server.open_paths:
            self._respond(HTTPStatus.FORBIDDEN, self._guard.reject(peer).encode(), keep_alive=False)
        elif (sync_route := self._server.sync_routes.get(path)) is not None:
            self._queue_response(
                self._server.run_sync_route(sync_route, path, body, origin),
                keep_alive,
            )
        elif (route := self._server.routes.get(path)) is not None:
            self._busy = True
            self._update_reading()
            task = self._loop.create_task(self._run(route, path, body, keep_alive, origin))
            self._server.tasks.add(task)
            task.add_done_callback(self._server.tasks.discard)
        else:
            self._respond(HTTPStatus.NOT_FOUND, f"{path} does not exist".encode(), keep_alive)

    def _exchange_proofs(self, peer: Credential, proof: bytes) -> bytes:
        """Check the client's proof that it knows its secret, and return this node's proof.

        Proofs are costly to compute, so each connection allows only one exchange.
        """
        self._may_prove = False
        theirs, ours = channel_bindings(cast("asyncio.Transport", self._transport))
        self._peer = peer._replace(proven=self._guard.verify(proof, theirs))
        return self._guard.prove(ours)

    def _queue_response(self, response: ResponseTuple | Pending, keep_alive: bool) -> None:
        """Queue a request handler's HTTP response, or a placeholder if the response comes later."""
        if isinstance(response, tuple):
            self._respond(*response, keep_alive)
            return
        self._pending.append(response)
        response.attach(self.flush_settled)
        self._buffer_ready_responses()

    def _buffer_ready_responses(self) -> None:
        """Move completed HTTP responses to the send buffer, in the order of their requests."""
        while self._pending and (response := self._pending[0].response) is not None:
            self._pending.popleft()
            self._send_buffer.append(_encode_response(*response, keep_alive=True))
            self._idle_since = self._loop.time()

    def _release_pending(self) -> None:
        """Resolve every deferred response with 204 No Content.

        The oldest one blocks the rest, so resolving it last sends them all in one write.
        """
        for pending in tuple(reversed(self._pending)):
            pending.settle(*NO_CONTENT)

    async def _run(
        self, route: Route, path: str, body: bytes, keep_alive: bool, origin: Origin
    ) -> None:
        status, response = await self._server.run_route(route, path, body, origin)
        self._busy = False
        if self._transport is None:
            return
        self._respond(status, response, keep_alive)
        while self._waiting and not self._busy and not self._transport.is_closing():
            self._waiting.popleft()()
        self._flush_responses()
        self._update_reading()

    def _respond(self, status: int, body: bytes, keep_alive: bool) -> None:
        self._release_pending()
        self._send_buffer.append(_encode_response(status, body, keep_alive=keep_alive))
        self._idle_since = self._loop.time()
        if not keep_alive:
            self._flush_responses()
            self._close()

    def _reject_oversized_body(self, size: int) -> None:
        self._reject(
            HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
            f"the body has {size} bytes; the limit is {self._limits.body_bytes_max}"
            " (body_bytes_max)",
        )

    def _reject(self, status: int, reason: str) -> None:
        """Stop reading requests, and send an error after any earlier responses."""
        if self._ended:
            return
        self._ended = True
        self._in_head = self._in_request = False
        self._run_in_order(partial(self._reject_now, status, reason))

    def _reject_now(self, status: int, reason: str) -> None:
        self._release_pending()
        self._send_buffer.append(_encode_response(status, reason.encode(), keep_alive=False))
        self._flush_responses()
        if self._transport is not None and self._transport.can_write_eof():
            self._transport.write_eof()
        self._linger()

    def _flush_responses(self) -> None:
        if self._transport is not None and not self._transport.is_closing() and self._send_buffer:
            self._transport.write(
                self._send_buffer[0] if len(self._send_buffer) == 1 else b"".join(self._send_buffer)
            )
        self._send_buffer.clear()

    def _close(self) -> None:
        self._ended = True
        if self._transport is not None:
            self._transport.close()
        self._linger()

    def _linger(self) -> None:
        """Force the connection closed after a grace period, even if responses are unread."""
        self._loop.call_later(LINGER_SECONDS, self.abort)

    def _update_reading(self) -> None:
        if self._transport is None or self._transport.is_closing():
            return
        should_read = not self._busy and self._write_paused_since is None
        if should_read != self._reading:
            self._reading = should_read
            (self._transport.resume_reading if should_read else self._transport.pause_reading)()
