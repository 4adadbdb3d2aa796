"""Opens connections to other nodes."""

import asyncio
import ssl
from contextlib import suppress
from typing import TYPE_CHECKING

from raft.core.model import NodeId
from raft.transport.address import parse_address
from raft.transport.resolver import Endpoint, Resolver
from raft.transport.security import Security, names_of

if TYPE_CHECKING:
    from raft.transport.http_client import ClientConnection


class Dialer:
    """Opens connections to other nodes, with TLS if the cluster uses it.

    :param security: the TLS settings; None for a cluster without TLS.
    """

    def __init__(self, security: Security | None = None) -> None:
        self._resolver = Resolver()
        self._security = security

    async def dial(
        self,
        address: str,
        connection: "ClientConnection",
        seconds: float,
        peer: NodeId | None = None,
    ) -> None:
        """Resolve the host name in ``address`` and connect, within the given time.

        :param peer: the id of the node that must have this address. Without TLS, this can't be
            checked.
        :raises OSError: when the connection fails, when the address is invalid, or when the node at
            this address has no valid certificate for the id ``peer``.
        """
        try:
            host, port = parse_address(address)
            async with asyncio.timeout(seconds):
                await self._connect(await self._resolver.resolve(host, port), connection, seconds)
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
        if self._security is not None and connection.certificate is not None:
            names = names_of(connection.certificate)
            if not names or (peer is not None and not self._security.may_send(names, peer)):
                connection.abort()
                await connection.wait_closed()
                raise ConnectionError(
                    f"the certificate of {address} is for {', '.join(names) or 'no node'}, not for"
                    f" {peer or 'a node'}"
                )

    async def stop(self) -> None:
        """Cancel all pending name resolutions."""
        await self._resolver.stop()

    async def _connect(
        self, endpoints: list[Endpoint], connection: "ClientConnection", seconds: float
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

    async def _open(self, endpoint: Endpoint, connection: "ClientConnection") -> None:
        loop = asyncio.get_running_loop()
        if self._security is not None:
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
