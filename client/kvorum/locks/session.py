"""The session and KV requests used to acquire, renew, and release a lock."""

import json
import math
import time
from typing import NamedTuple

import requests

from kvorum import responses
from kvorum.errors import ClientError
from kvorum.paths import key_path
from kvorum.transport.connection import NOTHING, Connection, Parameters, Request

LOCK_FLAGS = 0x2DDCCBC058A50C18
"""The magic flags value that Consul clients use to identify a lock key."""
TTL_SECONDS_MIN = 10
TTL_SECONDS_MAX = 86_400
DELAY_SECONDS_MAX = 60


def now() -> float:
    """Return the monotonic time in seconds. On Linux, this includes time spent suspended."""
    if hasattr(time, "CLOCK_BOOTTIME"):
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()


class LockOptions(NamedTuple):
    """The parameters of a lock, such as its key and TTL; see :meth:`kvorum.Client.lock`."""

    key: str
    name: str
    ttl: float
    lock_delay: float

    def check(self) -> None:
        """Raise a ValueError if the lock's key, TTL or lock delay is invalid."""
        if not self.key or key_path(self.key) is None:
            raise ValueError(f"a lock key must be valid in a URL path, got {self.key!r}")
        if not TTL_SECONDS_MIN <= self.ttl <= TTL_SECONDS_MAX:
            raise ValueError(
                f"ttl is {self.ttl}; allowed: {TTL_SECONDS_MIN} to {TTL_SECONDS_MAX} seconds"
            )
        if not 0 <= self.lock_delay <= DELAY_SECONDS_MAX:
            raise ValueError(
                f"lock_delay is {self.lock_delay}; allowed: 0 to {DELAY_SECONDS_MAX} seconds"
            )


class LockState(NamedTuple):
    """The observed state of a lock key. A missing key is treated as an unheld lock.

    :ivar cursor: the index to use in a blocking query for the next change.
    :ivar session: the holder's session ID, or an empty string.
    """

    cursor: int
    session: str = ""
    flags: int = LOCK_FLAGS
    create_index: int = 0
    modify_index: int = 0


class LockSession:
    """The API calls for one lock key and its session.

    Requests try each node once, with a timeout short enough to fail over before the session
    expires.

    :ivar session: the session ID, which is empty until :meth:`refresh` creates a session.
    :ivar renewed_at: when the last successful renewal was *sent*, according to :func:`now`. The
        cluster starts the TTL on receipt, so the session can't expire sooner than we expect.
    """

    def __init__(self, node: Connection, options: LockOptions) -> None:
        self.options = options
        self.session = ""
        self.renewed_at = -math.inf
        self._node = node
        self._path = key_path(options.key) or ""
        self._timeout_seconds = min(options.ttl / 4, 10)

    @property
    def age(self) -> float:
        """The seconds since the last successful request to create or renew the session was sent."""
        return now() - self.renewed_at

    def refresh(self) -> None:
        """Renew the session, or create one if there is none."""
        if self.session and self.renew():
            return
        fields = {
            "Name": self.options.name,
            "TTL": f"{self.options.ttl:.3f}s",
            "LockDelay": f"{self.options.lock_delay:.3f}s",
        }
        sent_at = now()
        response = self._write("/v1/session/create", body=json.dumps(fields).encode())
        self.session = str(self._node.write_json(response, dict).get("ID"))
        self.renewed_at = sent_at

    def renew(self) -> bool:
        """Renew the session, or return False if it no longer exists.

        :raises ClientError: if no node confirms the renewal.
        """
        sent_at = now()
        path = f"/v1/session/renew/{self.session}"
        # Renewals are idempotent, so they can be retried like reads.
        request = Request("PUT", path, reads=True, timeout_seconds=self._timeout_seconds)
        response = self._send(request)
        if response.status_code == 404:
            return False
        if _session_id(response) != self.session:
            # This may be a proxy's maintenance page, so callers should retry at the next address.
            # The error omits the status because one with status 200 wouldn't be retryable.
            self._node.avoid(self._node.url)
            raise ClientError(f"{self._node.url} did not confirm the renewal")
        self.renewed_at = sent_at
        return True

    def read_state(self, index: int = 0, seconds: float = 0) -> LockState:
        """Read the lock key, blocking for up to ``seconds`` for a change if ``index`` is set."""
        blocking = {"index": str(index), "wait": f"{max(seconds, 0.001):.3f}s"} if index else {}
        # Nodes add up to 1/16 of the wait time as jitter.
        read_timeout = self._timeout_seconds + (seconds * 17 / 16 if index else 0)
        query = {"consistent": "", **blocking}
        response = self._send(Request("GET", self._path, query, timeout_seconds=read_timeout))
        try:
            index = max(1, int(response.headers[responses.READ_INDEX_HEADER]))
            if response.status_code == 404:
                return LockState(index)
            (row,) = self._node.json(response, list)
            holder = row.get("Session") or ""
            return LockState(index, holder, row["Flags"], row["CreateIndex"], row["ModifyIndex"])
        except (KeyError, ValueError, AttributeError) as error:
            raise ClientError(f"{self._node.url} sent a malformed key entry") from error

    def acquire(self) -> bool:
        """Try to lock the key. Return False if it's held or a lock delay is in effect."""
        query: Parameters = {"acquire": self.session, "flags": LOCK_FLAGS}
        return self._node.write_result(self._write(self._path, query))

    def unlock(self, *, retry: bool) -> bool:
        """Unlock the key, without a lock delay. Return False if the session did not hold it."""
        query: Parameters = {"release": self.session, "flags": LOCK_FLAGS}
        return self._node.write_result(self._write(self._path, query, retry=retry))

    def destroy(self) -> None:
        """Destroy the session, which also causes any in-flight acquire request to fail."""
        self._node.write_result(self._write(f"/v1/session/destroy/{self.session}"))

    def _write(
        self, path: str, query: Parameters = NOTHING, body: bytes = b"", *, retry: bool = False
    ) -> requests.Response:
        headers = self._node.write_headers(None, "", "")
        request = Request("PUT", path, query, body, headers, timeout_seconds=self._timeout_seconds)
        return self._node.require_endpoint(self._send(request, retry=retry))

    def _send(self, request: Request, *, retry: bool = False) -> requests.Response:
        response = self._node.send(request, retry=retry)
        if response.status_code not in {200, 404}:
            raise self._node.response_error(request, response)
        return response


def _session_id(response: requests.Response) -> str | None:
    """Return the session ID in a renewal's response, or None if the body is something else."""
    try:
        return str(response.json()[0]["ID"])
    except (ValueError, LookupError, TypeError):
        return None
