"""The fast paths, response cache, and page cache never change what a client sees.

Two workers get the same random requests. One runs them through the real server with every shortcut,
and the other through plain Flask, reading each listing from scratch.
"""

import json
import logging
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from random import Random
from typing import Any
from urllib.parse import quote
from uuid import UUID

import pytest

from service.api.reads import listings
from service.api.services import services
from service.domain import codec
from service.domain.commands import Command, ExpireKeys, SessionCreate, SessionDestroy
from service.domain.entries import Session
from service.domain.results import is_acl_check_stale
from service.ipc import protocol
from service.ipc.shared_memory import SharedMemoryWriter
from service.store import page_cache
from service.store.rows import scans
from tests.support.acl_admin import ACL_ENABLED
from tests.support.api_worker import Reply, Worker

STEPS = 450
FOLDERS = ["a/", "a/x:y/", "b/", "b c/", "ü/"]
KEYS = [f"{folder}{number}" for folder in FOLDERS for number in range(8)]
ODD_PATHS = ["a%2F%2F1", "a/%2e%2e/b/1", "a/%0a", "a/%zz", "a/%ff", ".a", "a/%2e1", "a%2F1", "a/%"]
READS = ["", "", "", "?raw", "?raw", "?raw=0", "?stale", "?pretty", "?index=1&wait=1ms"]
LISTINGS = ["?recurse"] * 5 + ["?recurse&pretty", "?recurse&exact-keys", "?keys&separator=/"]
ADMIN, SESSION, *TOKENS = (str(UUID(int=number, version=4)) for number in range(1, 6))


