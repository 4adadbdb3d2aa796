"""Tests that the upgrade test's clients detect repeated request failures and lost writes."""

import base64
import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from tests.support.cluster import free_ports
from tests.support.polling import wait_until
from tests.tools.processes.patient_clients import Client

pytestmark = pytest.mark.slow

SESSION = "session-1"


class Store(ThreadingHTTPServer):
    """A minimal fake node.

    :ivar lost: writes to keys containing these substrings are acknowledged but dropped.
    """

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.rows: dict[str, bytes] = {}
        self.lost = ""


class Handler(BaseHTTPRequestHandler):
    """Request handler for :class:`Store`."""

    protocol_version = "HTTP/1.1"
    server: Store

    def log_message(self, *_: Any) -> None:
        """Suppress request logging."""

    def do_PUT(self) -> None:
        """Store a value or create a session."""
        body = self.rfile.read(int(self.headers.get("Content-Length", "0")))
        key = urlsplit(self.path).path.removeprefix("/v1/kv/")
        if not self.server.lost or self.server.lost not in key:
            self.server.rows[key] = body
        self._answer({"ID": SESSION})

    def do_GET(self) -> None:
        """Return a value, a lock, or all keys."""
        target = urlsplit(self.path)
        key = target.path.removeprefix("/v1/kv/")
        rows = self.server.rows
        if "raw" in parse_qs(target.query, keep_blank_values=True):
            self._send(rows.get(key, b""))
            return
        listed = [_row(name, value) for name, value in rows.items() if name.startswith(key)]
        self._answer(listed if key.endswith("/") else [{"Session": SESSION}])

    def _answer(self, found: Any) -> None:
        self._send(json.dumps(found).encode())

    def _send(self, body: bytes) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def _row(key: str, value: bytes) -> dict[str, Any]:
    return {"Key": key, "Value": base64.b64encode(value).decode(), "ModifyIndex": 1}


@pytest.fixture
def store() -> Iterator[Store]:
    """Run a fake node."""
    with Store() as made:
        thread = threading.Thread(target=made.serve_forever, args=(0.01,))
        thread.start()
        yield made
        made.shutdown()
        thread.join()


def run(ports: list[int]) -> Client:
    """Run a client briefly."""
    client = Client(0, ports)
    client.start()
    wait_until(lambda: client.requests > 50 or not client.is_alive(), "it works")
    client.stopping.set()
    client.join()
    return client


def test_request_retried_at_another_node_is_no_violation(store: Store) -> None:
    client = run([store.server_port, *free_ports(1)])
    assert client.violations == []
    assert client.repeated > 0


def test_the_checker_reports_a_request_that_fails_at_two_nodes_in_a_row(store: Store) -> None:
    client = run([store.server_port, *free_ports(2)])
    assert any("failed each time" in line for line in client.violations)


def test_lost_acknowledged_write_is_a_violation(store: Store) -> None:
    """The loss is detected both on read-back and in the final check."""
    store.lost = "latest"
    client = run([store.server_port] * 3)
    lines = {line for line in client.violations if line.endswith("not what was acknowledged")}
    assert lines == {"patient client 0: own/0/latest is not what was acknowledged"}
