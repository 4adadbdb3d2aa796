"""Tests for the documented HAProxy configuration.

The servers are stubs, because a real node can't be killed exactly between a request and its
response. ``python -m tests.tools patroni`` runs the same configuration with real nodes.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest
import requests

from tests.support.balancer import HAPROXY, balancer
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.skipif(not HAPROXY, reason="needs HAProxy")]


class Server(ThreadingHTTPServer):
    """Closes the connection at the first request for each key, and responds to later requests.

    :param seen: the paths of the requests for keys. All servers share this list.
    """

    def __init__(self, seen: list[str]) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.seen = seen
        self.is_ready = True
        self.checks = 0


class Handler(BaseHTTPRequestHandler):
    """See :class:`Server`."""

    server: Server

    def do_GET(self) -> None:
        """Respond with the server's URL in a header, or close the connection."""
        if self.path.startswith("/v1/kv/"):
            self.server.seen.append(self.path)
            if self.server.seen.count(self.path) == 1:
                return
        is_check = self.path == "/readyz"
        self.server.checks += is_check
        self.send_response_only(503 if is_check and not self.server.is_ready else 200)
        self.send_header("Location", self.server.url)
        self.end_headers()

    do_PUT = do_DELETE = do_GET  # noqa: N815 - the base class defines these names


@pytest.fixture
def servers() -> Iterator[list[Server]]:
    """Three running servers."""
    seen: list[str] = []
    with ExitStack() as stack:
        made = [stack.enter_context(Server(seen)) for _ in range(3)]
        for server in made:
            Thread(target=server.serve_forever, args=(0.05,)).start()
            stack.callback(server.shutdown)
        yield made


@pytest.mark.parametrize("ready", [2, 0])
def test_haproxy_prefers_ready_nodes_and_retries_reads_but_not_writes(
    servers: list[Server], tmp_path: Path, ready: int
) -> None:
    """HAProxy falls back to all nodes if none is ready. An interrupted write is reported as
    unknown.
    """
    for server in servers[ready:]:
        server.is_ready = False
    with balancer(tmp_path, [server.url for server in servers]) as url:
        wait_until(lambda: all(server.checks >= 3 for server in servers), "the checks have settled")
        expected = {server.url for server in servers[:ready] or servers}

        def used() -> set[str | None]:
            return {requests.get(url, timeout=60).headers.get("Location") for _ in range(6)}

        wait_until(lambda: used() == expected, f"HAProxy uses {expected}")
        assert requests.get(f"{url}/v1/kv/GET", timeout=60).status_code == 200
        for method in ("PUT", "DELETE"):
            response = requests.request(method, f"{url}/v1/kv/{method}", timeout=60)
            assert (response.status_code, response.headers["X-Kvorum-Outcome"]) == (500, "unknown")
    assert servers[0].seen == ["/v1/kv/GET", "/v1/kv/GET", "/v1/kv/PUT", "/v1/kv/DELETE"]
