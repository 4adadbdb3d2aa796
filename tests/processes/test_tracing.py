"""A real node works with OpenTelemetry, a proxy that adds request IDs, and Sentry."""

import gzip
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from queue import Queue
from threading import Thread

import pytest
import requests

import service
from tests.support.balancer import HAPROXY, first_code_block, haproxy
from tests.support.cluster import Node, free_ports, running
from tests.support.polling import WAIT_TIMEOUT_SECONDS, wait_until

pytestmark = pytest.mark.processes

TRACED_CLIENT = """
import sys, requests
from opentelemetry.instrumentation.requests import RequestsInstrumentor
from opentelemetry.sdk.trace import TracerProvider

RequestsInstrumentor().instrument(tracer_provider=TracerProvider())
for target in ["a", "a?recurse"] * 10:
    response = requests.get(f"{sys.argv[1]}/v1/kv/{target}")
    response.raise_for_status()
    print(response.request.headers["traceparent"], response.headers.get("X-Request-Id"))
"""
PROXY = """
listen kvorum
    mode http
    bind {address}
    option forwardfor
    http-request set-header X-Request-Id %[uuid()]
    server node {node}
"""
BUG = """
from flask import request
services(app).kv.prepare_put = lambda *arguments: int(request.get_data())
"""


def cache_hits(node: Node) -> int:
    """Return how many requests the node has served from its response cache."""
    pattern = r"(?m)^kvorum_response_cache_hits_total\S* (\d+)"
    metrics = requests.get(f"{node.url}/metrics", timeout=WAIT_TIMEOUT_SECONDS).text
    return sum(map(int, re.findall(pattern, metrics)))


@pytest.mark.skipif(not HAPROXY, reason="needs HAProxy")
def test_instrumented_requests_hit_the_cache(tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with running(tmp_path, 1) as cluster:
        (node,) = cluster.nodes
        node.store("a", b"v")
        config = PROXY.format(address=address, node=node.url.removeprefix("http://"))
        with haproxy(tmp_path, config):
            wait_until(lambda: requests.get(f"http://{address}/livez", timeout=5), "HAProxy runs")
            for url, distinct_ids in ((node.url, 1), (f"http://{address}", 20)):
                before = cache_hits(node)
                words = subprocess.check_output([sys.executable, "-c", TRACED_CLIENT, url]).split()
                assert len(set(words[::2])) == 20
                assert len(set(words[1::2])) == distinct_ids
                assert cache_hits(node) >= before + 15


@pytest.fixture
def sentry() -> Iterator[tuple[str, Queue[bytes]]]:
    """Run a stub Sentry server, and yield its DSN and the error events that it receives."""
    events: Queue[bytes] = Queue()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            envelope = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"])))
            if b'"type":"event"' in envelope:
                events.put(envelope)
            self.send_response_only(200)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://key@127.0.0.1:{server.server_port}/1", events
        server.shutdown()


def test_sentry_recipe_reports_errors_without_values_or_tokens(
    tmp_path: Path, sentry: tuple[str, Queue[bytes]]
) -> None:
    dsn, events = sentry
    shutil.copytree(Path(service.__file__).parent, tmp_path / "service")
    wsgi = tmp_path / "service/wsgi.py"
    recipe = first_code_block("design/processes.md", "python")
    wsgi.write_text(wsgi.read_text().replace("application = ", f"{recipe}{BUG}application = "))
    with running(tmp_path, 1, {"SENTRY_DSN": dsn, "PYTHONPATH": str(tmp_path)}) as cluster:
        response = requests.put(
            f"{cluster.nodes[0].url}/v1/kv/a?token=hunter2",
            json={"url": "hunter2"},
            headers={"X-Consul-Token": "hunter2"},
            timeout=WAIT_TIMEOUT_SECONDS,
        )
        assert response.status_code == 500
        event = events.get(timeout=WAIT_TIMEOUT_SECONDS)
    assert b'"ValueError"' in event
    assert b"put_key" in event
    assert b"hunter2" not in event
