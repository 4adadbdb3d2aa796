"""Closing connections on timeout, client disconnect, and worker shutdown."""

import socket
from collections.abc import Iterator
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import gevent
import gevent.socket
import pytest

from service.worker.channel import State
from service.worker.connection import Connection
from service.worker.gunicorn_worker import Worker
from service.worker.response import EncodedResponse
from service.worker.timeouts import TIMEOUT_SECONDS_BY_STATE, ConnectionTimeouts
from tests.support.polling import gevent_until
from tests.support.worker.serving import (
    GET,
    LAST,
    WAIT_TIMEOUT_SECONDS,
    Application,
    KvorumServer,
    connected,
    receive_all,
    wsgi,
)


class MonitoredServer(KvorumServer):
    """A server whose connection monitor is driven by the test.

    :ivar told: The greenlets whose clients have disconnected.
    """

    def __init__(self, application: Any) -> None:
        super().__init__(application)
        self.told: list[Any] = []
        self.watch = ConnectionTimeouts(SimpleNamespace(on_disconnect=self.told.append))
        self.service.finished = self.watch.finished

    def look(self, seconds: float) -> None:
        """Run the monitor as if the connection had been in its state for the given time."""
        self.watch.connections = set(self.connections)
        self.watch.check(self.connections[0].since + seconds)

    def until(self, state: State) -> None:
        """Wait until the connection reaches a state."""
        gevent_until(lambda: self.connections and self.connections[0].state is state)


@pytest.fixture
def watched() -> Iterator[MonitoredServer]:
    """Return a server that records its requests."""
    made = MonitoredServer(Application())
    made.watch.start()
    yield made
    made.watch.close()


@pytest.mark.parametrize(
    ("sent", "state", "answered"),
    [
        (b"", State.IDLE, b""),
        (b"GET / HTTP/1.1\r\nHost: x\r\n", State.HEAD, b"HTTP/1.1 408 Request Timeout\r\n"),
        (
            b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\na",
            State.BODY,
            b"HTTP/1.1 408 Request Timeout\r\n",
        ),
        (
            b"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n5\r\n",
            State.BODY,
            b"HTTP/1.1 408 Request Timeout\r\n",
        ),
    ],
)
def test_slow_clients_are_cut_off(
    watched: MonitoredServer, sent: bytes, state: State, answered: bytes
) -> None:
    """A client that has sent part of a request gets an error response first."""
    with connected(watched.serve) as client:
        client.sendall(sent)
        watched.until(state)
        watched.look(TIMEOUT_SECONDS_BY_STATE[state] - 1)
        gevent.sleep(0)
        assert watched.connections[0].state is state
        watched.look(TIMEOUT_SECONDS_BY_STATE[state] + 1)
        assert receive_all(client).startswith(answered)
    assert watched.service.application.seen == []


@pytest.mark.gate
def test_a_client_that_does_not_read_is_cut_off() -> None:
    watched = MonitoredServer(wsgi("200 OK", [("Content-Length", "90000000")], [b"x" * 90_000_000]))
    with connected(watched.serve) as client, closing(watched.watch):
        client.sendall(GET)
        watched.until(State.SENDING)
        watched.look(TIMEOUT_SECONDS_BY_STATE[State.SENDING] + 1)
        assert len(receive_all(client)) < 90_000_000


