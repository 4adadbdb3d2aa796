"""Purged values disappear from a real cluster's files, responses, and Redis cache."""

import base64
import os
import re
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import requests

from tests.service.features.redis_cache.conftest import RedisServer
from tests.support.cluster import RELAXED_TIMEOUTS, REQUEST_SECONDS, Cluster, Node
from tests.support.polling import WaitTimeout, wait_until

pytestmark = [
    pytest.mark.processes,
    pytest.mark.timeout(600),
    pytest.mark.skipif(not shutil.which("redis-server"), reason="redis-server is not installed"),
]

TOKEN = "0b0e6a52-5a9b-4f0e-9d3c-1f2e3d4c5b6a"
SIZES = {"small": 3, "page": 200, "large": 30_000}
"""How many times each value repeats its secret. A full listing is large enough to spill to disk."""


def secret_of(prefix: str) -> bytes:
    """Return a 12-byte secret that's unique to a prefix."""
    return f"<{prefix}-secret>".encode()


def has_secret(prefix: str, data: bytes) -> bool:
    """Return whether the data contains the secret, either raw or in base64 at any offset."""
    secret = secret_of(prefix)
    shifted = (base64.b64encode(secret[shift:] + secret[:shift]) for shift in range(3))
    return any(form in data for form in (secret, *shifted))


def files_with(prefix: str, node: Node) -> list[str]:
    """The files of a node that contain the secret, including deleted ones that are still open."""
    paths = [node.log_path, *node.data_dir.rglob("*")]
    for pid in node.pids():
        with suppress(OSError):
            paths += Path(f"/proc/{pid}/fd").iterdir()
    found = []
    for path in paths:
        with suppress(OSError):  # files come and go
            name = os.path.realpath(path)
            is_own = name.startswith(str(node.log_path.parent)) or name.endswith("(deleted)")
            if is_own and path.is_file() and has_secret(prefix, path.read_bytes()):
                found.append(f"{path} ({name})" if path.is_symlink() else name)
    return found


def call(node: Node, method: str, path: str, **more: Any) -> requests.Response:
    """Send a request with the management token."""
    headers = {"X-Consul-Token": TOKEN, **more.pop("headers", {})}
    url = f"{node.url}/v1/{path}"
    return requests.request(method, url, headers=headers, timeout=REQUEST_SECONDS, **more)


def transact(node: Node, prefix: str) -> requests.Response:
    """A transaction with an idempotency key that writes a secret and returns all secrets."""
    value = base64.b64encode(secret_of(prefix) * 5).decode()
    operations = [
        {"KV": {"Verb": "set", "Key": f"{prefix}/txn", "Value": value}},
        *({"KV": {"Verb": "get", "Key": f"{prefix}/{name}"}} for name in SIZES),
    ]
    return call(node, "PUT", "txn", json=operations, headers={"Idempotency-Key": prefix})


def write_and_replace(cluster: Cluster, prefix: str) -> int:
    """Spread secrets through the cluster, overwrite them, and return an index from before that."""
    node = cluster.leader()
    for name, size in SIZES.items():
        for key in (f"{prefix}/{name}", *(f"{prefix}/tree/{name}{copy}" for copy in range(3))):
            assert call(node, "PUT", f"kv/{key}", data=secret_of(prefix) * size).ok
            assert call(node, "PUT", f"kv/stays/{key}", data=key.encode() * 20).ok
    done = transact(node, prefix)
    assert has_secret(prefix, done.content)
    for member in cluster.nodes:
        assert has_secret(prefix, call(member, "GET", f"kv/{prefix}/?recurse").content)
    for key in (f"{prefix}/small", f"{prefix}/tree/small0", f"{prefix}/tree/large0"):
        wait_until(
            lambda key=key: call(node, "GET", f"kv/{key}?cached").headers["X-Cache"] == "HIT",  # type: ignore[misc]  # a default
            f"Redis has {key}",
        )
    for name in (*SIZES, "txn"):
        assert call(node, "PUT", f"kv/{prefix}/{name}", data=b"current").ok
    assert call(node, "DELETE", f"kv/{prefix}/tree/?recurse").ok
    return int(done.headers["X-Kvorum-Index"])


