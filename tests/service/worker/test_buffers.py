"""A worker limits its buffered bytes and disconnects the client that uses the most."""

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import gevent
import gevent.event
import gevent.socket
import pytest

from service.api.access import read_body
from service.api.http.errors import ApiError
from service.api.http.responses import respond
from service.worker import buffers, spool
from service.worker.application import WorkerApplication
from service.worker.connection import Connection
from service.worker.response import EncodedResponse
from service.worker.shared import WorkerContext
from service.worker.spool import Spool
from tests.support.polling import gevent_until
from tests.support.worker.serving import ENVIRON, WAIT_TIMEOUT_SECONDS, receive_all

KIB = 1024
LIMIT = 2048 * KIB
LONG = bytes(range(256)) * 2 * KIB
PUT = b"PUT / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: %d\r\n\r\n"
GET = b"GET %b HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
COOKIE = b"GET /wait HTTP/1.1\r\nHost: x\r\nConnection: close\r\nCookie: " + b"c" * 60 * KIB


class Application(WorkerApplication):
    """Reads a body, returns a long response, or waits like a blocking query."""

    def __init__(self, directory: Path) -> None:
        super().__init__(self._serve)
        self.waiting: dict[Any, gevent.event.Event] = {}
        self.shared = Spool(directory)
        self.shared.write(LONG)

    def fast(self, _method: str, target: str, *_: Any) -> EncodedResponse | None:
        """Handle the requests that have a path."""
        if target == "/wait":
            self.waiting.setdefault(gevent.getcurrent(), gevent.event.Event()).wait()
        body = {"/long": LONG, "/shared": self.shared, "/wait": b"over"}.get(target)
        return body and EncodedResponse("200 OK", [("Content-Length", str(len(body)))], body)

    def on_disconnect(self, greenlet: Any) -> None:
        """Cancel a waiting request when its client disconnects."""
        if greenlet in self.waiting:
            self.waiting.pop(greenlet).set()

    def _serve(self, environ: dict[str, Any], start_response: Any) -> Any:
        """Return the length of the body, or a stream."""
        if environ["PATH_INFO"] == "/stream":
            start_response("200 OK", [])
            return (LONG[: 128 * KIB] for _ in range(8))
        try:
            answer = b"%d" % len(read_body(environ, len(LONG))), 200, []
        except ApiError as refused:
            answer = refused.response("PUT")
        return respond(environ, start_response, answer)


