"""Clients that retry failed requests on another node and count the retries.

Each client has its own keys, so it knows the correct response to every request.
"""

import json
import threading
import time
from base64 import b64decode
from collections.abc import Sequence
from http import HTTPStatus
from itertools import count

from tests.support.http_client import Connection, Reply

PREFIX = "own/"
FAILURE = 500
"""The lowest HTTP status that counts as a failure."""
PAUSE_SECONDS = 0.02
RENEW_SECONDS = 1.0
SESSION = json.dumps({"TTL": "30s", "LockDelay": "0s"}).encode()


BACKOFF_SECONDS = 0.05
"""The linear backoff increment, starting with the third attempt."""


class Client(threading.Thread):
    """A client that writes values and reads them back from another node while holding a lock.

    :param ports: the nodes' local HTTP ports.
    :param attempts: the maximum attempts per request.
    :param pause_seconds: the delay after each write and read.
    :ivar requests: the number of requests sent, of which ``repeated`` needed a retry.
    :ivar violations: requests that ran out of retries, and inconsistent responses.
    """

    def __init__(
        self,
        number: int,
        ports: Sequence[int],
        attempts: int = 2,
        pause_seconds: float = PAUSE_SECONDS,
    ) -> None:
        super().__init__(daemon=True, name=f"patient client {number}")
        self.requests = self.repeated = 0
        self.violations: list[str] = []
        self.stopping = threading.Event()
        self._prefix = f"{PREFIX}{number}/"
        self._links = [Connection([port], 0) for port in ports]
        self._turn = number
        self._attempts = attempts
        self._pause_seconds = pause_seconds
        self._written: dict[str, bytes] = {}
        self._unknown: set[str] = set()  # keys of writes that may or may not have been carried out

    def run(self) -> None:
        """Run until stopped, and then verify all writes on every node."""
        created = self._ask("PUT", "/v1/session/create", SESSION)
        session = json.loads(created.body)["ID"] if created.status == HTTPStatus.OK else ""
        lock = f"{self._prefix}lock"
        self._ask("PUT", f"/v1/kv/{lock}?acquire={session}", lock.encode())
        self._written[lock] = lock.encode()
        renew_at = time.monotonic()
        for number in count():
            self._write(f"{self._prefix}{number if number % 2 else 'latest'}", b"%d" % number)
            if time.monotonic() >= renew_at:
                renew_at = time.monotonic() + RENEW_SECONDS
                self._ask("PUT", f"/v1/session/renew/{session}")
                self._expect(session in self._ask("GET", f"/v1/kv/{lock}").body.decode(), lock)
            if self.stopping.wait(self._pause_seconds):
                break
        for _ in self._links:
            listing = self._ask("GET", f"/v1/kv/{self._prefix}?recurse")
            rows = json.loads(listing.body) if listing.status == HTTPStatus.OK else []
            found = {row["Key"]: b64decode(row["Value"] or "") for row in rows}
            for key in (self._written.keys() | found.keys()) - self._unknown:
                self._expect(self._written.get(key) == found.get(key), key)
        for link in self._links:
            link.close()

    def _write(self, key: str, value: bytes) -> None:
        """Write a value, and read it back."""
        if self._ask("PUT", f"/v1/kv/{key}", value).status != HTTPStatus.OK:
            self._unknown.add(key)
            return
        self._written[key] = value
        self._unknown.discard(key)
        self._expect(self._ask("GET", f"/v1/kv/{key}?raw").body == value, key)

    def _expect(self, holds: bool, key: str) -> None:
        if not holds:
            self.violations.append(f"{self.name}: {key} is not what was acknowledged")

    def _ask(self, method: str, path: str, body: bytes = b"") -> Reply:
        """Send a request, moving to the next node for each attempt."""
        self.requests += 1
        replies = []
        for attempt in range(self._attempts):
            if attempt > 1:
                time.sleep(attempt * BACKOFF_SECONDS)
            self._turn += 1
            replies.append(self._links[self._turn % len(self._links)].ask(method, path, body))
            if 0 < replies[-1].status < FAILURE:
                break
        else:
            self.violations.append(f"{self.name}: {method} {path} failed each time: {replies}")
        self.repeated += len(replies) > 1
        return replies[-1]


class Watcher(Client):
    """A client that uses blocking queries to watch the writer with the same number."""

    def run(self) -> None:
        """Run until stopped, checking that the index and value never go backward."""
        key = f"{self._prefix}latest"
        index = 0
        value = 0
        while not self.stopping.is_set():
            reply = self._ask("GET", f"/v1/kv/{key}?raw&index={index}&wait=5s")
            if reply.status == HTTPStatus.OK:
                self._expect(reply.index >= index and int(reply.body) >= value, key)
                index = reply.index
                value = int(reply.body)
        for link in self._links:
            link.close()