class Clock:
    """A wall clock that only moves when the test says so."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.seconds = int(time.time())
        monkeypatch.setattr(time, "time", lambda: float(self.seconds))
        monkeypatch.setattr(time, "time_ns", lambda: self.seconds * 10**9)


class Twins:
    """The two workers, and the random operations that they both get."""

    def __init__(self, fast: Worker, flask: Worker, clock: Clock, dice: Random) -> None:
        self.fast, self.flask, self.clock, self.dice = fast, flask, clock, dice
        self.statuses: Counter[tuple[str, int]] = Counter()
        self.recent_reads: list[tuple[str, str]] = []
        self.snapshots: list[bytes] = []

    def send(self, method: str, uri: str, body: bytes | None, token: str) -> tuple[Reply, Reply]:
        actual = self.fast.call(method, uri, body, X_Consul_Token=token)
        if "?recurse" in uri:
            self.flask.reader.close()  # this discards its cached pages
        return actual, self.flask.call(method, uri, body, app=self.flask.app, X_Consul_Token=token)

    def keep_indexes_in_step(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Mirror the log entries that the fast worker wastes on writes with outdated permissions.

        The other worker never caches permissions for writes, so it doesn't waste any.
        """
        apply = self.fast.agent.apply

        def mirror(entry: bytes | None) -> bytes:
            if is_acl_check_stale(result := apply(entry)):
                self.flask.agent.apply(None)
            return result

        monkeypatch.setattr(self.fast.agent, "apply", mirror)
        monkeypatch.setattr(services(self.flask.app).access.resolver, "get_cached", lambda _: None)

    def compare(self, method: str, uri: str, body: bytes | None = None, token: str = "") -> None:
        token = token or self.dice.choice([ADMIN, ADMIN, *TOKENS])
        actual, expected = self.send(method, uri, body, token)
        assert actual == expected, (method, uri, body, token)
        self.statuses[method, actual.status] += 1

    def administer(self, method: str, uri: str, body: Any = None) -> None:
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        actual, expected = self.send(method, uri, data, ADMIN)
        assert actual.status == expected.status, (uri, actual, expected)
        self.statuses[uri.split("/")[2], actual.status] += 1

    def apply(self, command: Command) -> None:
        for worker in (self.fast, self.flask):
            worker.agent.apply(codec.stamp(codec.encode(command), self.clock.seconds * 1000))

    def path(self, names: list[str]) -> str:
        if self.dice.random() < 0.05:
            return "/v1/kv/" + self.dice.choice(ODD_PATHS)
        return "/v1/kv/" + quote(self.dice.choice(names), safe=self.dice.choice(["/", "/:"]))

    def read(self) -> None:
        """Read something new, and repeat the recent reads, which are likely to be cached."""
        uri = self.dice.choice(
            [
                self.path(KEYS) + self.dice.choice(READS),
                self.path([*FOLDERS, "", "a", "b"]) + self.dice.choice(LISTINGS),
            ]
        )
        self.recent_reads = [*self.recent_reads[-5:], (uri, self.dice.choice([ADMIN, *TOKENS]))]
        self.reread()

    def reread(self) -> None:
        for uri, token in self.recent_reads:
            self.compare("GET", uri, token=token)

    def put(self) -> None:
        key = self.dice.choice(KEYS)
        index = self.flask.reader.get(key.encode()).index
        options = ["", "", "?cas=0", f"?cas={index}", f"?flags={2**63}&cas={index}", "?flags=1"]
        options += [f"?flags={2**64}", "?ttl=5s", f"?acquire={SESSION}", f"?release={SESSION}"]
        value = b"%d" % self.dice.randrange(3)
        self.compare("PUT", self.path([key]) + self.dice.choice(options), value)

    def delete(self) -> None:
        key = self.dice.choice(KEYS)
        index = self.flask.reader.get(key.encode()).index
        options = ["", "", "", f"?cas={index}", "?cas=1", "?flags=1", "?index=1", "?recurse=no"]
        body = self.dice.choice([None, None, None, b"", b"{}", b"cas=1"])
        self.compare("DELETE", self.path([key]) + self.dice.choice(options), body)

    def delete_folder(self) -> None:
        self.compare("DELETE", self.path(FOLDERS) + "?recurse")

    def transact(self) -> None:
        """Set and delete neighboring keys, which can leave a page with as many keys as before."""
        start = self.dice.randrange(len(KEYS))
        operations = [
            {"KV": {"Verb": self.dice.choice(["set", "set", "delete"]), "Key": key}}
            for key in KEYS[start : start + self.dice.choice([2, 12])]
        ]
        self.compare("PUT", "/v1/txn", json.dumps(operations).encode(), ADMIN)

    def change_permissions(self, token: str = "") -> None:
        """Give a token new rules. If it has expired or was deleted, create it again."""
        token = token or self.dice.choice(TOKENS)
        name = f"p{self.flask.agent.machine.applied_index}"
        rules = {
            kind: {
                key: {"policy": self.dice.choice(["read", "write", "write", "deny"])}
                for key in self.dice.sample(names, 3)
            }
            for kind, names in (("key_prefix", [*FOLDERS, ""]), ("key", KEYS))
        }
        self.administer("PUT", "/v1/acl/policy", {"Name": name, "Rules": json.dumps(rules)})
        fields = {"AccessorID": accessor(token), "SecretID": token, "Policies": [{"Name": name}]}
        self.administer("PUT", f"/v1/acl/token/{accessor(token)}", fields)
        self.administer("PUT", "/v1/acl/token", fields | {"ExpirationTTL": "2m"})

    def revoke(self) -> None:
        self.administer("DELETE", f"/v1/acl/token/{accessor(self.dice.choice(TOKENS))}")

    def let_time_pass(self) -> None:
        """Let tokens expire, which takes no log entry, and then keys."""
        self.recent_reads = [("/v1/kv/b?keys", token) for token in TOKENS]
        for seconds in (0, 0, self.dice.choice([3, 10, 130])):  # the first reads fill the cache
            self.clock.seconds += seconds
            self.reread()
        self.apply(ExpireKeys(self.clock.seconds * 1000))

    def replace_session(self) -> None:
        behavior = self.dice.choice(["release", "delete"])
        self.apply(SessionDestroy(SESSION))
        self.apply(SessionCreate(Session(SESSION, "", "n1", 0, behavior, "", 0, [], None, 0, 0)))

    def save(self) -> None:
        self.snapshots.append(self.flask.call("GET", "/v1/snapshot", X_Consul_Token=ADMIN).body)

    def restore(self) -> None:
        self.administer("PUT", "/v1/snapshot", self.dice.choice(self.snapshots))

    def restore_sibling(self) -> None:
        """Restore other keys that have the same count and ModifyIndex as those just listed."""
        folder = self.dice.choice(FOLDERS)
        path = "/v1/kv/" + quote(folder)
        sets = [{"KV": {"Verb": "set", "Key": f"{folder}s/{number}"}} for number in range(3)]
        self.compare("PUT", "/v1/txn", json.dumps(sets).encode(), ADMIN)
        self.save()
        for deleted in range(2):
            self.compare("DELETE", f"{path}s/{deleted}", token=ADMIN)
            self.compare("GET", f"{path}s/?recurse", token=ADMIN)
            self.save()
            self.administer("PUT", "/v1/snapshot", self.snapshots[-2])
        self.compare("GET", f"{path}s/?recurse", token=ADMIN)

    def run(self) -> None:
        for token in TOKENS:
            self.change_permissions(token)
        self.replace_session()
        self.save()
        weights = {
            self.read: 10,
            self.put: 10,
            self.transact: 4,
            self.delete: 5,
            self.delete_folder: 0.5,
            self.change_permissions: 2,
            self.revoke: 0.5,
            self.let_time_pass: 1,
            self.replace_session: 0.5,
            self.save: 0.5,
            self.restore: 0.3,
            self.restore_sibling: 0.3,
        }
        for step in self.dice.choices(list(weights), list(weights.values()), k=STEPS):
            step()


