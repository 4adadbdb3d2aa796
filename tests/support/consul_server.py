"""Runs a real Consul server with default-deny ACLs."""

import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

import requests

from tests.support.cluster import free_ports
from tests.support.polling import wait_until

_FETCHED = Path(__file__).parents[2] / ".consul/usr/bin/consul"
STARTUP_TIMEOUT_SECONDS = 60.0


def find_consul() -> str:
    """Return the path to Consul, or an empty string if it isn't installed.

    Use ``CONSUL_BIN`` if it's set. Otherwise, try ``PATH`` and then the ``make consul`` download.
    """
    named = os.environ.get("CONSUL_BIN", "")
    if named:
        return named if shutil.which(named) else ""
    return shutil.which("consul") or (str(_FETCHED) if _FETCHED.is_file() else "")


class ConsulServer:
    """A Consul server in dev mode that logs to ``<directory>/consul.log``.

    :param settings: additional configuration, in HCL.
    :ivar token: the bootstrap token.
    """

    def __init__(self, program: str, directory: Path, settings: str = "") -> None:
        self.token = ""
        self._program = program
        self._log = directory / "consul.log"
        http, server, serf = free_ports(3)
        self.url = f"http://127.0.0.1:{http}"
        ports = (
            f"ports {{ dns = -1 http = {http} grpc = -1 serf_lan = {serf} serf_wan = -1 server ="
            f" {server} }}"
        )
        rest = (
            'acl { enabled = true default_policy = "deny" } connect { enabled = false } performance'
            " { raft_multiplier = 1 }"
        )
        self._argv = [
            program,
            "agent",
            "-dev",
            "-node=real",
            "-bind=127.0.0.1",
            "-client=127.0.0.1",
            "-hcl",
            ports,
            "-hcl",
            rest,
            *(["-hcl", settings] if settings else []),
        ]
        self._environ = {
            key: value for key, value in os.environ.items() if not key.startswith("CONSUL_")
        }
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the server and bootstrap its ACL system."""
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(self._argv, stdout=log, stderr=log, env=self._environ)

        def bootstrapped() -> Any:
            response = requests.put(f"{self.url}/v1/acl/bootstrap", timeout=20)
            return response.json()["SecretID"] if response.status_code == 200 else ""

        self.token = wait_until(
            bootstrapped, "Consul has a leader and was bootstrapped", STARTUP_TIMEOUT_SECONDS
        )

    def stop(self) -> None:
        """Kill the server."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def command(self, *arguments: str, token: str, url: str = "") -> str:
        """Run a Consul CLI command against this server or ``url``, and return its output."""
        environ = self._environ | {"CONSUL_HTTP_ADDR": url or self.url, "CONSUL_HTTP_TOKEN": token}
        done = subprocess.run(
            [self._program, *arguments],
            env=environ,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert done.returncode == 0, f"consul {' '.join(arguments)}: {done.stdout}{done.stderr}"
        return done.stdout
