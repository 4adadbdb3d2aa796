"""Measures how soon a cluster with TLS has a leader after its nodes return with new addresses.

Each round moves a follower, the leader, two nodes that swap addresses, and all nodes. The nodes are
killed first. They run as processes, or as containers whose settings name no other node, but only a
shared network alias. The containers advertise their host names (the default) or their IP addresses.

Times count from the start of the last process or container, so they include the start of Python.
The cluster has a leader when the first node is ready. The exit status is 1 if this takes more than
5 s, or if a key or the id of a member is lost.
"""

import argparse
import os
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import datetime
from itertools import cycle
from pathlib import Path
from typing import Any

import requests

from tests.support.cluster import Cluster, certificate, free_ports, wait_until
from tests.support.containers import built_image, remove_all, run

NAMES = ("n1", "n2", "n3")
KINDS = ("processes", "host-names", "ip-addresses")
ALIAS = "kvorum"
LEADER_SECONDS_MAX = 5.0
POLL_SECONDS = 0.1

Addresses = dict[str, str]
"""Maps the name of a node to its peer address."""


class Processes:
    """Nodes as processes. A node that moves gets the new addresses in ``initial_cluster``."""

    def __init__(self, directory: Path) -> None:
        self._cluster = Cluster(directory)
        self._nodes = {node.name: node for node in self._cluster.nodes}
        self.urls = {name: node.url for name, node in self._nodes.items()}

    def form(self) -> None:
        """Start a new cluster."""
        self._cluster.start_all()

    def new_address(self) -> str:
        """An unused peer address."""
        return f"127.0.0.1:{free_ports(1)[0]}"

    def move(self, addresses: Addresses) -> float:
        """Restart nodes at other addresses. Return the last start, in seconds since 1970."""
        self._cluster.move({self._nodes[name]: address for name, address in addresses.items()})
        return time.time()

    def close(self) -> None:
        """Stop all nodes."""
        self._cluster.stop_all()


class Containers:
    """Nodes as containers that share a network alias. The methods are those of :class:`Processes`.

    :param name: the name of the image and of the network.
    :param by_ip: whether the nodes advertise their IP addresses instead of their host names.
    """

    def __init__(self, directory: Path, name: str, *, by_ip: bool) -> None:
        self._directory = directory
        self._name = name
        self._label = f"kvorum.test={name}"
        self._by_ip = by_ip
        self._subnet = f"198.18.{os.getpid() % 256}"  # reserved for tests by RFC 2544
        self._hosts = cycle(range(2, 255))
        self._ips: dict[str, str] = {}
        self._containers: dict[str, str] = {}
        self._ports = dict(zip(NAMES, free_ports(3), strict=True))
        self.urls = {node: f"http://127.0.0.1:{port}" for node, port in self._ports.items()}

    def form(self) -> None:
        """Start the first node alone. The other nodes join through the alias."""
        subnet = f"--subnet={self._subnet}.0/24"
        run(["docker", "network", "create", subnet, f"--label={self._label}", self._name])
        for node in NAMES:
            (self._directory / node).mkdir()
            self._create(node, self.new_address(), joins=node != NAMES[0])
        run(["docker", "start", *self._containers.values()])

    def new_address(self) -> str:
        """An unused peer address, with an unused IP address."""
        host = next(self._hosts)
        ip = f"{self._subnet}.{host}"
        address = f"{ip}:8300" if self._by_ip else f"host{host}:8300"
        self._ips[address] = ip
        return address

    def move(self, addresses: Addresses) -> float:
        """Replace containers. Return the last start, in seconds since 1970."""
        run(["docker", "rm", "--force", *(self._containers[node] for node in addresses)])
        created = [self._create(node, address) for node, address in addresses.items()]
        run(["docker", "start", *created])
        started = run(["docker", "inspect", "--format", "{{.State.StartedAt}}", created[-1]])
        return datetime.fromisoformat(started).timestamp()

    def close(self) -> None:
        """Remove the containers and the network."""
        remove_all(self._label)

    def _create(self, node: str, address: str, *, joins: bool = True) -> str:
        settings = certificate(self._directory, node) | {
            "KVORUM_NAME": node,
            "KVORUM_JOIN": f"{ALIAS}:8300" if joins else "",
            "KVORUM_PEER_ADVERTISE": address if self._by_ip else "",
        }
        tls = Path(settings["KVORUM_PEER_TLS_CERT"]).parent
        options = [
            f"--label={self._label}",
            f"--network={self._name}",
            f"--network-alias={ALIAS}",
            f"--ip={self._ips[address]}",
            f"--hostname={'' if self._by_ip else address.partition(':')[0]}",
            f"--publish=127.0.0.1:{self._ports[node]}:8500",
            f"--user={os.getuid()}",
            f"--volume={self._directory / node}:/data",
            f"--volume={tls}:{tls}:ro",
            *(f"--env={name}={value}" for name, value in settings.items()),
        ]
        self._containers[node] = run(["docker", "create", *options, self._name])
        return self._containers[node]


