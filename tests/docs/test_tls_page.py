"""The CA rotation in the TLS guide, on three nodes with clients that keep running."""

import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest
import requests

import kvorum
from tests.support.cluster import RELAXED_TIMEOUTS, REQUEST_SECONDS, Cluster, free_ports
from tests.support.polling import WAIT_TIMEOUT_SECONDS, wait_until
from tests.support.programs import started

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.timeout(900)]

PAGE = Path(__file__).parents[2] / "docs/operations/tls.md"
KVORUM = Path(sys.executable).with_name("kvorum")


@dataclass(frozen=True)
class Shop:
    """The settings that the clients watch."""

    db: str


class Deployment:
    """An admin machine's ``kvorum-tls`` directory, and the nodes and client that get copies."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.cluster = Cluster(directory, 3, RELAXED_TIMEOUTS, secure=False)
        self.run("kvorum tls init")
        self.run("kvorum tls node n1 n2 n3 --host 127.0.0.1")
        self.run("kvorum tls client app")
        self.copy_to_nodes()
        self.copy_to_client("authority.pem", "clients/app/client.pem", "clients/app/client.key")
        ports = free_ports(3)
        self.urls = ",".join(f"https://127.0.0.1:{port}" for port in ports)
        for node, port in zip(self.cluster.nodes, ports, strict=True):
            files = directory / "installed" / node.name
            node.environ |= {
                "KVORUM_PEER_TLS_CERT": str(files / "node.pem"),
                "KVORUM_PEER_TLS_KEY": str(files / "node.key"),
                "KVORUM_PEER_TLS_CA": str(files / "authority.pem"),
                "KVORUM_API_TLS_BIND": f"127.0.0.1:{port}",
                "KVORUM_API_TLS_CLIENT_CA": str(files / "authority.pem"),
            }

    def run(self, command: str) -> None:
        """Run a ``kvorum`` command on the admin machine."""
        arguments = [KVORUM, *command.split()[1:]]
        subprocess.run(arguments, cwd=self.directory, check=True, timeout=WAIT_TIMEOUT_SECONDS)

    def copy_to_nodes(self) -> None:
        """Install each node's directory."""
        for node in self.cluster.nodes:
            source = self.directory / "kvorum-tls" / node.name
            shutil.copytree(source, self.directory / "installed" / node.name, dirs_exist_ok=True)

    def copy_to_client(self, *names: str) -> None:
        """Install files from ``kvorum-tls`` for the clients."""
        for name in names:
            shutil.copy(self.directory / "kvorum-tls" / name, self.directory / "installed")

    def rotate_ca(self) -> None:
        """Follow the guide's numbered steps, including its waits."""
        section = PAGE.read_text().partition("## Rotate the CA")[2].partition("\n## ")[0]
        steps = re.findall(r"^\d\. .*", section, re.MULTILINE)
        assert len(steps) == 4
        for step in steps:
            if wait := re.search(r"(\d+) seconds", step):
                time.sleep(int(wait[1]))
            (command,) = re.findall(r"`(kvorum [^`]+)`", step)
            self.run(command.replace("NAME", "app"))
            self.copy_to_nodes()
            if "`authority.pem`" in step:
                self.copy_to_client("authority.pem")
            if command.startswith("kvorum tls client"):
                self.copy_to_client("clients/app/client.pem", "clients/app/client.key")


@pytest.fixture
def deployment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Deployment]:
    """Start the nodes, and point clients to their HTTPS ports."""
    deployment = Deployment(tmp_path)
    monkeypatch.setenv("KVORUM_HTTP_ADDR", deployment.urls)
    monkeypatch.setenv("KVORUM_CACERT", str(tmp_path / "installed/authority.pem"))
    monkeypatch.setenv("KVORUM_CLIENT_CERT", str(tmp_path / "installed/client.pem"))
    monkeypatch.setenv("KVORUM_CLIENT_KEY", str(tmp_path / "installed/client.key"))
    monkeypatch.setenv("KVORUM_COPY_DIR", str(tmp_path / "cache"))
    try:
        deployment.cluster.start_all()
        yield deployment
    finally:
        deployment.cluster.kill_all()


def test_running_clients_survive_a_ca_rotation(deployment: Deployment) -> None:
    """The rolling restart closes every connection that was opened with the old certificates."""
    cluster, urls = deployment.cluster, deployment.urls
    first = cluster.nodes[0]
    first.store("shop/db", b"old")
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def ask_sidecar(path: str) -> requests.Response:
        return requests.get(f"http://{address}/v1/kv/{path}", timeout=REQUEST_SECONDS)

    with ExitStack() as stack:
        settings = stack.enter_context(kvorum.settings(Shop, "shop/"))
        sidecar = stack.enter_context(
            started(urls, "sidecar", "--prefix=shop/", "--listen", address)
        )
        arguments = "exec", "--prefix=shop/", "--env-prefix=APP_"
        program = stack.enter_context(started(urls, *arguments, script="echo $APP_DB; read _"))
        job = stack.enter_context(started(urls, "lock", "job", script="echo locked; read _"))
        sidecar.wait_for_error("serving revision")
        assert (program.line(), job.line()) == ("old", "locked")
        session = first.get("job", "").json()[0]["Session"]

        deployment.rotate_ca()
        for node in cluster.nodes:
            assert node.terminate() == 0
            cluster.start_all()
        first.store("shop/db", b"new")

        wait_until(lambda: settings.current.db == "new", "live settings have the change")
        wait_until(lambda: ask_sidecar("shop/db?raw").text == "new", "the sidecar has the change")
        assert program.line() == "new"
        assert ask_sidecar("job").json()[0]["Session"] == session
        # Releasing the lock also needs a connection with the new certificates.
        job.write("done")
        assert job.end()[0] == 0, job.errors
        assert "Session" not in first.get("job", "").json()[0]
