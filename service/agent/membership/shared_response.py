"""Lets many requests share one costly response."""

import asyncio
from collections.abc import Awaitable, Callable

from service.ipc.membership import Reply

PAUSE_SECONDS = 0.05


class SharedReply:
    """Calls ``fetch`` for one request at a time, after a pause. All requests that have arrived
    before a call get its result, so no result is older than its request.
    """

    def __init__(self, fetch: Callable[[], Awaitable[Reply]]) -> None:
        self._fetch = fetch
        self._turn = asyncio.Lock()
        self._begun = self._finished = 0
        self._reply: Reply = (0, {})

    async def get(self) -> Reply:
        """The result of a call that has begun after this request."""
        earlier = self._begun
        async with self._turn:
            if self._finished <= earlier:
                await asyncio.sleep(PAUSE_SECONDS)
                self._begun += 1
                self._reply = await self._fetch()
                self._finished = self._begun
            return self._reply