Nodes = Processes | Containers


def await_ok(method: str, url: str, body: str = "") -> requests.Response:
    """Repeat a request until it succeeds. The pauses leave the processors to the nodes."""

    def attempt() -> requests.Response:
        time.sleep(POLL_SECONDS)
        return requests.request(method, url, data=body, timeout=15)

    return wait_until(attempt, f"{method} {url} succeeds", 120)


def ready_at(url: str) -> float:
    """Wait until a node is ready, and return this moment in seconds since 1970."""
    await_ok("GET", f"{url}/readyz")
    return time.time()


def voters(nodes: Nodes, field: str) -> dict[str, Any]:
    """Maps the name of each voter to a field of the Raft configuration."""
    found = await_ok("GET", f"{nodes.urls['n1']}/v1/operator/raft/configuration").json()
    return {one["Node"]: one[field] for one in found["Servers"] if one["Voter"]}


def moves(nodes: Nodes) -> Iterator[tuple[str, Addresses]]:
    """The moves of one round. Each move is chosen after the previous one has happened."""

    def find(*, leads: bool) -> str:
        return next(name for name, one in voters(nodes, "Leader").items() if one == leads)

    yield "a follower", {find(leads=False): nodes.new_address()}
    yield "the leader", {find(leads=True): nodes.new_address()}
    one, present = find(leads=True), voters(nodes, "Address")
    other = next(name for name in NAMES if name != one)
    yield "two swap", {one: present[other], other: present[one]}
    yield "all nodes", {name: nodes.new_address() for name in NAMES}


def measure(nodes: Nodes, addresses: Addresses, keys: list[str]) -> list[float]:
    """Write one more key, move nodes, and check that nothing is lost.

    :returns: for each node, the seconds from the last start until the node was ready.
    """
    ids, expected = voters(nodes, "ID"), voters(nodes, "Address") | addresses
    keys.append(f"moves/{len(keys):04}")
    await_ok("PUT", f"{nodes.urls['n1']}/v1/kv/{keys[-1]}", "kept")
    started = nodes.move(addresses)
    with ThreadPoolExecutor(len(NAMES)) as pool:
        seconds = [moment - started for moment in pool.map(ready_at, nodes.urls.values())]
    wait_until(lambda: voters(nodes, "Address") == expected, f"the members are at {expected}")
    assert voters(nodes, "ID") == ids, "a member has a new id"
    for url in nodes.urls.values():
        assert await_ok("GET", f"{url}/v1/kv/moves/?keys").json() == keys, f"{url} has lost a key"
    return seconds


def run_rounds(kind: str, nodes: Nodes, rounds: int) -> list[float]:
    """Form a cluster and move its nodes. Return the seconds until a leader, for each move."""
    results: list[float] = []
    keys: list[str] = []
    with closing(nodes):
        nodes.form()
        wait_until(lambda: len(voters(nodes, "ID")) == len(NAMES), "all nodes have joined")
        for url in nodes.urls.values():
            ready_at(url)
        for _ in range(rounds):
            for title, addresses in moves(nodes):
                first, *_, last = sorted(measure(nodes, addresses, keys))
                print(
                    f"{kind:13} {title:11} leader {first:4.1f} s, all ready {last:4.1f} s",
                    flush=True,
                )
                results.append(first)
    return results


def main() -> int:
    """Run all rounds, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS)
    options = parser.parse_args()
    seconds = []
    for kind in options.kinds:
        with tempfile.TemporaryDirectory(prefix="kvorum-moves-") as folder:
            if kind == "processes":
                seconds += run_rounds(kind, Processes(Path(folder)), options.rounds)
                continue
            with built_image("moves") as name:
                nodes = Containers(Path(folder), name, by_ip=kind == "ip-addresses")
                seconds += run_rounds(kind, nodes, options.rounds)
    print(
        f"{len(seconds)} moves, nothing lost; a leader after at most {max(seconds):.1f} s"
        f" (limit {LEADER_SECONDS_MAX:g} s, load average {os.getloadavg()[0]:.1f})"
    )
    return 1 if max(seconds) > LEADER_SECONDS_MAX else 0
