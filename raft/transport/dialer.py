"""Opens connections to other nodes."""

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from raft.core.model import NodeId
from raft.transport.address import parse_address
from raft.transport.client_connection import ClientConnection
from raft.transport.resolver import Endpoint, Resolver
from raft.transport.security import Credential, Security

Check = Callable[[Credential], str]
"""Returns the reason why a node must not get a request; empty if it may get the request."""


class PeerRefused(ConnectionError):
    """The node at an address has a valid certificate, but is not the expected member. The
    connection was closed before any Raft message was sent.
    """


class Dialer:
    """Opens connections to other nodes, with TLS if the cluster uses it.

    :param security: the TLS settings; None for a cluster without TLS.
    :param check: gets a server's verified identity, and returns a reason to refuse it, or an empty
        text. It is used when :meth:`dial` gets no ``peer``. By default, every node with a valid
        certificate is accepted.
    """

    def __init__(self, security: Security | None = None, check: Check | None = None) -> None:
        self._check = check
        self._resolver = Resolver()
        self._security = security

    async def dial(
        self,
        address: str,
        connection: ClientConnection,
        seconds: float,
        peer: NodeId | None = None,
    ) -> None:
        """Resolve the host name in ``address`` and connect, within the given time.

        :param peer: the id of the node that must have this address. Without TLS, this can't be
            checked.
        :raises OSError: when the connection fails, when the address is invalid, or when the node at
            this address is not the member with the id ``peer``.
        """
        try:
            host, port = parse_address(address)
            async with asyncio.timeout(seconds):
                await self._connect(await self._resolver.resolve(host, port), connection, seconds)
                if self._security is not None:
                    await connection.exchange_proofs(address, self._security.guard)
        except ValueError as error:  # an invalid address or host name
            raise ConnectionError(f"{address}: {error}") from error
        except TimeoutError as error:
            # The connection may have opened in the turn of the event loop in which the time ran
            # out.
            connection.abort()
            raise TimeoutError(f"{address} did not answer within {seconds:g} s") from error
        except BaseException:
            connection.abort()
            raise
        if not connection.is_open:
            raise ConnectionResetError(f"{address} closed the connection at once")
        if self._security is None or (found := connection.credential) is None:
            return
        if not found.names:
            connection.objection = lambda: "the certificate is not for a node of this cluster"
        elif peer is not None:
            connection.objection = partial(self._security.objection, found, peer)
        elif self._check is not None:
            connection.objection = partial(self._check, found)
        if why := connection.objection():
            connection.abort()
            await connection.wait_closed()
            raise PeerRefused(f"this node refuses {address}: {why}")

    async def stop(self) -> None:
        """Cancel all pending name resolutions."""
        await self._resolver.stop()

    async def _connect(
        self, endpoints: list[Endpoint], connection: ClientConnection, seconds: float
    ) -> None:
        """Try the addresses of a host one after the other, until a connection succeeds. An address
        that does not respond may use only half of the time, unless it is the last one.
        """
        *first_ones, last = endpoints
        for endpoint in first_ones:
            with suppress(OSError):
                async with asyncio.timeout(seconds / 2):
                    await self._open(endpoint, connection)
                return
        await self._open(last, connection)

    async def _open(self, endpoint: Endpoint, connection: ClientConnection) -> None:
        loop = asyncio.get_running_loop()
        if self._security is not None:
            connection.naming = self._security.naming
            try:
                await loop.create_connection(
                    lambda: connection, *endpoint, ssl=self._security.client
                )
            except (ssl.SSLError, ConnectionResetError) as error:
                if not self._security.optional:
                    raise ConnectionError(f"the TLS handshake failed: {error}") from error
            else:
                return
        await loop.create_connection(lambda: connection, *endpoint)
