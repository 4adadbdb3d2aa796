"""The client accepts the responses with which real servers confirm writes and renewals."""

import io
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests

from kvorum import Client, IdempotencyKey
from kvorum.locks.session import LockOptions, LockSession
from tests.support.balancer import HAPROXY, haproxy
from tests.support.cluster import Node, free_ports, running
from tests.support.consul_server import ConsulServer, find_consul
from tests.support.polling import wait_until
from tests.support.programs import started

pytestmark = pytest.mark.processes
COMPRESSING_PROXY = """
listen kvorum
    mode http
    bind {address}
    compression algo gzip
    server node {node}
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """One node for all tests."""
    with running(tmp_path_factory.mktemp("confirmed"), 1) as cluster:
        yield cluster.nodes[0]


def check_writes(address: str, token: str | None = None) -> None:
    """Send transactions, session requests, a reload, and a restore, which must all succeed."""
    with Client(address, token) as client:
        key = IdempotencyKey.new()
        client.put_all({"t/a": "1", "t//b": "2"}, idempotency_key=key)
        client.put_all({"t/a": "1", "t//b": "2"}, idempotency_key=key)  # kvorum replays the result
        client.put_all({})
        assert not client.put("t//b", "3", cas=1)
        assert client.delete("t//b")  # a transaction that only deletes has no results
        assert client.delete_tree("t//")

        session = LockSession(client._node, LockOptions("job", "", ttl=3600, lock_delay=0))
        session.refresh()
        assert session.renew()
        session.destroy()
        assert not session.renew()

        client.reload()
        snapshot = io.BytesIO(b"".join(client.save_snapshot()))
        client.delete("t/a")
        client.restore_snapshot(snapshot)
        assert client.keys("t/") == ["t/a"]


@pytest.mark.gate
def test_a_node_confirms_writes(node: Node) -> None:
    check_writes(node.url)


@pytest.mark.skipif(not HAPROXY, reason="needs HAProxy")
def test_writes_are_confirmed_through_a_compressing_proxy(node: Node, tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    config = COMPRESSING_PROXY.format(address=address, node=node.url.removeprefix("http://"))
    with haproxy(tmp_path, config):
        response = wait_until(
            lambda: requests.put(f"http://{address}/v1/txn", json=[], timeout=60), "HAProxy runs"
        )
        assert response.headers["Content-Encoding"] == "gzip"
        check_writes(address)


def test_writes_are_confirmed_through_the_sidecar(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVORUM_COPY_DIR", str(tmp_path))
    node.store("app/color", b"red")
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with started(node.url, "sidecar", "--prefix", "app/", "--listen", address) as sidecar:
        sidecar.wait_for_error("serving revision")
        check_writes(address)


@pytest.mark.skipif(not find_consul(), reason="needs Consul")
def test_consul_confirms_writes(tmp_path: Path) -> None:
    consul = ConsulServer(find_consul(), tmp_path)
    try:
        consul.start()
        check_writes(consul.url, consul.token)
    finally:
        consul.stop()
