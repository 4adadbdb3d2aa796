"""An HTTP client that sends one request at a time and waits for the response. The client never
sends a request twice.
"""

import asyncio

from raft.core.model import NodeId
from raft.transport.client_connection import ClientConnection, frame_request, request_head
from raft.transport.dialer import Check, Dialer
from raft.transport.security import (
    Security,
)


class Caller:
    """Sends requests to one address, one at a time. Connects when necessary.

    :param address: ``host:port``.
    :param connect_seconds: the longest time for connecting.
    :param sender: the id of this node; empty if it has none yet.
    :param peer: the id of the node that must have this address; None for any node.
    """

    def __init__(
        self,
        address: str,
        connect_seconds: float,
        dialer: Dialer,
        sender: NodeId = "",
        peer: NodeId | None = None,
    ) -> None:
        self._address = address
        self._dialer = dialer
        self._sender = sender
        self._peer = peer
        self._connect_seconds = connect_seconds
        self._connection: ClientConnection | None = None
        self._response: asyncio.Future[tuple[int, bytes]] | None = None
        self._last: ClientConnection | None = None
        self._closed = False

    async def call(self, path: str, body: bytes, seconds: float) -> tuple[int, bytes]:
        """Send a request and wait for its response. After an error, the next call connects again.

        :returns: status and body.
        :raises OSError: when there is no response within ``seconds``. The peer may still have acted
            on the request.
        """
        try:
            async with asyncio.timeout(seconds):
                connection = self._connection or await self._dial()
                self._response = asyncio.get_running_loop().create_future()
                connection.post(
                    frame_request(request_head(self._address, path, self._sender), body)
                )
                return await self._response
        except TimeoutError as error:
            self._break()
            raise TimeoutError(f"{self._address} did not answer within {seconds:g} s") from error
        except BaseException:
            self._break()
            raise
        finally:
            self._response = None

    def abort(self) -> None:
        """Close the connection. A waiting call fails, and no more calls are possible."""
        self._closed = True
        self._break()

    async def close(self) -> None:
        """Close the connection and wait until its socket is closed. No more calls are possible."""
        self.abort()
        if self._last is not None:
            await self._last.wait_closed()

    def _break(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.abort(
                ConnectionAbortedError(f"the connection to {self._address} was closed")
            )

    async def _dial(self) -> ClientConnection:
        self._check_not_closed()
        connection = ClientConnection(self._answered, lambda error: self._lost(connection, error))
        await self._dialer.dial(self._address, connection, self._connect_seconds, self._peer)
        self._connection = self._last = connection
        self._check_not_closed()
        return connection

    def _check_not_closed(self) -> None:
        if self._closed:
            raise ConnectionAbortedError(f"the connection to {self._address} was closed")

    def _answered(self, status: int, body: bytes) -> None:
        if self._response is not None and not self._response.done():
            self._response.set_result((status, body))

    def _lost(self, connection: ClientConnection, error: Exception | None) -> None:
        current = connection is self._connection
        if current:
            self._connection = None
        if (
            (current or self._connection is None)
            and self._response is not None
            and not self._response.done()
        ):
            reason = (
                error
                if isinstance(error, OSError)
                else ConnectionResetError(f"{self._address} closed the connection")
            )
            self._response.set_exception(reason)


async def call(
    address: str,
    path: str,
    body: bytes,
    timeout: float,  # noqa: ASYNC109 - the limit covers the whole call
    *,
    security: Security | None = None,
    sender: NodeId = "",
    check: Check | None = None,
) -> tuple[int, bytes]:
    """Send a POST request to any address.

    :param address: ``host:port``.
    :param timeout: the longest time for the whole call, in seconds. This includes resolving the
        name and connecting.
    :param security: the TLS settings; None without TLS.
    :param sender: the id of this node; empty if it has none yet.
    :param check: gets the server's verified identity, and returns a reason to refuse it, or an
        empty text.
    :returns: status and body.
    :raises OSError: when there is no response. The peer may still have acted on the request.
    """
    dialer = Dialer(security, check)
    caller = Caller(address, timeout, dialer, sender)
    try:
        return await caller.call(path, body, timeout)
    finally:
        await caller.close()
        await dialer.stop()
