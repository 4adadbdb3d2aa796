"""Starts a new single Consul server and a new single kvorum node, with the same name."""

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Self

import requests

from tests.support.cluster import Cluster, free_ports
from tests.support.consul_server import find_consul  # noqa: F401  (users of Pair import it from here)
from tests.support.polling import wait_until

NODE = "n1"
CONSUL_VERSION = "1.8.7"
"""The Consul release that kvorum emulates."""


def consul_version(program: str) -> str:
    """Return the binary's version, such as ``1.8.7``."""
    said = subprocess.run(
        [program, "version"], capture_output=True, text=True, timeout=30, check=True
    ).stdout
    return said.split("\n", 1)[0].removeprefix("Consul v").partition("+")[0]


class Consul:
    """A single-node Consul server with default settings, except for its ports.

    :param directory: where to store its data and log.
    :param token: a management token. If set, ACLs are enabled with a default-deny policy.
    """

    def __init__(self, program: str, directory: Path, token: str = "") -> None:
        self.port, server, serf = free_ports(3)
        self.url = f"http://127.0.0.1:{self.port}"
        self._log = directory / "consul.log"
        ports = (
            f"ports {{ dns = -1 http = {self.port} grpc = -1 serf_lan = {serf} serf_wan = -1 server"
            f" = {server} }}"
        )
        self._argv = [
            program,
            "agent",
            "-server",
            "-bootstrap-expect=1",
            f"-data-dir={directory / 'consul'}",
            f"-node={NODE}",
            "-bind=127.0.0.1",
        ]
        self._argv += [
            "-client=127.0.0.1",
            "-log-level=warn",
            "-hcl",
            ports,
            "-hcl",
            "performance { raft_multiplier = 1 }",
        ]
        if token:
            rules = f'enabled = true default_policy = "deny" tokens {{ master = "{token}" }}'
            self._argv += ["-hcl", f"acl {{ {rules} }}"]
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the server without waiting for it to be ready."""
        with self._log.open("ab") as log:
            environ = {
                key: value for key, value in os.environ.items() if not key.startswith("CONSUL_")
            }
            self._process = subprocess.Popen(self._argv, stdout=log, stderr=log, env=environ)

    @property
    def ended(self) -> bool:
        """Whether the process has exited."""
        return self._process is not None and self._process.poll() is not None

    def panicked(self, seconds: float = 3.0) -> bool:
        """Return whether the process exited on its own, waiting up to ``seconds``."""
        if self._process is None:
            return False
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(seconds)
        return self.ended

    def stop(self) -> None:
        """Stop the server."""
        if self._process is not None:
            self._process.send_signal(signal.SIGKILL)
            self._process.wait()


def takes_sessions(url: str, token: str) -> bool:
    """Check readiness by creating and destroying a session.

    Consul only allows this once its own node is registered and healthy. Doing it on both servers
    keeps their states equivalent.
    """
    put = partial(requests.put, headers={"X-Consul-Token": token}, timeout=10)
    answer = put(f"{url}/v1/session/create")
    return answer.ok and put(f"{url}/v1/session/destroy/{answer.json()['ID']}").ok


class Pair:
    """A context manager that runs one Consul server and one kvorum node.

    :param token: a management token. If set, ACLs are enabled with a default-deny policy.
    :ivar ports: Consul's port and kvorum's port.
    """

    def __init__(self, consul: str, token: str = "") -> None:
        self.token = token
        shared = Path("/dev/shm")
        self._directory = Path(
            tempfile.mkdtemp(
                prefix="differential-", dir=shared if os.access(shared, os.W_OK) else None
            )
        )
        self.consul = Consul(consul, self._directory, token)
        # Consul 1.8.7 allows fewer operations than later versions.
        settings = {"KVORUM_TXN_OPERATIONS_MAX": "64"}
        if token:
            settings["KVORUM_ACL_ENABLED"] = "true"
            settings["KVORUM_ACL_DEFAULT_POLICY"] = "deny"
            settings["KVORUM_ACL_INITIAL_MANAGEMENT"] = token
        self._cluster = Cluster(self._directory, 1, settings)
        self.ports = (self.consul.port, int(self._cluster.nodes[0].url.rpartition(":")[2]))

    def __enter__(self) -> Self:
        try:
            self.consul.start()
            self._cluster.start_all()
            for url in (self.consul.url, self._cluster.nodes[0].url):
                wait_until(
                    lambda url=url: takes_sessions(url, self.token),
                    f"{url} takes sessions; {self.logs()}",
                    60,
                )
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if isinstance(error, OSError):
            error.add_note(f"{error}\n{self.logs()}")
        self.stop()

    def logs(self) -> str:
        """Return the tail of each server's log."""
        return "\n".join(
            f"{path.name} ends with: {path.read_text(errors='replace')[-4000:]}"
            for path in self._directory.glob("*.log")
        )

    def stop(self) -> None:
        """Stop both servers and delete their data."""
        self.consul.stop()
        with suppress(OSError):
            self._cluster.stop_all()
        shutil.rmtree(self._directory, ignore_errors=True)
