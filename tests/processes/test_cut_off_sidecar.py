"""A sidecar that loses its cluster says so, and keeps serving Traefik and Consul's CLI."""

import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import requests

from kvorum.history.watch import IDLE_TIMEOUT_SECONDS
from tests.support.cluster import Node, free_ports, running
from tests.support.consul_server import find_consul
from tests.support.polling import wait_until
from tests.support.programs import started

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.timeout(600)]

KEY = "traefik/http/routers/ping/service"


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    """A single node that stores one route for Traefik."""
    monkeypatch.setenv("KVORUM_COPY_DIR", str(tmp_path / "cache"))
    with running(tmp_path, 1) as cluster:
        cluster.nodes[0].store(KEY, b"ping@internal")
        cluster.nodes[0].store("traefik/http/routers/ping/rule", b"PathPrefix(`/`)")
        yield cluster.nodes[0]


@pytest.fixture
def address() -> str:
    """A free address for the sidecar."""
    return f"127.0.0.1:{free_ports(1)[0]}"


@contextmanager
def sidecar(node: Node, address: str) -> Iterator[None]:
    """Run a sidecar during the block, which starts once it has a disk cache."""
    with started(node.url, "sidecar", "--prefix", "traefik/", "--listen", address) as run:
        run.wait_for_error("serving revision")
        wait_until(lambda: list(Path(os.environ["KVORUM_COPY_DIR"]).rglob("*.json")), "it caches")
        yield


def read(address: str, query: str = "") -> requests.Response:
    return requests.get(f"http://{address}/v1/kv/{KEY}?raw&{query}", timeout=30)


def await_leader(address: str, known: str) -> int:
    """Wait for a value of ``X-Consul-KnownLeader``, and return the last contact in milliseconds."""
    headers = wait_until(
        lambda: (it := read(address).headers)["X-Consul-KnownLeader"] == known and it,
        f"the header is {known}",
    )
    return int(headers["X-Consul-LastContact"])


def test_freshness_headers_are_true(node: Node, address: str) -> None:
    """That includes a sidecar that starts from its disk cache."""
    with sidecar(node, address):
        assert await_leader(address, "true") == 0
        node.kill()
        assert 0 < await_leader(address, "false") < 600_000
        assert read(address, "stale&max_stale=1ms").status_code == 500
        assert read(address, "stale&max_stale=1h").ok
    with sidecar(node, address):
        assert read(address).headers["X-Consul-KnownLeader"] == "false"
        assert read(address, "stale&max_stale=1h").status_code == 500
        node.start()
        assert await_leader(address, "true") == 0


def test_frozen_node_is_noticed_before_the_connection_times_out(node: Node, address: str) -> None:
    """A missed heartbeat is enough, since giving up on the node takes half a minute."""
    with sidecar(node, address):
        await_leader(address, "true")
        for pid in node.pids():
            os.kill(pid, signal.SIGSTOP)
        assert await_leader(address, "false") < 1000 * IDLE_TIMEOUT_SECONDS


@pytest.mark.skipif(not (shutil.which("traefik") and find_consul()), reason="needs both programs")
def test_real_clients_start_during_an_outage(node: Node, address: str) -> None:
    """Traefik only sends ``?consistent`` reads. The second sidecar starts from its disk cache."""
    for _ in range(2):
        with sidecar(node, address), ExitStack() as stack:
            node.kill()
            await_leader(address, "false")
            command = [str(find_consul()), "kv", "get", f"-http-addr={address}", KEY]
            assert subprocess.check_output(command, timeout=60) == b"ping@internal\n"
            web = f"127.0.0.1:{free_ports(1)[0]}"
            command = ["traefik", "--ping", "--ping.manualrouting"]
            command += ["--global.checknewversion=false", "--global.sendanonymoususage=false"]
            command += [f"--entrypoints.web.address={web}"]
            command += [f"--providers.consul.endpoints={address}"]
            stack.callback(stack.enter_context(subprocess.Popen(command)).kill)
            wait_until(
                lambda web=web: requests.get(f"http://{web}/", timeout=30).ok, "it has its route"
            )
