"""Fresh three-node clusters of each benchmarked system."""

import os
import shutil
import signal
import subprocess
import sys
import time
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import requests

from benchmarks import acl
from benchmarks.compare import dialects, load, machine
from benchmarks.compare.load import Address, LoadResult
from benchmarks.compare.variants import DEFAULT, NODES, Variant
from benchmarks.consul_nodes import ConsulCluster, ConsulNode, find_consul, version
from tests.support.cluster import LOCALHOST, Cluster, Host, Node, free_ports, total_cpu_seconds
from tests.support.polling import wait_until

ASK_SECONDS = 30.0
CHECKOUT = "checkout:"
CONSUL_SETTINGS = (
    "limits { http_max_conns_per_client = 16000 }"
    ' telemetry { prometheus_retention_time = "1h" disable_hostname = true'
    ' filter_default = false prefix_filter = ["+consul.rpc.queries_blocking"] }'
)
"""Export only one metric, so that telemetry doesn't slow Consul down."""
CONSUL_DEFAULT_TIMING = "performance { raft_multiplier = 5 }"
"""Used under heavy load, since 10,000 clients can trigger an election with shorter timeouts."""
CONSUL_FASTEST_TIMING = "performance { raft_multiplier = 1 }"
_IDLE_CORES = 0.5
_IDLE_SECONDS = 0.1
_IDLE_TRIES = 50


class InvalidMeasurement(Exception):
    """Raised when a measurement is invalid and must be discarded."""


class System:
    """A cluster to benchmark, initially stopped.

    :param name: its column heading in the results.
    :param release: its version or commit.
    :param cli: the path of its command-line client, if a workload uses it.
    """

    def __init__(
        self, name: str, release: str, cluster: Cluster, dialect: dialects.Dialect, cli: str = ""
    ) -> None:
        self.name = name
        self.release = release
        self.cluster = cluster
        self.dialect = dialect
        self.cli = cli

    @property
    def is_kvorum(self) -> bool:
        """Whether this is any checkout of kvorum."""
        return isinstance(self.dialect, dialects.Kvorum)

    def address(self, *, follower: bool = False) -> Address:
        """The address of the leader, or of a follower."""
        url = urlsplit((self.cluster.followers()[0] if follower else self.cluster.leader()).url)
        return url.hostname or "", url.port or 0

    def get(self, path: str) -> requests.Response:
        """Send a GET to the leader. Raises an ``OSError`` unless it succeeds."""
        url = self.cluster.leader().url + path
        response = requests.get(url, headers=acl.HEADERS, timeout=ASK_SECONDS)
        response.raise_for_status()
        return response

    def read_all(self, prefix: bytes) -> dict[bytes, bytes]:
        """Return the keys and values under a prefix that ends with a slash, read linearizably."""
        if not isinstance(self.dialect, dialects.Etcd):
            entries = self.get(f"/v1/kv/{prefix.decode()}?recurse&consistent").json()
            return {entry["Key"].encode(): b64decode(entry["Value"] or "") for entry in entries}
        # Our gRPC client doesn't decode responses, so use etcd's JSON gateway.
        end = prefix[:-1] + b"0"  # "0" follows the slash
        response = requests.post(
            f"{self.cluster.leader().url}/v3/kv/range",
            json={"key": b64encode(prefix).decode(), "range_end": b64encode(end).decode()},
            timeout=ASK_SECONDS,
        )
        response.raise_for_status()
        entries = response.json().get("kvs", [])
        return {b64decode(entry["key"]): b64decode(entry.get("value", "")) for entry in entries}

    def metric(self, name: str, path: str = "/metrics") -> int:
        """The sum of a metric's samples at the leader."""
        lines = self.get(path).text.splitlines()
        return round(sum(float(line.split()[-1]) for line in lines if line.startswith(name)))

    def send(
        self,
        stream: Iterator[bytes],
        connections: int,
        seconds: float = 600.0,
        *,
        follower: bool = False,
        rate: float = 0.0,
        pauses_follower: bool = False,
    ) -> LoadResult:
        """Generate load with :func:`benchmarks.compare.load.run`.

        :raises InvalidMeasurement: if any request fails.
        """
        address = self.address(follower=follower)
        channels = self.dialect.channels
        with ExitStack() as stack:
            for pid in self.cluster.followers()[0].pids() if pauses_follower else ():
                os.kill(pid, signal.SIGSTOP)
                stack.callback(os.kill, pid, signal.SIGCONT)
            figures = load.run(
                (address,), stream, connections, seconds, rate=rate, channels=channels
            )
        if figures.bad:
            raise InvalidMeasurement(
                f"{figures.bad} requests failed, and {len(figures.ended)} succeeded"
            )
        if not figures.rate:
            raise InvalidMeasurement(f"no request finished within {seconds:g} s")
        return figures


class _EtcdNode(Node):
    def __init__(
        self, name: str, directory: Path, port: int, peers: dict[str, str], host: Host
    ) -> None:
        self.name = name
        self.host = host
        self.url = f"http://{host.ip}:{port}"
        self.process = None
        self.log_path = directory / f"{name}.log"
        self._options = {
            "name": name,
            "data-dir": directory / name,
            "initial-cluster": ",".join(map("=".join, peers.items())),
            "log-level": "error",
            "listen-client-urls": self.url,
            "advertise-client-urls": self.url,
            "listen-peer-urls": peers[name],
            "initial-advertise-peer-urls": peers[name],
        }

    def start(self) -> None:
        options = [f"--{name}={value}" for name, value in self._options.items()]
        line = [*self.host.launcher, _find_etcd(), *options]
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(line, env={}, stdout=log, stderr=log)

    def ready(self) -> bool:
        return requests.get(f"{self.url}/health", timeout=ASK_SECONDS).ok


