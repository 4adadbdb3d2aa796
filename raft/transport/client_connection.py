"""The client's side of an HTTP connection. It can send several requests before the first response
arrives, and never sends a request twice.
"""

import asyncio
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import cast

import httptools

from raft.core.model import NodeId
from raft.transport.http_response import OK
from raft.transport.security import (
    PROOF_PATH,
    Credential,
    Guard,
    Naming,
    bindings_of,
    credential_of,
    names_of,
)

NODE_HEADER = b"Raft-Node"
"""The header with the id of the node that sends a request."""
ANSWER_BYTES_MAX = 1024 * 1024
"""The longest accepted body of a response, in bytes. Responses of peers are always shorter."""

Answered = Callable[[int, bytes], None]
Lost = Callable[[Exception | None], None]


def request_head(address: str, path: str, sender: NodeId = "", accept: bytes = b"") -> bytes:
    """The request line and the headers of a POST request, up to the value of ``Content-Length``.

    :param sender: the id of this node; empty if it has none yet.
    :param accept: a media type that a response may have instead of text. If it is empty, only text
        is accepted.
    """
    wanted = b"Accept: %b\r\n" % accept if accept else b""
    node = b"%b: %b\r\n" % (NODE_HEADER, sender.encode("latin-1")) if sender else b""
    return b"POST %b HTTP/1.1\r\nHost: %b\r\n%b%bContent-Length: " % (
        path.encode("latin-1"),
        address.encode("latin-1"),
        node,
        wanted,
    )


def frame_request(head: bytes, body: bytes) -> bytes:
    """Return the bytes of a complete HTTP request: request line, headers and body.

    :param head: the result of :func:`request_head`.
    """
    return b"%b%d\r\n\r\n%b" % (head, len(body), body)


class ClientConnection(asyncio.Protocol):
    """The client's end of an HTTP connection to another node, with pipelined requests.

    :param answered: called with status and body of each response, in the order of the requests.
    :param lost: called once when the connection has ended, with the reason if there is one.
    :param writable: called when the connection can take more data, after its write buffer was full.

    :attr:`unanswered` contains, for each request without a response, the time at which the request
    was sent. The oldest request comes first. Times are in seconds, from the clock of the event
    loop.

    :ivar credential: the server's verified identity; None without TLS.
    :ivar naming: reads the names in the server's certificate.
    :ivar objection: returns the reason why the server is no longer trusted; empty if it is. The
        connection calls this function for each response, and ends if there is a reason.
    """

    def __init__(
        self, answered: Answered, lost: Lost, writable: Callable[[], None] | None = None
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._answered = answered
        self._lost = lost
        self._writable = writable
        self._parser = httptools.HttpResponseParser(self)
        self._transport: asyncio.Transport | None = None
        self._body: list[bytes] = []
        self._body_bytes = 0
        self._fault: Exception | None = None
        self._aborted = False
        self._ended: asyncio.Future[None] = self._loop.create_future()
        self.unanswered: deque[float] = deque()
        self.paused = False
        self.credential: Credential | None = None
        self.naming: Naming = names_of
        self.objection: Callable[[], str] = str

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Called when the connection is open. If the caller has given up in the meantime, the
        connection is closed.
        """
        self._transport = cast("asyncio.Transport", transport)
        self.credential = credential_of(transport, self.naming)
        raw_socket = transport.get_extra_info("socket")
        with suppress(OSError):
            raw_socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._aborted:
            self._transport.abort()

    def connection_lost(self, error: Exception | None) -> None:
        """Report the end of the connection. An incomplete response is discarded."""
        self._transport = None
        self._ended.set_result(None)
        self._lost(self._fault or error)

    def data_received(self, data: bytes) -> None:
        """Feed bytes from the server to the HTTP parser. Disconnect if they are invalid."""
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            self.abort(ConnectionError(f"the response of the peer is not HTTP: {error}"))

    def pause_writing(self) -> None:
        """Called when the write buffer is full, because the peer does not read fast enough."""
        self.paused = True

    def resume_writing(self) -> None:
        """Called when the write buffer has room again."""
        self.paused = False
        if self._writable is not None:
            self._writable()

    def on_body(self, body: bytes) -> None:
        """Store a part of a response's body."""
        self._body_bytes += len(body)
        if self._body_bytes > ANSWER_BYTES_MAX:
            self.abort(
                ConnectionError(f"the response of the peer is longer than {ANSWER_BYTES_MAX} bytes")
            )
        else:
            self._body.append(body)

    def on_message_complete(self) -> None:
        """Called by the HTTP parser at the end of a response: pass it to the requester."""
        status = self._parser.get_status_code()
        if status < OK or self._aborted:
            return
        body = b"".join(self._body)
        self._body.clear()
        self._body_bytes = 0
        if not self.unanswered:
            self.abort(ConnectionError(f"the peer sent status {status} without a request"))
            return
        if why := self.objection():
            self.abort(ConnectionError(why))
            return
        self.unanswered.popleft()
        keep_alive = self._parser.should_keep_alive()
        self._answered(status, body)
        if not keep_alive:
            self.abort(ConnectionError(f"the peer closed the connection after status {status}"))

    def post(self, request: bytes) -> None:
        """Send a request that :func:`frame_request` has created. If the connection is already
        closing, the request is lost. All earlier requests without a response are then lost, too.
        """
        self.unanswered.append(self._loop.time())
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(request)

    def abort(self, reason: Exception | None = None) -> None:
        """Close the connection at once. The event loop then calls ``lost`` with the reason."""
        self._aborted = True
        self._fault = self._fault or reason
        if self._transport is not None:
            self._transport.abort()

    async def ask(self, request: bytes) -> tuple[int, bytes]:
        """Send a request and wait for its response. Call this method only when all earlier requests
        were answered.

        :returns: status and body.
        :raises ConnectionError: when the connection ends before the response.
        """
        response: asyncio.Future[tuple[int, bytes]] = self._loop.create_future()
        usual, self._answered = (
            self._answered,
            lambda status, body: response.set_result((status, body)),
        )
        self.post(request)
        await asyncio.wait((response, self._ended), return_when=asyncio.FIRST_COMPLETED)
        self._answered = usual
        if not response.done():
            raise ConnectionResetError(
                f"the connection ended: {self._fault or 'closed by the peer'}"
            )
        return response.result()

    async def exchange_proofs(self, address: str, guard: Guard) -> None:
        """Let this node and the server prove to each other that they know a shared secret, in
        addition to their TLS certificates. Store the result for the server in :attr:`credential`.

        This costs a round trip, so it is skipped if this node has no secret and already accepts the
        server as a member.

        :raises ConnectionError: when the connection ends before the response.
        """
        if self._transport is None or self.credential is None:
            return
        ours, theirs = bindings_of(self._transport)
        if (proof := guard.prove(ours)) or not guard.accepted(self.credential):
            status, body = await self.ask(frame_request(request_head(address, PROOF_PATH), proof))
            if status == OK:
                self.credential = self.credential._replace(proven=guard.verify(body, theirs))

    @property
    def is_open(self) -> bool:
        """Whether requests can be sent."""
        return self._transport is not None and not self._aborted

    async def wait_closed(self) -> None:
        """Wait until the socket is closed. If the connection was never open, this method never
        returns.
        """
        await asyncio.shield(self._ended)
