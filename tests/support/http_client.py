"""A minimal HTTP client that distinguishes rejected requests from those with an unknown outcome."""

import http.client
from collections.abc import Sequence
from typing import NamedTuple

RESPONSE_TIMEOUT_SECONDS = 20.0


class Reply(NamedTuple):
    """An HTTP response. ``status`` is 0 if none was received.

    :ivar outcome: ``rejected`` or ``unknown`` if the request failed.
    :ivar index: the ``X-Consul-Index`` header, or 0 if it's missing.
    """

    status: int
    body: bytes
    outcome: str
    index: int = 0


class Connection:
    """A connection that switches to the next node after a failure.

    :param ports: the nodes' API ports on localhost.
    """

    def __init__(self, ports: Sequence[int], first: int) -> None:
        self._ports = ports
        self._at = first
        self._connection: http.client.HTTPConnection | None = None

    def ask(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        seconds: float = RESPONSE_TIMEOUT_SECONDS,
    ) -> Reply:
        """Send a request without retrying.

        :returns: the response. Its outcome is ``rejected`` if the request definitely had no effect,
            or ``unknown`` if it may have been applied.
        """
        try:
            self._open(seconds)
        except OSError:
            self._next()
            return Reply(0, b"", "rejected")
        assert self._connection is not None
        try:
            self._connection.request(method, path, body)
            response = self._connection.getresponse()
            headers = response.headers
            index = int(headers.get("X-Consul-Index", "0"))
            reply = Reply(
                response.status, response.read(), headers.get("X-Kvorum-Outcome", ""), index
            )
        except (OSError, http.client.HTTPException):
            self._next()
            return Reply(0, b"", "unknown")
        if reply.outcome:
            self._next()
        return reply

    def close(self) -> None:
        """Close the connection."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _open(self, seconds: float) -> None:
        if self._connection is None:
            self._connection = http.client.HTTPConnection(
                "127.0.0.1", self._ports[self._at % len(self._ports)], timeout=seconds
            )
            try:
                self._connection.connect()
            except OSError:
                self.close()
                raise
        elif self._connection.sock is not None:
            self._connection.sock.settimeout(seconds)

    def _next(self) -> None:
        self.close()
        self._at += 1