def test_steady_upload_may_exceed_the_timeout(watched: MonitoredServer) -> None:
    size = 1_000_000
    with connected(watched.serve) as client:
        client.sendall(
            b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % size + b"x" * (size // 2)
        )
        gevent_until(lambda: watched.connections and watched.connections[0].state is State.BODY)
        connection = watched.connections[0]
        gevent.sleep(0)
        begun = connection.since
        connection.since -= 100  # as if it had begun long ago
        client.sendall(b"x" * (size // 2))
        assert client.recv(1000).startswith(b"HTTP/1.1 200 OK\r\n")
        assert connection.since > begun


@pytest.mark.parametrize("ends", ["closes", "says it is done"])
def test_application_learns_of_a_disconnect_while_it_waits(ends: str) -> None:
    """Requests that take less than a second aren't monitored for disconnects."""
    gate = gevent.event.Event()
    waiting = []

    class BlockingApplication(Application):
        def fast(self, *_: Any) -> Any:
            waiting.append(gevent.getcurrent())
            gate.wait(WAIT_TIMEOUT_SECONDS)
            return EncodedResponse("200 OK", [("Content-Length", "2")], b"ok")

    watched = MonitoredServer(BlockingApplication())
    watched.watch.start()
    with closing(watched.watch), connected(watched.serve) as client:
        client.sendall(GET)
        watched.until(State.HANDLING)
        watched.look(0.5)
        assert not watched.connections[0].watched
        watched.look(1.5)
        assert watched.connections[0].watched
        gevent.sleep(0.01)
        assert watched.told == []
        if ends == "closes":
            client.close()
        else:
            client.shutdown(socket.SHUT_WR)
        gevent_until(lambda: watched.told)
        assert watched.told == waiting
        watched.look(2.5)  # the request may have begun to wait only after the first report
        gevent_until(lambda: len(watched.told) > 1)
        gate.set()
        if ends != "closes":
            assert receive_all(client).endswith(b"\r\n\r\nok")
    assert not watched.connections[0].watched


def test_connection_is_reused_after_a_long_request() -> None:
    """The connection stays registered, which saves a system call per response."""
    watched = MonitoredServer(Application())
    gate = gevent.event.Event()
    plain = watched.service.application.fast
    assert plain is not None
    watched.service.application.fast = lambda *given: (
        gate.wait(WAIT_TIMEOUT_SECONDS),
        plain(*given),
    )[1]
    watched.watch.start()
    with closing(watched.watch), connected(watched.serve) as client:
        client.sendall(GET)
        watched.until(State.HANDLING)
        watched.look(2)
        gate.set()
        assert client.recv(1000).startswith(b"HTTP/1.1 200")
        watched.until(State.IDLE)
        assert watched.connections[0].watched
        client.sendall(LAST)
        assert b"Connection: close" in receive_all(client)
    assert watched.told == []


def test_pipelined_request_is_not_read_before_its_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    told: list[int] = []
    arrived = Connection._data_arrived
    monkeypatch.setattr(
        Connection, "_data_arrived", lambda self: told.append(self.state) or arrived(self)
    )
    watched = MonitoredServer(Application())
    gate = gevent.event.Event()
    plain = watched.service.application.fast
    assert plain is not None
    watched.service.application.fast = lambda *given: (
        gate.wait(WAIT_TIMEOUT_SECONDS),
        plain(*given),
    )[1]
    with connected(watched.serve) as client:
        client.sendall(GET)
        watched.until(State.HANDLING)
        client.sendall(GET)
        gevent_until(lambda: State.HANDLING in told)
        for _ in range(20):
            gevent.sleep(0)
        assert told == [State.IDLE, State.HANDLING]
        gate.set()
        client.sendall(LAST)
        assert receive_all(client).count(b"HTTP/1.1 200 OK") == 3


def test_stopping_worker_sends_connection_close(watched: MonitoredServer) -> None:
    """This includes requests already in progress. Later pipelined requests aren't started."""
    for target in (b"/", b"/part"):
        watched.last = True
        with connected(watched.serve) as client:
            client.sendall(b"GET %b HTTP/1.1\r\nHost: x\r\n\r\n" % target * 2)
            answered = receive_all(client)
            assert answered.count(b"HTTP/1.1 200 OK") == answered.count(b"Connection: close") == 1


@pytest.mark.parametrize("sent", [LAST, GET])
def test_extra_bytes_after_the_last_request_cause_no_connection_reset(
    watched: MonitoredServer, sent: bytes
) -> None:
    """The server drains unread data, because the kernel would otherwise send a TCP reset."""
    watched.last = True
    with connected(watched.serve) as client:
        client.sendall(sent + b"x" * 100_000)
        received = b""
        while data := client.recv(65536):
            received += data
    assert received.count(b"HTTP/1.1") == 1


@pytest.mark.parametrize("begun", [b"", GET[:-2]])
def test_idle_connections_end(begun: bytes) -> None:
    """Only the read side is shut down, so a request that has already arrived still gets served."""
    own = KvorumServer(Application())
    worker = Worker.__new__(Worker)
    worker._timeouts = SimpleNamespace(connections=own.connections)
    with connected(own.serve) as client:
        client.sendall(begun)
        gevent_until(
            lambda: (
                own.connections
                and own.connections[0].state is (State.HEAD if begun else State.IDLE)
            )
        )
        client.sendall(GET if not begun else b"\r\n")
        worker.close_idle()
        assert receive_all(client).count(b"HTTP/1.1 200 OK") == 1


def test_active_request_is_not_closed_as_idle() -> None:
    for sent in (b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\na", GET):
        own = KvorumServer(Application())
        gate = gevent.event.Event()
        plain = own.service.application.fast
        assert plain is not None
        own.service.application.fast = lambda *given, gate=gate, plain=plain: (
            gate.wait(WAIT_TIMEOUT_SECONDS),
            plain(*given),
        )[1]
        worker = Worker.__new__(Worker)
        worker._timeouts = SimpleNamespace(connections=own.connections)
        with connected(own.serve) as client:
            client.sendall(sent)
            gevent_until(
                lambda own=own: (
                    own.connections and own.connections[0].state in (State.BODY, State.HANDLING)
                )
            )
            worker.close_idle()
            gate.set()
            client.sendall(b"b" if sent != GET else b"")
            assert client.recv(1000).startswith(b"HTTP/1.1 200 OK")