class _EtcdCluster(Cluster):
    def __init__(self, directory: Path, hosts: Sequence[Host]) -> None:
        ports = free_ports(2 * NODES)
        named = {f"e{number}": host for number, host in enumerate(hosts or [LOCALHOST] * NODES)}
        peers = {name: f"http://{host.ip}:{ports.pop()}" for name, host in named.items()}
        self.nodes = [
            _EtcdNode(name, directory, ports.pop(), peers, host) for name, host in named.items()
        ]

    def leader(self) -> Node:
        def leads(node: Node) -> bool:
            metrics = requests.get(f"{node.url}/metrics", timeout=ASK_SECONDS).text
            return "\netcd_server_is_leader 1" in metrics

        found: Node = wait_until(lambda: next(filter(leads, self.nodes), None), "etcd has a leader")
        return found


def _find_etcd() -> str:
    return shutil.which(os.environ.get("ETCD_BIN") or "etcd") or ""


def problem(peer: str) -> str:
    """Return why a system can't be started, or an empty string if it can."""
    if peer == "consul":
        return "" if find_consul() else "Consul is missing; run `make consul`, or set CONSUL_BIN"
    if peer == "etcd":
        return "" if _find_etcd() else "etcd is missing; put it on PATH, or set ETCD_BIN"
    if not peer.startswith(CHECKOUT):
        return f"unknown peer {peer!r}; use consul, etcd, or {CHECKOUT}PATH"
    program = _checkout(peer) / ".venv/bin/kvorum"
    return "" if program.is_file() else f"{program} is missing; run `make setup` in that checkout"


def _checkout(peer: str) -> Path:
    return Path(peer.removeprefix(CHECKOUT)).expanduser().resolve()


def create(
    name: str,
    directory: Path,
    consul_timing: str = CONSUL_DEFAULT_TIMING,
    variant: Variant = DEFAULT,
    *,
    acls: bool = False,
    hosts: Sequence[Host] = (),
) -> System:
    """Configure a cluster without starting it. See :func:`started` for the other parameters.

    :param acls: whether kvorum and Consul enforce ACLs (see :mod:`benchmarks.acl`).
    :param hosts: where each node runs, if not on localhost.
    """
    size = variant.value_bytes
    token = acl.TOKEN if acls else ""
    if name == "etcd":
        told = subprocess.check_output([_find_etcd(), "--version"], env={}, text=True)
        return System("etcd", told.split()[2], _EtcdCluster(directory, hosts), dialects.Etcd(size))
    if name == "consul":
        servers = ConsulCluster(directory, find_consul(), NODES, token, hosts)
        for node in servers.nodes:
            assert isinstance(node, ConsulNode)
            node.argv += ["-hcl", CONSUL_SETTINGS, "-hcl", consul_timing]
        release = version(find_consul()).split(" v")[-1]
        return System("Consul", release, servers, dialects.Consul(size), find_consul())
    settings = {**(acl.SETTINGS if acls else {}), **variant.settings}
    cluster = Cluster(directory, variant.nodes, settings, hosts=hosts)
    cluster.token = token or None
    if name == "kvorum":
        cli = str(Path(sys.executable).with_name("kvorum"))
        return System(name, machine.commit(), cluster, dialects.Kvorum(size), cli)
    for node in cluster.nodes:
        node.python = str(_checkout(name) / ".venv/bin/python")
    cli = str(_checkout(name) / ".venv/bin/kvorum")
    return System(name, machine.commit(_checkout(name)), cluster, dialects.Kvorum(size), cli)


@contextmanager
def started(
    name: str,
    directory: Path,
    consul_timing: str = CONSUL_DEFAULT_TIMING,
    variant: Variant = DEFAULT,
) -> Iterator[System]:
    """Run a fresh cluster for the duration of the block.

    :param name: ``kvorum``, or another system for which :func:`problem` reports nothing.
    :param directory: where to put data and logs. It must not exist yet.
    :param consul_timing: Consul's Raft timing, in HCL. Other systems use their defaults.
    """
    directory.mkdir()
    system = create(name, directory, consul_timing, variant, acls=True)
    try:
        system.cluster.start_all()
        for node in system.cluster.nodes if system.cluster.token else ():
            acl.wait_until_enforced(node.url)
        if system.is_kvorum:  # new nodes have a history only after they have agreed on their level
            wait_until(lambda: system.get("/v1/settings?prefix=a/"), f"{name} has a history")
        if system.cluster.token:
            acl.create_teams(system.cluster.leader().url)
        yield system
    finally:
        system.cluster.kill_all()


def settle(systems: Iterable[System]) -> None:
    """Wait up to five seconds until the systems are idle. Otherwise the work that one run leaves
    behind, such as a snapshot, would slow down the next run.
    """
    pids = [pid for system in systems for node in system.cluster.nodes for pid in node.pids()]
    for _ in range(_IDLE_TRIES):
        before = total_cpu_seconds(pids)
        time.sleep(_IDLE_SECONDS)
        if total_cpu_seconds(pids) - before < _IDLE_CORES * _IDLE_SECONDS:
            return
