"""The clients that judge an upgrade see a request that fails twice, and a write that is lost."""

import base64
import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from tests.support.cluster import free_ports, wait_until
from tests.tools.processes.patient_clients import Client

pytestmark = pytest.mark.slow

SESSION = "session-1"


class Store(ThreadingHTTPServer):
    """As much of a node as these clients use.

    :ivar lost: parts of the keys whose writes it acknowledges and forgets.
    """

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.rows: dict[str, bytes] = {}
        self.lost = ""


class Handler(BaseHTTPRequestHandler):
    """Answers one connection."""

    protocol_version = "HTTP/1.1"
    server: Store

    def log_message(self, *_: Any) -> None:
        """Say nothing."""

    def do_PUT(self) -> None:
        """Take a write, or begin a session."""
        body = self.rfile.read(int(self.headers.get("Content-Length", "0")))
        key = urlsplit(self.path).path.removeprefix("/v1/kv/")
        if not self.server.lost or self.server.lost not in key:
            self.server.rows[key] = body
        self._answer({"ID": SESSION})

    def do_GET(self) -> None:
        """Show a value, a lock or all keys."""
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
    """One that listens."""
    with Store() as made:
        thread = threading.Thread(target=made.serve_forever, args=(0.01,))
        thread.start()
        yield made
        made.shutdown()
        thread.join()


def run(ports: list[int]) -> Client:
    """Let a client work for a moment."""
    client = Client(0, ports)
    client.start()
    wait_until(lambda: client.requests > 50 or not client.is_alive(), "it works")
    client.stopping.set()
    client.join()
    return client


def test_request_retried_at_another_node_is_no_violation(store: Store) -> None:
    """Requests that fail at one node and are answered by the next are counted, and no violation."""
    client = run([store.server_port, *free_ports(1)])
    assert client.violations == []
    assert client.repeated > 0


def test_the_checker_reports_a_request_that_fails_at_two_nodes_in_a_row(store: Store) -> None:
    """A request that fails at two nodes in a row is a violation."""
    client = run([store.server_port, *free_ports(2)])
    assert any("failed each time" in line for line in client.violations)


def test_lost_acknowledged_write_is_a_violation(store: Store) -> None:
    """A value that is not there any more is a violation, when it is read back and at the end."""
    store.lost = "latest"
    client = run([store.server_port] * 3)
    lines = {line for line in client.violations if line.endswith("not what was acknowledged")}
    assert lines == {"patient client 0: own/0/latest is not what was acknowledged"}
