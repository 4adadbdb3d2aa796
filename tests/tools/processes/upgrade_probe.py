"""Writers that detect pauses, lost writes, and duplicated writes during an upgrade."""

import json
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from http import HTTPStatus
from itertools import count, pairwise

from tests.support.cluster import Node
from tests.support.http_client import Connection

INTERVAL_SECONDS = 0.1
UNIQUE_INTERVAL_SECONDS = 0.25


class WriteProbe:
    """Writes through each node from its own thread.

    Clients that rotate through the nodes can't measure this, because they all end up waiting for
    the node that's starting.
    """

    def __init__(self, ports: Sequence[int]) -> None:
        self._threads = [threading.Thread(target=self._write, args=(port,)) for port in ports]
        self._stopping = threading.Event()
        self._acknowledged: list[float] = []

    @contextmanager
    def running(self) -> Iterator[None]:
        """Keep writing during the block."""
        for thread in self._threads:
            thread.start()
        try:
            yield
        finally:
            self._stopping.set()
            for thread in self._threads:
                thread.join()

    def longest_pause(self, since: float = 0) -> float:
        """Return the longest gap between writes, in seconds, since a ``time.monotonic()``."""
        gaps = pairwise(sorted(self._acknowledged))
        return max(end - start for start, end in gaps if end > since)

    def _write(self, port: int) -> None:
        with closing(Connection([port], 0)) as connection:
            while not self._stopping.wait(INTERVAL_SECONDS):
                # Unlike a plain write, a check-and-set has to wait until it's applied.
                if connection.ask("PUT", "/v1/kv/probe?cas=0").status == HTTPStatus.OK:
                    self._acknowledged.append(time.monotonic())


class UniqueWrites(WriteProbe):
    """Writes a new key with every request, and never retries.

    :ivar keys: the keys whose writes were acknowledged.
    """

    def __init__(self, ports: Sequence[int], prefix: str) -> None:
        super().__init__(ports)
        self._prefix = prefix
        self.keys: set[str] = set()
        self._numbers = count()
        self._pause_seconds = UNIQUE_INTERVAL_SECONDS

    @contextmanager
    def at_full_speed(self) -> Iterator[None]:
        """Keep a request in flight on every connection during the block."""
        self._pause_seconds = 0
        yield
        self._pause_seconds = UNIQUE_INTERVAL_SECONDS

    def check(self, node: Node) -> None:
        """Check that a node has every acknowledged write, and applied no write twice."""
        rows = node.get(self._prefix, "recurse").json()
        lost = self.keys - {row["Key"] for row in rows}
        assert not lost, f"{node.name} lost {lost}"
        duplicated = [row["Key"] for row in rows if row["CreateIndex"] != row["ModifyIndex"]]
        assert not duplicated, f"{node.name} applied {duplicated} twice"

    def _write(self, port: int) -> None:
        with closing(Connection([port], 0)) as connection:
            while not self._stopping.wait(self._pause_seconds):
                key = f"{self._prefix}{next(self._numbers)}"
                # Repeating a single write would be a no-op, which leaves the index unchanged.
                steps = [{"KV": {"Verb": "set", "Key": key, "Flags": flags}} for flags in (1, 2)]
                reply = connection.ask("PUT", "/v1/txn", json.dumps(steps).encode())
                if reply.status == HTTPStatus.OK:
                    self.keys.add(key)
                    self._acknowledged.append(time.monotonic())
                else:
                    self._stopping.wait(INTERVAL_SECONDS)
