"""Connection timeouts, disconnect detection, and eviction.

Instead of setting a timer per request, the worker scans all connections once per second. When a
request has been running for over a second, its socket is registered with epoll, and a disconnect
triggers the application's ``on_disconnect(greenlet)`` method. The socket stays registered
after the response, because a write that wakes thousands of blocking queries would otherwise cost an
extra system call for each.

At the connection limit, the worker evicts connections from the client that has the most, longest
idle first. One client can therefore use all the spare capacity, but can't lock others out. A busy
connection is closed after its next response, which is a 429 if other clients are connected.
"""

import heapq
import logging
import math
import time
from collections import Counter
from http import HTTPStatus
from itertools import count
from select import EPOLLRDHUP, epoll
from typing import Any

import gevent

from service.process.gc_tuning import return_free_memory
from service.worker.application import WorkerApplication
from service.worker.channel import State
from service.worker.connection import Connection
from service.worker.shared import greenlet_client

log = logging.getLogger(__name__)

CHECK_INTERVAL_SECONDS = 1.0
CONNECTIONS_PER_BATCH = 1_000
"""How many connections to check before yielding to other greenlets."""
TIMEOUT_SECONDS_BY_STATE = {
    State.IDLE: 75.0,
    State.HEAD: 30.0,
    State.BODY: 30.0,
    State.SENDING: 30.0,
    State.CLOSING: 2.0,
}
"""Inactivity timeouts. There's none while the application is handling a request."""
EVICTION_GRACE_SECONDS = 0.5
"""Recently active connections get this long before eviction, as a request may be in transit."""
_EVICTION_ORDER = {State.CLOSING: 0, State.IDLE: 1, State.HEAD: 2, State.BODY: 3, State.SENDING: 4}
"""Eviction order by state, lowest first. Busy connections go last, after they've responded."""
_EXTRA_EVICTION_FRACTION = 1 / 64
"""Evicting a few extra connections avoids a full scan for every new one."""
_WARNING_INTERVAL_SECONDS = 60.0
_READ = 1  # event mask for gevent's I/O watchers


class ConnectionTimeouts:
    """Monitor that enforces timeouts and the connection limit, and detects disconnects.

    :param limit: the maximum number of connections.
    """

    def __init__(self, application: WorkerApplication, limit: float = math.inf) -> None:
        self._limit = limit
        self.connections: set[Connection] = set()
        self._evicted: dict[Connection, float] = {}  # when each was chosen for eviction
        self._warned_at = -math.inf
        self._on_disconnect = application.on_disconnect
        self._watched: dict[int, Connection] = {}
        self._epoll = epoll()
        self._epoll_watcher: Any = gevent.get_hub().loop.io(self._epoll.fileno(), _READ)
        self._greenlet: Any = None

    def start(self) -> None:
        """Start monitoring connections in the background."""
        self._epoll_watcher.start(self._report_disconnects)
        self._greenlet = gevent.spawn(self._check_loop)

    def close(self) -> None:
        """Stop monitoring connections."""
        if self._greenlet is not None:
            self._greenlet.kill()
        self._epoll_watcher.stop()
        self._epoll_watcher.close()
        self._epoll.close()

    def check(self, now: float) -> None:
        """Close timed-out connections and start watching long-running requests for disconnects."""
        for position, connection in zip(count(1), tuple(self.connections)):
            if position % CONNECTIONS_PER_BATCH == 0:
                gevent.sleep(0)
            if connection not in self.connections:
                continue
            inactive_seconds = now - connection.since
            if connection.state is State.HANDLING:
                if inactive_seconds >= CHECK_INTERVAL_SECONDS and not connection.watched:
                    self._watch_disconnect(connection)
                if connection in self._evicted:
                    self._interrupt_request(connection)
            elif inactive_seconds > TIMEOUT_SECONDS_BY_STATE[connection.state]:
                connection.abort()
            elif now - self._evicted.get(connection, now) > EVICTION_GRACE_SECONDS:
                _evict(connection)

    def add(self, connection: Connection) -> None:
        """Track a new connection, evicting others if the limit is reached."""
        self.evict_excess(self._limit - 1)
        self.connections.add(connection)

    def evict_excess(self, limit: float) -> None:
        """Evict connections above ``limit``, starting with the heaviest client's idle ones."""
        excess = len(self.connections) - len(self._evicted) - limit
        if excess <= 0:
            return
        now = time.monotonic()
        candidates = self.connections.difference(self._evicted)
        counts = Counter(greenlet_client(connection.greenlet) for connection in candidates)

        def in_use(connection: Connection) -> bool:
            return (
                connection.state not in _EVICTION_ORDER
                or now - connection.since < EVICTION_GRACE_SECONDS
            )

        def eviction_key(connection: Connection) -> tuple[float, ...]:
            state = _EVICTION_ORDER.get(connection.state, math.inf)
            return (
                -counts[greenlet_client(connection.greenlet)],
                in_use(connection),
                state,
                connection.since,
            )

        for connection in heapq.nsmallest(
            int(excess + limit * _EXTRA_EVICTION_FRACTION), candidates, key=eviction_key
        ):
            self._evicted[connection] = now
            if not in_use(connection):
                _evict(connection)
                continue
            connection.close_after_response(reject=len(counts) > 1)
            self._interrupt_request(connection)
        if now > self._warned_at + _WARNING_INTERVAL_SECONDS:
            self._warned_at = now
            log.warning(
                "connection limit of %d exceeded, closing connections from the heaviest clients",
                self._limit,
            )

    def forget(self, connection: Connection) -> None:
        """Stop tracking a closed connection."""
        self.connections.discard(connection)
        self._evicted.pop(connection, None)

    def finished(self, connection: Connection) -> None:
        """Stop watching a connection for a disconnect."""
        connection.watched = False
        fd = connection.fileno()
        if self._watched.pop(fd, None) is not None:
            self._epoll.unregister(fd)

    def _check_loop(self) -> None:
        while True:
            gevent.sleep(CHECK_INTERVAL_SECONDS)
            self.check(time.monotonic())
            self.evict_excess(self._limit)
            return_free_memory()

    def _interrupt_request(self, connection: Connection) -> None:
        """Make the application respond immediately if the connection's request is blocked."""
        if connection.state is State.HANDLING:
            self._on_disconnect(connection.greenlet)

    def _watch_disconnect(self, connection: Connection) -> None:
        connection.watched = True
        self._watched[connection.fileno()] = connection
        self._epoll.register(connection.fileno(), EPOLLRDHUP)

    def _report_disconnects(self) -> None:
        """Report disconnects to the application. This runs on the event loop and can't block."""
        for fd, _events in self._epoll.poll(0):
            connection = self._watched.get(fd)
            if connection is not None:
                log.debug("watched client disconnected")
                # If the request hasn't blocked yet, the next scan registers and reports it again.
                self.finished(connection)
                self._interrupt_request(connection)


def _evict(connection: Connection) -> None:
    """Close a connection to stay under the connection limit."""
    if connection.state is State.IDLE:
        connection.stop_reading()  # a request that arrives at this moment still gets a response
    else:
        connection.abort(HTTPStatus.TOO_MANY_REQUESTS)
