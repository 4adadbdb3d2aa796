"""A minimal HTTP client that sends one request at a time and never retries."""

import asyncio

from raft.core.model import NodeId
from raft.transport.client_connection import ClientConnection, frame_request, request_head
from raft.transport.dialer import Check, Dialer
from raft.transport.resolver import Resolver
from raft.transport.security import (
    Security,
)


class HttpClient:
    """An HTTP client for one address, which connects on demand.

    :param address: ``host:port``.
    :param connect_seconds: the connect timeout.
    :param sender: this node's ID, or an empty string if it doesn't have one yet.
    :param peer: the node ID expected at this address, or None to accept any node.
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
        self._last_connection: ClientConnection | None = None
        self._closed = False

    async def call(self, path: str, body: bytes, timeout_seconds: float) -> tuple[int, bytes]:
        """Send a request and return ``(status, body)``. After an error, the next call reconnects.

        :raises OSError: on a connection error or timeout. The peer may still have processed the
            request.
        """
        try:
            async with asyncio.timeout(timeout_seconds):
                connection = self._connection or await self._dial()
                self._response = asyncio.get_running_loop().create_future()
                connection.post(
                    frame_request(request_head(self._address, path, self._sender), body)
                )
                return await self._response
        except TimeoutError as error:
            self._disconnect()
            raise TimeoutError(
                f"{self._address} did not respond within {timeout_seconds:g} seconds"
            ) from error
        except BaseException:
            self._disconnect()
            raise
        finally:
            self._response = None

    def abort(self) -> None:
        """Close the client permanently, failing any call in progress."""
        self._closed = True
        self._disconnect()

    async def close(self) -> None:
        """Close the client permanently and wait for its socket to close."""
        self.abort()
        if self._last_connection is not None:
            await self._last_connection.wait_closed()

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.abort(
                ConnectionAbortedError(f"the connection to {self._address} was closed")
            )

    async def _dial(self) -> ClientConnection:
        self._check_not_closed()
        connection = ClientConnection(
            self._on_response, lambda error: self._on_disconnect(connection, error)
        )
        await self._dialer.dial(self._address, connection, self._connect_seconds, self._peer)
        self._connection = self._last_connection = connection
        self._check_not_closed()
        return connection

    def _check_not_closed(self) -> None:
        if self._closed:
            raise ConnectionAbortedError(f"the connection to {self._address} was closed")

    def _on_response(self, status: int, body: bytes) -> None:
        if self._response is not None and not self._response.done():
            self._response.set_result((status, body))

    def _on_disconnect(self, connection: ClientConnection, error: Exception | None) -> None:
        # Fail the pending call, unless it's using a newer connection than the one that closed.
        is_current = connection is self._connection
        if is_current:
            self._connection = None
        if (
            (is_current or self._connection is None)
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
    resolver: Resolver | None = None,
) -> tuple[int, bytes]:
    """Send one POST request on a new connection and return ``(status, body)``.

    :param address: ``host:port``.
    :param timeout: the overall timeout in seconds, including DNS resolution and connecting.
    :param security: the TLS settings, or None for plaintext.
    :param sender: this node's ID, or an empty string if it doesn't have one yet.
    :param check: takes the server's verified identity and returns a reason to reject it, or an
        empty string to accept it.
    :param resolver: the node's resolver. Without one, the call fails whenever DNS is down.
    :raises OSError: if there's no response. The peer may still have processed the request.
    """
    dialer = Dialer(security, check, resolver)
    client = HttpClient(address, timeout, dialer, sender)
    try:
        return await client.call(path, body, timeout)
    finally:
        await client.close()
        await dialer.stop()
