"""Cached reads of real nodes beside a real Redis that is frozen, killed and brought back with
an older dump, all under load.
"""

import shutil
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Self

import pytest
import requests

from tests.support.cluster import Cluster, Node, wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(400)]

QUIET = [f"quiet/{number}" for number in range(20)]


@contextmanager
def running(directory: Path, redis_url: str, count: int) -> Iterator[Cluster]:
    """Nodes with a cache. No entry expires during a test, so only an update can replace it."""
    settings = {"KVORUM_REDIS_URL": redis_url, "KVORUM_CACHE_TTL_SECONDS": "3600"}
    made = Cluster(directory, count, settings)
    try:
        made.start_all()
        yield made
    finally:
        made.kill_all()


def read(node: Node, key: str) -> tuple[str | None, int, bytes]:
    """A cached read: whence, status, and what."""
    answer = node.get(key, "cached&raw", 60)
    return answer.headers.get("X-Cache"), answer.status_code, answer.content


class Load:
    """A writer that counts up keys, and a reader of cached values, until told to stop.

    :ivar written: the last value of each key.
    """

    def __init__(self, node: Node) -> None:
        self.served: Counter[str | None] = Counter()
        self.written = {f"busy/{number}": 0 for number in range(8)}
        self._node = node
        self._stopping = threading.Event()
        self._pool = ThreadPoolExecutor(2)

    def __enter__(self) -> Self:
        for key in self.written:
            self._write(key)
        self._futures = [self._pool.submit(self._repeat, one) for one in (self._write, self._read)]
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._pool.shutdown()
        for future in self._futures:
            future.result()

    def _repeat(self, request: Callable[[str], None]) -> None:
        while not self._stopping.is_set():
            for key in self.written:
                request(key)

    def _write(self, key: str) -> None:
        self.written[key] += 1
        assert self._node.put(key, b"%d" % self.written[key], seconds=60).text == "true"

    def _read(self, key: str) -> None:
        whence, status, body = read(self._node, key)
        assert status == 200, body
        self.served[whence] += 1


def put_all(node: Node, value: bytes) -> None:
    """Write the quiet keys."""
    for key in QUIET:
        assert node.put(key, value, seconds=60).text == "true"


def await_hit(node: Node, key: str, value: bytes, status: int = 200) -> None:
    """Wait until Redis serves a value. On a busy machine, any single read may bypass Redis."""
    wait_until(
        lambda: read(node, key) == ("HIT", status, value),
        f"{value!r} is a hit for {key} at {node.name}",
    )


def test_commits_are_served_at_every_node(tmp_path: Path, redis_server: Any) -> None:
    """What is put at one node becomes a hit at all others, and so do its successor, its deletion,
    and what is put after the leader was killed.
    """

    def put(nodes: list[Node], value: bytes) -> None:
        wait_until(lambda: nodes[0].put("a", value).ok, "a leader takes the write")
        for node in nodes:
            await_hit(node, "a", value)

    with running(tmp_path, redis_server.url, 3) as cluster:
        put(cluster.nodes, b"first")
        put(cluster.nodes, b"second")
        url = f"{cluster.nodes[1].url}/v1/kv/a"
        wait_until(lambda: requests.delete(url, timeout=15).ok, "a leader takes the deletion")
        for node in cluster.nodes:
            await_hit(node, "a", b"", 404)
        leader = cluster.leader()
        leader.kill()
        put([node for node in cluster.nodes if node is not leader], b"third")


def test_redis_under_load(tmp_path: Path, redis_server: Any) -> None:
    """Frozen, killed, restored from an older dump: no request fails, and the cache gets every new
    value, long as the time to live is.
    """
    with running(tmp_path, redis_server.url, 1) as cluster:
        [node] = cluster.nodes

        def is_failing() -> bool:
            log = node.log()
            failures = log.count("cache gets no updates") - log.count("cache works again")
            assert failures <= 1, "one line when Redis fails, however many changes it misses"
            return failures == 1

        with Load(node) as load:
            put_all(node, b"before")
            for key in QUIET:
                await_hit(node, key, b"before")
            wait_until(lambda: load.served["HIT"] > 20, "the load is served by Redis")
            wait_until(lambda: not is_failing(), "the node updates the cache")
            redis_server.client.save()
            shutil.copy(redis_server.directory / "dump.rdb", redis_server.directory / "aside.rdb")

            redis_server.freeze()
            bypassed = load.served["BYPASS"]
            put_all(node, b"frozen")
            wait_until(lambda: load.served["BYPASS"] > bypassed + 10, "the load bypasses Redis")
            wait_until(is_failing, "the node drops changes")
            redis_server.thaw()
            wait_until(lambda: not is_failing(), "the node updates the cache again")
            for key in QUIET:
                await_hit(node, key, b"frozen")

            redis_server.kill()
            put_all(node, b"killed")
            assert {read(node, key)[1:] for key in QUIET} == {(200, b"killed")}
            shutil.copy(redis_server.directory / "aside.rdb", redis_server.directory / "dump.rdb")
            redis_server.start()
            assert {read(node, key)[1:] for key in QUIET} == {(200, b"killed")}
        for key in QUIET:
            await_hit(node, key, b"killed")
        for key, count in load.written.items():
            await_hit(node, key, b"%d" % count)
        wait_until(lambda: not is_failing(), "the node updates the cache once more")
        assert "Traceback" not in node.log()
