"""Reuses connections for requests to other members, outside of Raft.

A TLS handshake takes longer than most of these requests, and blocks both agents' event loops.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import asynccontextmanager
from typing import NamedTuple

from raft.transport.http_client import HttpClient

LIFETIME_SECONDS = 60.0
"""How long a client is reused, and so how long it can outlast a change of certificates."""
IDLE_SECONDS = 5.0
"""A connection can break unnoticed, which would fail the next request, so don't keep it long."""


class _Idle(NamedTuple):
    client: HttpClient
    created_at: float
    timer: asyncio.TimerHandle


class PeerClients:
    """Keeps at most one idle client for each destination."""

    def __init__(self) -> None:
        self._idle: dict[Hashable, _Idle] = {}
        self._is_closed = False

    @asynccontextmanager
    async def borrow(
        self, destination: Hashable, create: Callable[[], HttpClient]
    ) -> AsyncIterator[HttpClient]:
        """Provide a client that nothing else is using."""
        loop = asyncio.get_running_loop()
        if idle := self._idle.pop(destination, None):
            idle.timer.cancel()
            client, created_at = idle.client, idle.created_at
        else:
            client, created_at = create(), loop.time()
        try:
            yield client
        finally:
            is_old = loop.time() - created_at > LIFETIME_SECONDS
            if is_old or self._is_closed or destination in self._idle:
                await client.close()
            else:
                timer = loop.call_later(IDLE_SECONDS, self._discard, destination)
                self._idle[destination] = _Idle(client, created_at, timer)

    def close(self) -> None:
        """Close the idle clients now, and the others when they're returned."""
        self._is_closed = True
        for destination in list(self._idle):
            self._discard(destination)

    def _discard(self, destination: Hashable) -> None:
        idle = self._idle.pop(destination)
        idle.timer.cancel()
        idle.client.abort()
