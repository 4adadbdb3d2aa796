"""One client can't lock others out by holding connections or pipelining requests."""

import errno
import os
import time
from collections.abc import Iterator
from typing import Any

import gevent
import gevent.event
import gevent.server
import gevent.socket
import pytest
from gunicorn.config import Config

from service.api.fast.application import FastPath
from service.worker import drain, timeouts
from service.worker.channel import State
from service.worker.gunicorn_worker import Worker
from tests.support.polling import gevent_until
from tests.support.worker.serving import WAIT_TIMEOUT_SECONDS, Application, KvorumServer, exchange

PLACES = 8
GET = b"GET %b HTTP/1.1\r\nHost: x\r\n\r\n"


class BlockingApplication(Application):
    """An application that holds ``/wait`` requests until the test releases them."""

    is_essential = staticmethod(FastPath.is_essential)

    def __init__(self) -> None:
        super().__init__()
        self.go_on = gevent.event.Event()

    def fast(
        self, method: str, target: str, variables: Any, body: bytes, looked_up: Any = None
    ) -> Any:
        if target == "/wait":
            self.go_on.wait(WAIT_TIMEOUT_SECONDS)
        return super().fast(method, target, variables, body, looked_up)


class InProcessWorker:
    """An in-process worker with a listening socket."""

    def __init__(self) -> None:
        cfg = Config()
        cfg.set("worker_connections", PLACES)
        self.application = BlockingApplication()
        self.worker = Worker(0, os.getppid(), [], None, 30, cfg, cfg.logger_class(cfg))
        self.worker.wsgi = self.application
        listener = gevent.socket.socket()
        listener.bind(("127.0.0.1", 0))
        listener.listen(64)
        self.address = listener.getsockname()
        self.worker.sockets = [listener]
        self._greenlet = gevent.spawn(self.worker.run)
        self.clients: list[Any] = []

    def connect(self, sent: bytes = b"", host: str = "127.0.0.1") -> Any:
        """Connect from the address ``host``, and wait until the worker accepts the connection."""
        before = set(self.connections)
        self.clients.append(
            gevent.socket.create_connection(
                self.address, timeout=WAIT_TIMEOUT_SECONDS, source_address=(host, 0)
            )
        )
        self.clients[-1].sendall(sent)
        gevent_until(
            lambda: any(
                not sent or connection.state is not State.IDLE
                for connection in self.connections - before
            )
        )
        return self.clients[-1]

    @property
    def connections(self) -> set[Any]:
        """The worker's open connections."""
        return self.worker._timeouts.connections if hasattr(self.worker, "_timeouts") else set()

    def close(self) -> None:
        """Stop the worker and close its clients."""
        self.application.go_on.set()
        for client in self.clients:
            client.close()
        self.worker.alive = False
        self.worker._stop_event.set()
        self._greenlet.get(timeout=WAIT_TIMEOUT_SECONDS)
        self.worker._timeouts.close()
        self.worker.tmp.close()


def answers(client: Any) -> bool:
    """Return whether a client's request gets a response."""
    client.sendall(GET % b"/")
    return bool(client.recv(9000).startswith(b"HTTP/1.1 200 OK\r\n"))


def is_refused(client: Any) -> bool:
    """Return whether the next response asks the client to retry later."""
    response = client.recv(9000)
    return response.startswith(b"HTTP/1.1 429 ") and b"\r\nRetry-After: 1\r\n" in response


@pytest.fixture
def serving(monkeypatch: pytest.MonkeyPatch) -> Iterator[InProcessWorker]:
    """Return a worker with a low connection limit."""
    monkeypatch.setattr(timeouts, "EVICTION_GRACE_SECONDS", 0.0)
    made = InProcessWorker()
    yield made
    made.close()


def test_a_new_client_takes_the_place_of_the_longest_idle_one(serving: InProcessWorker) -> None:
    """Connections that are waiting for a response aren't evicted."""
    waiting = serving.connect(GET % b"/wait")
    idle = [serving.connect() for _ in range(PLACES - 1)]
    assert answers(idle[0])  # so now another one has been idle for longest
    for _ in range(3):
        assert answers(serving.connect())
    assert [client.recv(1) for client in idle[1:4]] == [b""] * 3
    assert answers(idle[0])
    gevent_until(lambda: len(serving.connections) <= PLACES)
    serving.application.go_on.set()
    assert waiting.recv(9000).startswith(b"HTTP/1.1 200 OK\r\n")