class Server:
    """A server with small limits that uses socket pairs."""

    def __init__(self, directory: Path) -> None:
        self.application = Application(directory)
        self.buffers = buffers.Buffers(directory)
        self._service = WorkerContext(
            application=self.application, environ={}, is_last=bool, buffers=self.buffers
        )
        self.clients: list[Any] = []
        self.served: list[Any] = []
        self._senders: list[Any] = []

    def send(self, address: str, data: bytes) -> Any:
        """Send as much data as the server accepts on a new connection."""
        ours, theirs = gevent.socket.socketpair()
        theirs.setsockopt(gevent.socket.SOL_SOCKET, gevent.socket.SO_SNDBUF, 16 * KIB)
        ours.settimeout(WAIT_TIMEOUT_SECONDS)
        self.clients.append(ours)
        self.served.append(gevent.spawn(lambda: Connection(self._service, theirs, ENVIRON).serve()))
        self.served[-1].client = address
        self._senders.append(gevent.spawn(_send, ours, data))
        gevent.idle()
        return ours

    def ask(self, address: str, data: bytes) -> bytes:
        """Send a request, and return the body of its successful response."""
        head, _, body = receive_all(self.send(address, data)).partition(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200 ")
        return body

    def close(self) -> None:
        gevent.killall(self._senders)
        for client in self.clients:
            client.close()
        for greenlet in list(self.application.waiting):
            self.application.on_disconnect(greenlet)
        gevent.joinall(self.served, WAIT_TIMEOUT_SECONDS, raise_error=True)


def _send(sock: Any, data: bytes) -> None:
    try:
        sock.sendall(data)
    except OSError:
        return


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    """Yield a server, and check afterward that it released all buffers."""
    monkeypatch.setattr(buffers, "MEMORY_BYTES_MAX", LIMIT)
    monkeypatch.setattr(buffers, "FILE_BYTES_MAX", 2 * LIMIT)
    monkeypatch.setattr(buffers, "WAIT_SECONDS_MAX", WAIT_TIMEOUT_SECONDS)
    monkeypatch.setattr(buffers, "UPLOAD_SECONDS", WAIT_TIMEOUT_SECONDS)
    monkeypatch.setattr(buffers, "_POLL_SECONDS", 0.01)
    made = Server(tmp_path)
    yield made
    made.close()
    assert (made.buffers.memory.total, made.buffers.disk.total) == (0, 0)


def is_refusal(response: bytes) -> bool:
    """Return whether a response is a rejection that's safe to retry."""
    lines = (b"HTTP/1.1 429 ", b"Retry-After: 1\r\n", b"Outcome: rejected", b"Connection: close")
    return all(line in response for line in lines)


def test_long_bodies_wait_for_buffer_space(server: Server) -> None:
    """Waiting bodies are read in order, and other clients aren't delayed."""
    request = PUT % (200 * KIB) + LONG[: 200 * KIB]
    hoarders = [server.send("a", request[:-1]) for _ in range(12)]
    gevent_until(lambda: len(server.buffers._waiting) == 10)
    assert server.buffers.memory.total <= LIMIT
    assert server.ask("b", request) == b"204800"

    def finish(client: Any, sender: Any) -> bytes:
        sender.join()
        client.sendall(b"x")
        return receive_all(client)

    finishing = [
        gevent.spawn(finish, *pair) for pair in zip(hoarders, server._senders, strict=False)
    ]
    assert all(greenlet.get().endswith(b"\r\n204800") for greenlet in finishing)


def test_stalled_body_does_not_block_other_requests(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Stalled bodies don't block a request from the same address, as behind a load balancer."""
    monkeypatch.setattr(buffers, "UPLOAD_SECONDS", 0.0)
    request = PUT % len(LONG) + LONG
    hoarders = [server.send("a", request[: 20 * KIB]) for _ in range(2)]
    gevent_until(lambda: len(server.buffers._uploads) == 2)
    assert server.ask("a", request) == b"524288"
    assert is_refusal(receive_all(hoarders[0]))


def test_body_that_gets_no_buffer_space_is_refused(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(buffers, "WAIT_SECONDS_MAX", 0.0)
    clients = [server.send("a", PUT % len(LONG) + b"x") for _ in range(3)]
    assert is_refusal(receive_all(clients[2]))


@pytest.mark.parametrize(
    "data",
    [COOKIE, COOKIE + b"\r\n\r\n", PUT % (60 * KIB) + LONG[: 59 * KIB], GET % b"/stream"],
    ids=["heads", "waiting requests", "short bodies", "unread streams"],
)
def test_client_with_most_buffered_bytes_loses_connections(server: Server, data: bytes) -> None:
    modest = server.send("b", COOKIE)
    for _ in range(60):
        server.send("a", data)
        assert server.buffers.memory.total <= LIMIT * 5 // 4
    gevent_until(
        lambda: server.served[1].dead or server.served[1] not in server.application.waiting
    )
    assert not receive_all(server.clients[1]).endswith(b"\r\n0\r\n\r\n")
    assert server.ask("c", PUT % (100 * KIB) + LONG[: 100 * KIB]) == b"102400"
    modest.sendall(b"\r\n\r\n")
    gevent_until(lambda: server.served[0] in server.application.waiting)


def test_parsed_headers_count_towards_the_memory_limit(server: Server) -> None:
    """Parsed headers use much more memory than their raw size."""
    server.send("a", (GET % b"/wait")[:-2] + b"".join(b"%d:\r\n" % n for n in range(90)) + b"\r\n")
    gevent_until(lambda: server.served[0] in server.application.waiting)
    assert server.buffers.memory.total > 10 * KIB


def test_responses_that_clients_have_not_read_are_buffered_on_disk(server: Server) -> None:
    clients = [server.send("a", GET % b"/long") for _ in range(8)]
    assert server.buffers.memory.total <= LIMIT // 2 < server.buffers.disk.total
    assert all(receive_all(client).endswith(b"\r\n" + LONG) for client in clients)


@pytest.mark.parametrize("disk_is_full", [False, True])
def test_client_loses_connections_if_its_unread_responses_exceed_the_buffer_limits(
    server: Server, monkeypatch: pytest.MonkeyPatch, disk_is_full: bool
) -> None:
    disk = SimpleNamespace(f_frsize=2**20, f_blocks=1000, f_bavail=1 if disk_is_full else 900)
    monkeypatch.setattr(spool.os, "fstatvfs", lambda _descriptor: disk)
    modest = server.send("b", GET % b"/long")
    for _ in range(30):
        server.send("a", GET % b"/long")
        assert server.buffers.memory.total <= LIMIT
        assert server.buffers.disk.total <= 2 * LIMIT * (not disk_is_full)
    gevent_until(lambda: sum(greenlet.dead for greenlet in server.served) >= 15)
    assert server.ask("c", GET % b"/long") == LONG
    assert receive_all(modest).endswith(LONG)


def test_response_file_shared_by_clients_counts_once_towards_the_disk_limit(server: Server) -> None:
    clients = [server.send("a", GET % b"/shared") for _ in range(20)]
    assert server.buffers.disk.total == len(LONG)
    assert all(receive_all(client).endswith(b"\r\n" + LONG) for client in clients)
