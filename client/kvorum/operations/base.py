"""The base class and request helpers shared by the client's mixins."""

import json
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import Any, Self, TypeVar

from kvorum import responses
from kvorum.errors import REJECTED, UNKNOWN
from kvorum.history.records import decoding
from kvorum.transport.connection import NOTHING, Connection, Headers, Request
from kvorum.transport.credentials import Credentials

TIMEOUT_SECONDS = 30.0
RETRY_SECONDS = 5.0
"""This can be short because nodes already hold requests for seven seconds during an election."""
CONSISTENCIES = ("default", "consistent", "stale", "available")
EXACT = {"exact-keys": ""}
_Result = TypeVar("_Result")


class Base:
    """The base class of :class:`kvorum.Client`, which owns the connection to the cluster."""

    def __init__(
        self,
        address: str | Sequence[str] | None = None,
        token: str | Credentials | None = None,
        *,
        timeout_seconds: float = TIMEOUT_SECONDS,
        retry_seconds: float = RETRY_SECONDS,
        author: str = "",
        reason: str = "",
        environ: Mapping[str, str] | None = None,
    ) -> None:
        self._node = Connection(
            address,
            token,
            timeout_seconds=timeout_seconds,
            retry_seconds=retry_seconds,
            author=author,
            reason=reason,
            environ=environ,
        )

    @property
    def url(self) -> str:
        """The URL of the node that this thread last contacted, initially the first address."""
        return self._node.url

    @property
    def index(self) -> int:
        """The log index of this client's latest write, or 0 if it hasn't written anything.

        Consul doesn't report write indexes, so this is always 0 with a Consul server.
        """
        return self._node.index

    @property
    def filtered(self) -> bool:
        """Whether ACLs may have hidden keys from the most recent response.

        Consul only reports this in version 1.11 and later.
        """
        return self._node.headers.get(responses.FILTERED_HEADER) == "true"

    @property
    def skipped(self) -> str:
        """A description of anything the node ignored in the most recent request.

        Check this after restoring a snapshot or writing an ACL policy. It's normally empty.
        """
        return self._node.headers.get(responses.SKIPPED_HEADER, "")

    @property
    def expires(self) -> datetime | None:
        """The expiration time from the last :meth:`put` or :meth:`get`, or None without a TTL."""
        return responses.expires(self._node.headers)

    def close(self) -> None:
        """Close all connections and watches. Any locks that are still held are marked as lost."""
        self._node.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def _call_api(
        self,
        request: Request,
        decode: Callable[[Any], _Result],
        feature: str = "history",
    ) -> _Result:
        """Call a kvorum-specific endpoint and decode its JSON response.

        :param feature: the feature to name in the error if the server doesn't support it.
        """
        response = self._node.send(request)
        if response.status_code in {404, 405} and not responses.problem(response):
            problem = f"{self.url} does not support {feature}; this requires a kvorum server"
            raise self._node.unsupported_error(problem, response, is_write=request.writes)
        if response.status_code != 200:
            raise self._node.response_error(request, response)
        with decoding(UNKNOWN if request.writes else REJECTED):
            return decode(response.json())


def json_request(
    method: str, path: str, fields: Mapping[str, Any], headers: Headers = NOTHING
) -> Request:
    """Build a request with a JSON body."""
    body = json.dumps(fields).encode()
    return Request(method, path, body=body, headers={**headers, "Content-Type": "application/json"})


def read_mode(
    consistency: str, allowed: Sequence[str] = CONSISTENCIES
) -> dict[str, str | int | bytes]:
    """Return the URL query parameters that select a consistency mode, such as ``stale``.

    :raises ValueError: if the mode isn't in ``allowed``.
    """
    if consistency not in allowed:
        raise ValueError(f"consistency is {consistency!r}; allowed: {', '.join(allowed)}")
    if consistency == "available":
        return {"consistency": consistency}
    return {} if consistency == "default" else {consistency: ""}
