"""End-to-end tests against Gunicorn with the production configuration."""

import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import gevent
import gevent.hub
import pytest

from tests.support.cluster import free_ports
from tests.support.polling import WAIT_TIMEOUT_SECONDS

pytestmark = pytest.mark.processes


class Node:
    """A web server process whose agent runs in a background thread.

    :ivar first: The first response that indicated readiness.
    """

    asked = b"/readyz"
    ready = b" 200 OK"
    first = b""

    def __init__(self, directory: Path, agent: Any, **settings: str) -> None:
        self.agent = agent
        self._quit = threading.Event()
        self._ready = threading.Event()
        self._thread = threading.Thread(target=self._run_agent)
        self._thread.start()
        assert self._ready.wait(WAIT_TIMEOUT_SECONDS)
        [self.port] = free_ports(1)
        environment = os.environ | {
            "KVORUM_NAME": "n1",
            "KVORUM_DATA_DIR": str(directory),
            "KVORUM_SOCKET_PATH": str(agent.path),
            "KVORUM_API_BIND": f"127.0.0.1:{self.port}",
            **settings,
        }
        command = [
            sys.executable,
            "-m",
            "gunicorn",
            "--config",
            "python:service.supervisor.gunicorn_conf",
            "service.wsgi:application",
        ]
        self.log = directory / "web.log"
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(command, env=environment, stdout=log, stderr=log)
        self._await_readiness()

    def _run_agent(self) -> None:
        self.agent.start()
        self._ready.set()
        while not self._quit.is_set():
            gevent.sleep(0.005)
        self.agent.stop()
        gevent.get_hub().destroy()

    def _await_readiness(self) -> None:
        deadline = time.monotonic() + WAIT_TIMEOUT_SECONDS
        while True:
            try:
                self.first = self.send(request("GET", self.asked))
                if self.ready in self.first:
                    return
            except OSError:
                pass
            assert self.process.poll() is None, self.log.read_text()
            assert time.monotonic() < deadline, self.log.read_text()
            time.sleep(0.02)

    def open(self) -> socket.socket:
        """Open a connection."""
        return socket.create_connection(("127.0.0.1", self.port), timeout=WAIT_TIMEOUT_SECONDS)

    def send(self, data: bytes) -> bytes:
        """Send bytes, and receive until the server closes."""
        with self.open() as sock:
            sock.sendall(data)
            return receive_all(sock)

    def await_blocking_queries(self, count: int) -> None:
        """Wait until the given number of blocking queries are waiting."""
        deadline = time.monotonic() + WAIT_TIMEOUT_SECONDS
        while not re.search(
            rb'kvorum_blocking_queries\{worker="\d+"\} %d\.0\n' % count,
            self.send(request("GET", b"/metrics")),
        ):
            assert time.monotonic() < deadline
            time.sleep(0.01)

    def stop(self) -> None:
        """Stop the web server and the agent."""
        if self.process.poll() is None:
            self.process.terminate()
            self.process.wait(WAIT_TIMEOUT_SECONDS)
        self._quit.set()
        self._thread.join(WAIT_TIMEOUT_SECONDS)


def receive_all(sock: socket.socket) -> bytes:
    """Read until the peer closes the connection."""
    received = b""
    while data := sock.recv(65536):
        received += data
    return received


@pytest.fixture
def node(tmp_path: Path, make_agent: Any) -> Iterator[Node]:
    made = Node(tmp_path, make_agent(tmp_path))
    yield made
    made.stop()


def request(method: str, target: bytes, body: bytes = b"", *, close: bool = True) -> bytes:
    """Encode an HTTP request."""
    head = b"%s %s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n" % (
        method.encode(),
        target,
        len(body),
    )
    return head + (b"Connection: close\r\n" if close else b"") + b"\r\n" + body


class EarlyRequestNode(Node):
    """A node whose settings are requested as soon as it accepts connections."""

    ready = b'"Settings"'
    asked = b"/v1/agent/self"


def test_a_worker_serves_nobody_before_it_knows_the_settings_in_force(
    tmp_path: Path, make_agent: Any
) -> None:
    """Even with a slow agent, the first response uses the agent's settings, not the environment."""
    agent = make_agent(tmp_path)
    agent.settings = {"kv_value_bytes_max": 4}
    agent.settings_delay_seconds = 0.5
    node = EarlyRequestNode(tmp_path, agent)
    try:
        assert b'"kv_value_bytes_max":4,' in node.first
    finally:
        node.stop()


def test_real_server_handles_unusual_requests(node: Node) -> None:
    key = "ü/ключ".encode()
    assert node.send(request("PUT", b"/v1/kv/" + key, b"v")).endswith(b"\r\n\r\ntrue")
    assert node.send(request("GET", b"/v1/kv/" + key + b"?raw")).endswith(b"\r\n\r\nv")
    assert b"method get not allowed" in node.send(request("get", b"/v1/kv/a"))
    assert b"Allow: OPTIONS,GET,PUT,DELETE" in node.send(request("FOO", b"/v1/kv/a"))
    assert node.send(request("PUT", b"/v1/kv/" + b"%41" * 8000, b"v")).endswith(b"true")
    assert b" 414 " in node.send(b"GET /v1/kv/" + b"a" * 70_000 + b" HTTP/1.1\r\n\r\n")
    chunked = (
        b"PUT /v1/kv/c HTTP/1.1\r\nHost: x\r\nConnection: close\r\nTransfer-Encoding:"
        b" chunked\r\n\r\n3\r\nabc\r\n1\r\nd\r\n0\r\n\r\n"
    )
    assert node.send(chunked).endswith(b"true")
    kept = (
        request("GET", b"/v1/kv/c?raw", close=False)
        + request("PUT", b"/v1/kv/c", b"x" * 600_000, close=False)
        + request("GET", b"/v1/kv/c?raw")
    )
    answers = node.send(kept)
    assert answers.count(b"HTTP/1.1 200 OK") == 2
    assert answers.count(b"HTTP/1.1 413 ") == 1
    assert answers.endswith(b"abcd")


def test_sigterm_answers_blocking_queries(node: Node) -> None:
    assert node.send(request("PUT", b"/v1/kv/a", b"1")).endswith(b"true")
    with node.open() as waiting:
        waiting.sendall(request("GET", b"/v1/kv/a?raw&wait=600s&index=99"))
        node.await_blocking_queries(1)
        node.process.send_signal(signal.SIGTERM)
        assert receive_all(waiting).endswith(b"\r\n\r\n1")
    assert node.process.wait(WAIT_TIMEOUT_SECONDS) == 0


def test_blocking_query_ends_when_its_client_disconnects(node: Node) -> None:
    assert node.send(request("PUT", b"/v1/kv/a", b"1")).endswith(b"true")
    with node.open() as waiting:
        waiting.sendall(request("GET", b"/v1/kv/a?raw&wait=600s&index=99"))
        node.await_blocking_queries(1)
    node.await_blocking_queries(0)
