"""Tells the agent which keys and prefixes the blocking queries of this worker wait for.

The agent applies puts of these keys at once (:mod:`service.agent.gathering`). Without this module,
a blocking query would see a put only with the next large batch.
"""

from collections import Counter

from service.api.reads import Kind, Query
from service.ipc.client import AgentClient
from service.ipc.protocol import Interest


class Interests:
    """Counts the different queries for each key and each prefix. No method blocks."""

    def __init__(self, backend: AgentClient) -> None:
        self._backend = backend
        self._counts: Counter[tuple[bytes, bool]] = Counter()
        self._connection = 0

    def count(self, query: Query, change: int) -> None:
        """Record that a query begins to wait (``change`` is 1) or has ended (-1)."""
        if query.kind not in {Kind.KEY, Kind.TREE, Kind.NAMES}:
            return
        name = query.key, query.kind is not Kind.KEY
        self._counts[name] += change
        if not self._counts[name]:
            del self._counts[name]
            self._backend.send(Interest(*name, on=False))
        elif self._counts[name] == change:
            self._backend.send(Interest(*name, on=True))

    def renew(self) -> None:
        """Send all keys and prefixes again if the connection to the agent is new."""
        if self._connection != self._backend.connection:
            self._connection = self._backend.connection
            for name in self._counts:
                self._backend.send(Interest(*name, on=True))
