"""Thousands of clients in one thread, each with one socket.

The clients share the processors with the servers. So they use plain sockets and epoll, and only
look for the end of each response while the clock runs.
"""

import select
import socket
import struct
import time
from collections.abc import Iterable
from typing import NamedTuple

from benchmarks.compare.load import Address, status_when_whole

RESPONSE_SECONDS = 60.0
CONNECTING_AT_ONCE = 500
"""Fits into a server's listen queue. An overflow of the queue delays a connection by a second."""
POLL_SECONDS = 0.001
"""The pause between two polls. It adds to the measured times. Without the pause, the server would
spend processor time on waking this process for each response.
"""
_RECEIVE_BYTES = 65_536
_GREETING = b"GET /v1/status/leader HTTP/1.1\r\nHost: bench\r\n\r\n"
_RESET = struct.pack("ii", 1, 0)


class CrowdFailed(Exception):
    """A client got a wrong response or none, or did not wait. The measurement is void."""


class Received(NamedTuple):
    """A whole response, and the time of its arrival in seconds on the monotonic clock."""

    moment: float
    data: bytes


class Crowd:
    """Connections to one server. The caller must call :meth:`close`.

    :param count: the number of connections.
    :raises OSError: when a connection fails.
    """

    def __init__(self, address: Address, count: int) -> None:
        self.address = address
        self._epoll = select.epoll()
        self._sockets: dict[int, socket.socket] = {}
        for number in range(1, count + 1):
            sock = socket.socket()
            # A reset frees the port at once. Ports in TIME_WAIT would slow down the next crowd.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
            sock.connect(address)
            self._sockets[sock.fileno()] = sock
            self._epoll.register(sock, select.EPOLLIN)
            if number % CONNECTING_AT_ONCE == 0:
                sock.sendall(_GREETING)  # the response shows that the listen queue is empty
                self.receive(1)

    def __len__(self) -> int:
        return len(self._sockets)

    def send(self, requests: Iterable[bytes]) -> None:
        """Send one request on each connection."""
        for sock, request in zip(self._sockets.values(), requests, strict=True):
            sock.sendall(request)

    def check_silent(self) -> None:
        """Raise :class:`CrowdFailed` if a client has received anything."""
        for number, _ in self._epoll.poll(0, 1):
            raise CrowdFailed(f"a client did not wait: {self._sockets[number].recv(40)!r}")

    def receive(self, count: int) -> list[Received]:
        """Wait for ``count`` responses, and return them in the order of their arrival.

        :raises CrowdFailed: when a connection ends, or after :data:`RESPONSE_SECONDS`.
        """
        whole: list[Received] = []
        begun: dict[int, bytes] = {}
        deadline = time.monotonic() + RESPONSE_SECONDS
        while len(whole) < count:
            if time.monotonic() > deadline:
                raise CrowdFailed(f"only {len(whole)} of {count} clients got a response")
            time.sleep(POLL_SECONDS)
            for number, _ in self._epoll.poll(0, count):
                piece = self._sockets[number].recv(_RECEIVE_BYTES)
                if not piece:
                    raise CrowdFailed("the server closed a connection")
                data = begun.pop(number, b"") + piece
                if status_when_whole(data):
                    whole.append(Received(time.monotonic(), data))
                else:
                    begun[number] = data
        return whole

    def close(self) -> None:
        """Close all connections."""
        self._epoll.close()
        for sock in self._sockets.values():
            sock.close()