def test_unfinished_requests_are_evicted_at_the_limit(serving: InProcessWorker) -> None:
    """If no connection is idle, the oldest incomplete request is evicted with an error."""
    body = serving.connect(b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\na")
    heads = [serving.connect(b"GET / HTTP/1.1\r\n") for _ in range(PLACES - 1)]
    assert answers(serving.connect())
    assert is_refused(heads[0])
    body.sendall(b"bcde")
    assert body.recv(9000).startswith(b"HTTP/1.1 200 OK\r\n")


def test_client_with_the_most_connections_is_evicted_first(serving: InProcessWorker) -> None:
    """Others keep their connections, even if they have been idle for longer."""
    quiet = serving.connect(host="127.0.0.2")
    assert answers(quiet)
    greedy = [serving.connect(b"GET / HTTP/1.1\r\n") for _ in range(PLACES - 1)]
    for _ in range(3):
        assert answers(serving.connect(host="127.0.0.3"))
    assert answers(quiet)
    assert is_refused(greedy[0])


@pytest.mark.parametrize(
    ("line", "status"),
    [(b"GET /", 429), (b"GET /readyz", 200), (b"GET /metrics?a", 200), (b"DELETE /v1/kv/a", 200)],
)
def test_busy_connections_can_be_evicted_at_the_limit(
    serving: InProcessWorker, monkeypatch: pytest.MonkeyPatch, line: bytes, status: int
) -> None:
    """The client with the most connections loses one even if they're all busy.

    Its health checks, metrics requests, and deletes still get responses.
    """
    monkeypatch.setattr(timeouts, "EVICTION_GRACE_SECONDS", 30.0)
    quiet = serving.connect(host="127.0.0.2")
    next(iter(serving.connections)).since -= 31
    greedy = [serving.connect() for _ in range(PLACES)]
    assert answers(quiet)
    greedy[0].sendall(line + b" HTTP/1.1\r\nHost: x\r\n\r\n")
    response = greedy[0].recv(9000)
    assert response.startswith(b"HTTP/1.1 %d " % status)
    assert b"\r\nConnection: close\r\n" in response


def test_oldest_blocking_query_is_ended_at_the_limit(serving: InProcessWorker) -> None:
    quiet = serving.connect(host="127.0.0.2")
    released: list[Any] = []
    serving.worker._timeouts._on_disconnect = released.append
    greedy = [serving.connect(GET % b"/wait") for _ in range(PLACES)]
    assert answers(quiet)
    assert len(set(released)) == 1
    serving.application.go_on.set()
    assert b"\r\nConnection: close\r\n" in greedy[0].recv(9000)


def test_new_connection_is_not_evicted_before_it_can_send_a_request(
    serving: InProcessWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(timeouts, "EVICTION_GRACE_SECONDS", 3600.0)
    new = [serving.connect() for _ in range(serving.worker.connection_limit())]
    assert all(answers(client) for client in new)


def test_new_client_waits_at_the_connection_limit_if_no_connection_can_be_evicted(
    serving: InProcessWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(timeouts, "EVICTION_GRACE_SECONDS", 3600.0)
    waiting = [serving.connect(GET % b"/wait") for _ in range(serving.worker.connection_limit())]
    late = gevent.socket.create_connection(serving.address, timeout=WAIT_TIMEOUT_SECONDS)
    serving.clients.append(late)
    late.sendall(GET % b"/")
    gevent.sleep(0.05)
    assert len(serving.connections) == len(waiting)
    monkeypatch.setattr(timeouts, "EVICTION_GRACE_SECONDS", 0.0)
    serving.application.go_on.set()
    for client in [*waiting, late]:
        assert client.recv(9000).startswith(b"HTTP/1.1 200 OK\r\n")
        client.close()


def test_accept_is_retried_if_file_descriptors_run_out(
    serving: InProcessWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The worker closes idle connections to free up descriptors."""
    idle = [serving.connect() for _ in range(PLACES)]
    plain = gevent.server.StreamServer.do_read
    failed = []

    def do_read(self: Any) -> Any:
        if len(failed) < 2:
            failed.append(time.monotonic())
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return plain(self)

    monkeypatch.setattr(gevent.server.StreamServer, "do_read", do_read)
    assert answers(serving.connect())
    assert failed[1] - failed[0] >= drain.EXHAUSTED_SECONDS / 2
    assert idle[0].recv(1) == b""


def test_pipelined_requests_do_not_starve_other_clients() -> None:
    application = Application()
    seen = set()

    def look() -> None:
        while True:
            seen.add(len(application.seen))
            gevent.sleep(0)

    other = gevent.spawn(look)
    try:
        exchange(KvorumServer(application), [GET % b"/" * 100])
    finally:
        other.kill()
    assert len(application.seen) == 100
    assert len(seen) > 50
