"""Watches the clients of a worker. The worker closes the connections of slow clients, and detects
clients that disconnect during a request.

Instead of a timer for each request, the worker checks all connections once a second. If a request
has been running for more than a second, the worker asks the kernel to report the client's
disconnection. When the client disconnects, the worker calls the application's method
``gone(greenlet)``, if the application has one. The connection stays registered after its response.
Otherwise, a change that wakes thousands of requests would cost one more system call for each.

If there are too many connections, the worker closes some of them to make room for new ones. It
begins with the client that has the most connections. So one client can use all connections while
nobody else needs them, but it can't keep others out. Of the connections of a client, those that
have been inactive for the longest time are closed first. A connection that is in use ends after its
next response. This response has status 429 if other clients are connected.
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
from service.worker.channel import State
from service.worker.connection import Connection
from service.worker.shared import client_of

log = logging.getLogger(__name__)

LOOK_SECONDS = 1.0
CONNECTIONS_A_SLICE = 1_000
"""The number of connections that are checked before other greenlets may run."""
SLOW_SECONDS = {
    State.IDLE: 75.0,
    State.HEAD: 30.0,
    State.BODY: 30.0,
    State.SENDING: 30.0,
    State.ENDING: 2.0,
}
"""The longest time without progress in each state of a connection. There is no limit for the time
in which the application handles a request.
"""
NEW_SECONDS = 0.5
"""A connection whose client was active within this time is not closed at once to make room,
because a request may be in transit.
"""
_WAITING = {State.ENDING: 0, State.IDLE: 1, State.HEAD: 2, State.BODY: 3, State.SENDING: 4}
"""The states in which a connection can be closed to make room. Connections with the lowest number
are closed first. A connection whose request is being handled ends only after its response.
"""
_CUT_AT_ONCE = 1 / 64
"""If there are too many connections, this additional share of the connections is closed. So the
worker does not have to check all connections again for each new connection.
"""
_REMIND_SECONDS = 60.0
_READ = 1


class ConnectionTimeouts:
    """Closes the connections of slow clients, limits the number of connections, and detects clients
    that disconnect during a request.

    :param most: the largest number of connections.
    :ivar connections: the current connections.
    """

    def __init__(self, application: Any, most: float = math.inf) -> None:
        self._most = most
        self.connections: set[Connection] = set()
        self._cut: dict[Connection, float] = {}  # connections that must end, and since when
        self._told_at = -math.inf
        self._gone = getattr(application, "gone", None)
        self._watched: dict[int, Connection] = {}
        self._epoll = epoll()
        self._ready: Any = gevent.get_hub().loop.io(self._epoll.fileno(), _READ)
        self._greenlet: Any = None

    def start(self) -> None:
        """Start to check the connections for slow and disconnected clients."""
        self._ready.start(self._tell)
        self._greenlet = gevent.spawn(self._look_again)

    def close(self) -> None:
        """Stop checking the connections for slow and disconnected clients."""
        if self._greenlet is not None:
            self._greenlet.kill()
        self._ready.stop()
        self._ready.close()
        self._epoll.close()

    def look(self, now: float) -> None:
        """Check all connections. Close those whose client sends or receives too slowly. If a client
        is waiting for the application, start to watch whether this client disconnects.
        """
        for number, connection in zip(count(1), tuple(self.connections)):
            if number % CONNECTIONS_A_SLICE == 0:
                gevent.sleep(0)
            if connection not in self.connections:
                continue
            seconds = now - connection.since
            if connection.state is State.ANSWERING:
                if seconds >= LOOK_SECONDS and not connection.watched and self._gone is not None:
                    self._enter(connection)
                if connection in self._cut:
                    self._release(connection)
            elif seconds > SLOW_SECONDS[connection.state]:
                connection.cut()
            elif now - self._cut.get(connection, now) > NEW_SECONDS:
                _end(connection)

    def add(self, connection: Connection) -> None:
        """Add a connection. If there are too many connections, close some of the others."""
        self.make_room(self._most - 1)
        self.connections.add(connection)

    def make_room(self, most: float) -> None:
        """If there are too many connections, close some connections of the clients that have the
        most. Connections without a request are closed first.

        :param most: the largest number of connections.
        """
        excess = len(self.connections) - len(self._cut) - most
        if excess <= 0:
            return
        now = time.monotonic()
        staying = self.connections.difference(self._cut)
        counts = Counter(client_of(connection.greenlet) for connection in staying)

        def in_use(connection: Connection) -> bool:
            return connection.state not in _WAITING or now - connection.since < NEW_SECONDS

        def order(connection: Connection) -> tuple[float, ...]:
            state = _WAITING.get(connection.state, math.inf)
            return (
                -counts[client_of(connection.greenlet)],
                in_use(connection),
                state,
                connection.since,
            )

        for connection in heapq.nsmallest(int(excess + most * _CUT_AT_ONCE), staying, key=order):
            self._cut[connection] = now
            if not in_use(connection):
                _end(connection)
                continue
            connection.give_way(refuse=len(counts) > 1)
            self._release(connection)
        if now > self._told_at + _REMIND_SECONDS:
            self._told_at = now
            log.warning(
                "there are more than %d connections; the worker closes connections of the clients"
                " that have the most",
                self._most,
            )

    def forget(self, connection: Connection) -> None:
        """Remove a connection that has ended."""
        self.connections.discard(connection)
        self._cut.pop(connection, None)

    def finished(self, connection: Connection) -> None:
        """Stop watching for a disconnection of the client."""
        connection.watched = False
        number = connection.fileno()
        if self._watched.pop(number, None) is not None:
            self._epoll.unregister(number)

    def _look_again(self) -> None:
        while True:
            gevent.sleep(LOOK_SECONDS)
            self.look(time.monotonic())
            self.make_room(self._most)
            return_free_memory()

    def _release(self, connection: Connection) -> None:
        """If the request of a connection is waiting, ask the application to respond now."""
        if connection.state is State.ANSWERING and self._gone is not None:
            self._gone(connection.greenlet)

    def _enter(self, connection: Connection) -> None:
        connection.watched = True
        self._watched[connection.fileno()] = connection
        self._epoll.register(connection.fileno(), EPOLLRDHUP)

    def _tell(self) -> None:
        """Report disconnected clients to the application. The event loop calls this method, so it
        must not block.
        """
        for number, _events in self._epoll.poll(0):
            connection = self._watched.get(number)
            if connection is not None:
                log.debug("a watched client has disconnected")
                # A request that begins to wait only later is registered and reported again.
                self.finished(connection)
                self._release(connection)


def _end(connection: Connection) -> None:
    """End a connection because the worker has too many open connections."""
    if connection.state is State.IDLE:
        connection.end_reading()  # a request that arrives at this moment still gets a response
    else:
        connection.cut(HTTPStatus.TOO_MANY_REQUESTS)
