"""Serves ``/v1/watch`` with the real web server over socket pairs."""

import time
from typing import Any

import gevent
import gevent.socket

from service.api.services import services
from service.domain import codec, commands
from service.domain.history import SetRetention, TrimHistory
from service.features.history.web import feeds
from service.ipc import protocol
from service.worker.buffers import Buffers
from service.worker.connection import Connection
from service.worker.shared import WorkerContext
from tests.support.api_worker import Worker
from tests.support.watching import WAIT_TIMEOUT_SECONDS, Watcher
from tests.support.worker.serving import ENVIRON

KIB = 1024


class Server:
    """Serves a worker's watch streams, with small send buffers to exercise backpressure."""

    def __init__(self, worker: Worker) -> None:
        self.worker = worker
        self.buffers = Buffers(worker.reader.data_dir)
        self.feeds = services(worker.app).instance(feeds.Feeds)
        self.served: list[Any] = []
        self._watchers: list[Watcher] = []
        self._service = WorkerContext(
            application=worker.fast, environ={}, is_last=bool, buffers=self.buffers
        )

    def watch(
        self, query: str = "", *, client: str = "a", version: str = "1.1", **headers: object
    ) -> Watcher:
        """Open a stream. Header names are given with underscores."""
        ours, theirs = gevent.socket.socketpair()
        theirs.setsockopt(gevent.socket.SOL_SOCKET, gevent.socket.SO_SNDBUF, 16 * KIB)
        self.served.append(gevent.spawn(lambda: Connection(self._service, theirs, ENVIRON).serve()))
        self.served[-1].client = client
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        self._watchers.append(Watcher(ours, query, named, version))
        return self._watchers[-1]

    def apply(self, *batch: Any) -> int:
        """Apply commands as one batch, and return the last index."""
        machine = self.worker.agent.machine
        now = time.time_ns() // 1_000_000
        entries = [codec.stamp(codec.encode(command), now) for command in batch]
        first = machine.applied_index + 1
        machine.apply([(index, 1, entry) for index, entry in enumerate(entries, first)])
        self.worker.agent.announce(protocol.Changed(*machine.take_changes()[:6]))
        return machine.data_index

    def put(self, key: str, value: bytes = b"v") -> int:
        """Write a key without a token, and return the index."""
        return self.apply(commands.KvPut(key.encode(), value, 0))

    def settle(self) -> None:
        """Wait until all feeds are idle.

        A feed can send a change before the agent's notification arrives, and the notification then
        triggers one more read.
        """
        self.worker.app.extensions["kvorum"].access.reads.barrier()  # flush notifications
        found = self.feeds._feeds.values()
        self.worker.until(lambda: all(feed._is_idle and not feed._dirty for feed in found))

    def trim(self) -> None:
        """Trim history to 1 KiB, which removes whole revisions as well as old values."""
        self.apply(SetRetention(None, KIB), *[TrimHistory(0)] * 10)

    def streams(self) -> list[feeds.Stream]:
        """Return all open streams."""
        return [stream for feed in self.feeds._feeds.values() for stream in feed.streams]

    def close(self) -> None:
        """Close all streams, and assert that no waiters or buffers leaked."""
        for watcher in self._watchers:
            watcher.close()
        self.worker.fast.release()
        gevent.joinall(self.served, WAIT_TIMEOUT_SECONDS, raise_error=True)
        assert (self.worker.blocking.waiting, self.streams()) == (0, [])
        assert (self.buffers.memory.total, self.buffers.disk.total) == (0, 0)
