"""A local Consul cluster with the same interface as kvorum's test clusters."""

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

import requests

from tests.support.cluster import LOCALHOST, Cluster, Host, Node, free_ports
from tests.support.consul_server import find_consul

SETTINGS = "performance { raft_multiplier = 1 } limits { http_max_conns_per_client = 8000 }"
"""Consul's recommended production settings, with a connection limit high enough for the load."""


def command_line(
    program: str,
    name: str,
    data_dir: Path,
    ports: tuple[int, int, int],
    join: list[str],
    *,
    ip: str,
    token: str = "",
) -> list[str]:
    """Build the command line for one Consul server.

    :param ports: its HTTP, RPC, and gossip ports.
    :param join: the gossip addresses of all servers.
    :param token: a management token. If set, ACLs are enabled and deny by default.
    """
    http, server, serf = ports
    listening = (
        f"ports {{ dns = -1 grpc = -1 http = {http} server = {server} serf_lan = {serf} serf_wan ="
        " -1 }"
    )
    acl = (
        f'acl {{ enabled = true default_policy = "deny" tokens {{ master = "{token}" agent ='
        f' "{token}" }} }}'
    )
    argv = [
        program,
        "agent",
        "-server",
        f"-bootstrap-expect={len(join)}",
        f"-node={name}",
        f"-data-dir={data_dir}",
    ]
    argv += [
        f"-bind={ip}",
        f"-client={ip}",
        "-log-level=err",
        "-retry-interval=1s",
        "-hcl",
        listening,
        "-hcl",
        SETTINGS,
    ]
    argv += ["-hcl", acl] if token else []
    return argv + [f"-retry-join={other}" for other in join if other != f"{ip}:{serf}"]


def environ() -> dict[str, str]:
    """Return an environment without Consul configuration variables."""
    return {key: value for key, value in os.environ.items() if not key.startswith("CONSUL_")}


class ConsulNode(Node):
    """A Consul server that logs to ``<directory>/<name>.log``."""

    def __init__(
        self,
        name: str,
        directory: Path,
        *,
        ports: tuple[int, int, int],
        join: list[str],
        program: str,
        token: str,
        host: Host,
    ) -> None:
        self.name = name
        self.host = host
        self.url = f"http://{host.ip}:{ports[0]}"
        self.data_dir = directory / name
        self.log_path = directory / f"{name}.log"
        self.process = None
        self.environ = environ()
        self.argv = command_line(program, name, self.data_dir, ports, join, ip=host.ip, token=token)
        self._headers = {"X-Consul-Token": token}
        self._count = len(join)

    def start(self) -> None:
        """Start the server without waiting for it to be ready."""
        with self.log_path.open("ab") as log:
            command = [*self.host.launcher, *self.argv]
            self.process = subprocess.Popen(command, env=self.environ, stdout=log, stderr=log)

    def ready(self) -> bool:
        """Return whether the server knows the leader, and all servers are voters."""
        answer = requests.get(
            f"{self.url}/v1/operator/raft/configuration", headers=self._headers, timeout=5
        )
        servers = answer.json()["Servers"] if answer.status_code == 200 else []
        voters = sum(server["Voter"] for server in servers)
        return voters == self._count and any(server["Leader"] for server in servers)


class ConsulCluster(Cluster):
    """A cluster of Consul servers named c1, c2, and so on, initially stopped.

    :param directory: where to put data and logs.
    :param program: the path to the Consul binary.
    :param token: see :func:`command_line`.
    :param hosts: where each server runs, if not on localhost.
    """

    def __init__(
        self,
        directory: Path,
        program: str,
        count: int = 3,
        token: str = "",
        hosts: Sequence[Host] = (),
    ) -> None:
        self.directory = directory
        self.settings = {}
        self.token = token or None
        ports = free_ports(3 * count)
        hosts = hosts or [LOCALHOST] * count
        gossip = ports[2 * count :]
        join = [f"{host.ip}:{port}" for host, port in zip(hosts, gossip, strict=True)]
        self.nodes = [
            ConsulNode(
                f"c{number + 1}",
                directory,
                ports=(ports[number], ports[count + number], gossip[number]),
                join=join,
                program=program,
                token=token,
                host=hosts[number],
            )
            for number in range(count)
        ]


def version(program: str) -> str:
    """Return the version that the Consul binary reports."""
    return subprocess.run(
        [program, "version"], capture_output=True, text=True, check=True
    ).stdout.split("\n", 1)[0]


__all__ = ["ConsulCluster", "ConsulNode", "find_consul", "version"]