def responses_with(prefix: str, node: Node, index: int) -> list[str]:
    """Return the reads that expose the secret, repeating each to exercise response caching."""
    paths = [
        f"kv/{prefix}/small?at={index}",
        f"kv/{prefix}/?recurse&at={index}&stale",
        f"kv/{prefix}/tree/small0?cached",
        f"history/{prefix}/small",
        f"changes?prefix={prefix}/",
        f"diff?prefix={prefix}/&from={index}",
    ]
    return [path for path in paths * 3 if has_secret(prefix, call(node, "GET", path).content)]


def in_redis(prefix: str, redis: RedisServer) -> bool:
    """Whether any entry contains the secret, even an invalid one."""
    client: Any = redis.client
    return any(has_secret(prefix, client.get(key) or b"") for key in client.scan_iter())


def wait_until_gone(prefix: str, node: Node, purge: int) -> None:
    """Wait until the node logs the erasure and its workers have closed the old files."""
    pattern = rf"purged up to index {purge} are erased"
    with suppress(WaitTimeout):
        wait_until(lambda: re.search(pattern, node.log()) and not files_with(prefix, node), "")
    assert files_with(prefix, node) == []
    assert re.search(pattern, node.log())


@pytest.fixture
def redis(tmp_path: Path) -> Iterator[RedisServer]:
    """A running Redis."""
    server = RedisServer(tmp_path / "redis")
    server.start()
    yield server
    server.kill()


@pytest.fixture
def cluster(tmp_path: Path, redis: RedisServer) -> Iterator[Cluster]:
    """Three nodes with access control, and a cache whose entries don't expire."""
    settings = {
        "KVORUM_REDIS_URL": redis.url,
        "KVORUM_CACHE_TTL_SECONDS": "3600",
        "KVORUM_CACHE_TIMEOUT_MS": "5000",
        "KVORUM_ACL_ENABLED": "true",
        "KVORUM_ACL_INITIAL_MANAGEMENT": TOKEN,
    }
    made = Cluster(tmp_path, 3, RELAXED_TIMEOUTS | settings)
    made.token = TOKEN
    try:
        made.start_all()
        yield made
    finally:
        made.kill_all()


def test_purged_values_vanish_from_the_files_of_all_nodes(
    cluster: Cluster, redis: RedisServer
) -> None:
    """Erasure survives node failures.

    One node is down during the first purge. It then receives a Raft snapshot containing the second
    purge's secrets, which were never in the history. Another node is killed while erasing.
    """
    leader = cluster.leader()
    late, killed = cluster.followers()
    rule = {"Values": [{"Prefix": "two/", "Keep": False}]}
    wait_until(lambda: call(leader, "PUT", "retention", json=rule).ok, "the history has begun")
    moments = {prefix: write_and_replace(cluster, prefix) for prefix in ("one", "two")}
    assert all(files_with("one", node) for node in cluster.nodes)
    assert all(responses_with("one", node, moments["one"]) for node in cluster.nodes)
    assert in_redis("one", redis)
    (leader.data_dir / "damaged-20260101T000000.000000Z").mkdir()

    late.kill()
    purge = call(leader, "DELETE", "history/one/?recurse").json()
    assert purge["Count"] > 0
    for node in (leader, killed):
        wait_until_gone("one", node, purge["Index"])
    wait_until(lambda: not in_redis("one", redis), "Redis has no secret")
    cluster.start_all()
    wait_until_gone("one", late, purge["Index"])
    assert any("snapshots" in name for name in files_with("two", leader))

    write_and_replace(cluster, "two")
    before = (killed.data_dir / "CURRENT").read_text()
    purge = call(leader, "DELETE", "history/two/?recurse").json()
    assert purge["Count"] == 0
    wait_until(lambda: (killed.data_dir / "CURRENT").read_text() != before, "the rewrite")
    killed.kill()
    cluster.start_all()
    for node in cluster.nodes:
        wait_until_gone("two", node, purge["Index"])

    wait_until(lambda: not in_redis("two", redis), "Redis has no secret")
    assert "may still contain purged values" in leader.log()
    for prefix, index in moments.items():
        assert transact(leader, prefix).status_code == 410
        for node in cluster.nodes:
            assert responses_with(prefix, node, index) == []
            assert call(node, "GET", f"kv/{prefix}/txn?raw").content == b"current"
            assert len(call(node, "GET", f"kv/stays/{prefix}/?recurse").json()) == 12
    assert not any("Traceback" in node.log() for node in cluster.nodes)
