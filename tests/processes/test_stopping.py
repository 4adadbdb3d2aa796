"""Tests that a graceful shutdown responds to every request that the node may have executed.

A stopping node closes idle connections after ``IDLE_SECONDS``. A client on a busy machine can miss
that window, so the tests only require responses to requests sent within it.
"""

import http.client
import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from service.worker.drain import IDLE_SECONDS
from tests.support.cluster import Cluster, Node
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(180)]

CLIENTS = 10


def connection(node: Node) -> http.client.HTTPConnection:
    """Open a connection."""
    host, _, port = node.url.removeprefix("http://").partition(":")
    made = http.client.HTTPConnection(host, int(port), timeout=30)
    made.connect()
    return made


class Client(threading.Thread):
    """Writes to a node until it refuses connections.

    :param keeps: whether to use keep-alive connections.
    :ivar unanswered: errors for requests that may have been sent but got no response.
    :ivar sent_at: when the last request was sent or failed to send.
    """

    def __init__(self, node: Node, number: int, pause_seconds: float, *, keeps: bool) -> None:
        super().__init__(daemon=True)
        self.answered = 0
        self.last_answers = 0
        self.sent_at = 0.0
        self.unanswered: list[str] = []
        self._node = node
        self._number = number
        self._pause_seconds = pause_seconds
        self._keeps = keeps

    def run(self) -> None:
        """Send writes in a loop."""
        while True:
            try:
                connected = connection(self._node)
            except ConnectionRefusedError:
                return
            with_answer = True
            while with_answer and not self.unanswered:
                with_answer = self._write(connected)
            connected.close()
            if self.unanswered:
                return

    def _write(self, connected: http.client.HTTPConnection) -> bool:
        """Send one write and return whether the connection can be reused."""
        try:
            headers = {} if self._keeps else {"Connection": "close"}
            try:
                connected.request("PUT", f"/v1/kv/stopping/{self._number}", b"x", headers)
            finally:
                self.sent_at = time.monotonic()
            answer = connected.getresponse()
            answer.read()
        except (OSError, http.client.HTTPException) as error:
            self.unanswered.append(repr(error))
            return False
        self.answered += 1
        last = answer.getheader("Connection") == "close"
        self.last_answers += last and self._keeps
        time.sleep(self._pause_seconds)
        return not last


@pytest.mark.slow
@pytest.mark.parametrize("stopped", ["leader", "follower"])
def test_no_request_goes_unanswered_when_a_node_stops(shared: Cluster, stopped: str) -> None:
    """With or without keep-alive, each request gets either a response or a refused connection."""
    node = shared.leader() if stopped == "leader" else shared.followers()[0]
    clients = [
        Client(node, number, 0.05 * (number % 3), keeps=number % 2 == 0)
        for number in range(CLIENTS)
    ]
    for client in clients:
        client.start()
    wait_until(lambda: all(client.answered > 5 for client in clients), "all clients write")
    late = time.monotonic() + IDLE_SECONDS
    assert node.terminate() == 0
    for client in clients:
        client.join()
    in_time = [client for client in clients if client.sent_at < late]
    assert [text for client in in_time for text in client.unanswered] == []
    assert all(client.last_answers for client in in_time if client._keeps), (
        "who keeps a connection is told when it ends"
    )


def test_request_on_an_idle_connection_is_answered_at_shutdown(shared: Cluster) -> None:
    """The connection closes after that response. One that stays idle doesn't block the shutdown."""
    node = shared.followers()[0]
    with (
        closing(connection(node)) as watching,
        closing(connection(node)) as used,
        closing(connection(node)) as unused,
        ThreadPoolExecutor(1) as pool,
    ):
        for kept in (used, unused):
            assert exchange(kept, "GET", "/livez")[0] == 200
        late = time.monotonic() + IDLE_SECONDS
        ending = pool.submit(node.terminate)
        try:
            while exchange(watching, "GET", "/livez")[2] != "close":
                time.sleep(0.01)
            assert exchange(used, "PUT", "/v1/kv/late") == (200, b"true", "close")
        except ConnectionError:
            assert time.monotonic() >= late
        else:
            assert shared.leader().get("late").status_code == 200
        assert ending.result() == 0
        assert unused.sock is not None
        assert unused.sock.recv(1) == b""
    assert "drain timed out" not in node.log()


def test_clients_are_not_sent_away_until_the_port_refuses_connections(shared: Cluster) -> None:
    """Until then, a reconnect could stall and a released blocking query would spin."""
    node = shared.followers()[0]
    node.store("watched", b"x")
    query = f"/v1/kv/watched?index={node.get('watched').headers['X-Consul-Index']}"
    with closing(connection(node)) as kept:
        os.kill(node.agent_pid(), signal.SIGUSR2)  # the first step of a shutdown
        try:
            wait_until(
                lambda: b"stopping" in exchange(kept, "GET", "/readyz")[1], "the worker is notified"
            )
            sent_at = time.monotonic()
            assert exchange(kept, "GET", f"{query}&wait=200ms")[2] != "close"
            assert time.monotonic() - sent_at > 0.1, "the query must still block"
            kept.request("GET", f"{query}&wait=10m")
        finally:
            exit_code = node.terminate()
        response = kept.getresponse()
        assert response.read()
        assert (exit_code, response.status, response.getheader("Connection")) == (0, 200, "close")


def exchange(
    connection: http.client.HTTPConnection, method: str, path: str
) -> tuple[int, bytes, str | None]:
    """Send a request and return the response's status, body, and Connection header."""
    connection.request(method, path, body=b"x" if method == "PUT" else None)
    answer = connection.getresponse()
    return answer.status, answer.read(), answer.getheader("Connection")


def test_shutdown_answers_requests_that_wait_for_a_leader(shared: Cluster) -> None:
    """The response to a pending write includes its outcome."""
    node = shared.followers()[0]
    for other in shared.nodes:
        if other is not node:
            other.kill()
    wait_until(lambda: "no leader" in node.unready_reason(), "the node knows no leader")
    with closing(connection(node)) as write, closing(connection(node)) as read:
        write.request("PUT", "/v1/kv/held", body=b"x")
        read.request("GET", "/v1/kv/held")
        assert node.terminate() == 0
        for waiting, outcomes in ((write, {"unknown", "rejected"}), (read, {None})):
            answer = waiting.getresponse()
            assert answer.read()
            assert (answer.status, answer.getheader("Connection")) == (500, "close")
            assert answer.getheader("X-Kvorum-Outcome") in outcomes