def accessor(secret: str) -> str:
    return "a" + secret[1:]


@pytest.fixture
def watermarks() -> Iterator[SharedMemoryWriter]:
    with closing(SharedMemoryWriter()) as memory:
        yield memory


@pytest.mark.parametrize(
    "seed",
    [
        *(pytest.param(seed, marks=pytest.mark.gate) for seed in range(2)),
        *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 12)),
    ],
)
def test_every_response_equals_that_of_plain_flask(
    make_worker: Callable[..., Worker],
    watermarks: SharedMemoryWriter,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    seed: int,
) -> None:
    caplog.set_level(logging.INFO, "service.worker")  # debug logging disables the event loop path
    monkeypatch.setattr(scans, "CHUNK_ROWS", 4)
    monkeypatch.setattr(page_cache, "PAGE_BYTES_MIN", 100)
    if seed % 2:  # evict pages, and send listings from files, which the response cache skips
        monkeypatch.setattr(page_cache, "BYTES_MAX", 6_000)
        monkeypatch.setattr(listings, "IN_MEMORY_BYTES_MAX", 300)
    clock = Clock(monkeypatch)
    fast, flask = make_worker(**ACL_ENABLED), make_worker(**ACL_ENABLED, fast_path="false")
    fast.agent.page = watermarks
    fast.agent.send(protocol.Lease(str(watermarks.path)))
    fast.until(lambda: fast.client.lease is not None)
    for worker in (fast, flask):
        body = json.dumps({"BootstrapSecret": ADMIN}).encode()
        assert worker.call("PUT", "/v1/acl/bootstrap", body).status == 200
    twins = Twins(fast, flask, clock, Random(seed))
    twins.keep_indexes_in_step(monkeypatch)
    twins.run()
    for method in ("GET", "PUT", "DELETE"):
        assert all(twins.statuses[method, status] for status in (200, 403)), twins.statuses
    assert twins.statuses["snapshot", 200]
    assert services(fast.app).requests.cache_hits > 20
