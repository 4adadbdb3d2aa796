"""kvorum as it is compared: three nodes of this checkout, alone or with a Redis beside them."""

import shutil
import subprocess
from contextlib import suppress

import requests

from benchmarks import acl
from benchmarks.compare import machine
from benchmarks.compare.system import COUNT, Missing, System, address_of, ask_json, gauge
from benchmarks.compare.workloads import WORKLOADS
from tests.support.cluster import Cluster, Node, free_ports


class Kvorum(System):
    """kvorum, from this checkout."""

    name = "kvorum"
    token = acl.TOKEN

    def settings(self) -> dict[str, str]:
        """What differs from the defaults."""
        return dict(acl.SETTINGS)

    def start(self) -> None:
        """Start it."""
        self.cluster = Cluster(self.directory, COUNT, self.settings())
        self.cluster.start_all()
        self.addresses = [address_of(node.url) for node in self.cluster.nodes]
        self.version = machine.commit()

    def stop(self) -> None:
        """End it."""
        self.cluster.stop_all()

    def leader_number(self) -> int:
        """Whom the nodes name; n1 is the first."""
        for host, port in self.addresses:
            with suppress(requests.RequestException, StopIteration):
                servers = ask_json(
                    f"http://{host}:{port}/v1/operator/raft/configuration", self.token
                )["Servers"]
                return (
                    int(
                        next(server["Node"] for server in servers if server["Leader"]).removeprefix(
                            "n"
                        )
                    )
                    - 1
                )
        raise requests.RequestException("no leader")

    def waiting(self) -> int:
        """Read the gauge of the web worker."""
        host, port = self.watched()
        return gauge(f"http://{host}:{port}/metrics", "kvorum_blocking_queries")

    def kill(self, number: int) -> None:
        """End all processes of a node."""
        node: Node = self.cluster.nodes[number]
        node.kill()


class KvorumWithRedis(Kvorum):
    """kvorum with a Redis beside it, which its agents write to and ``?cached`` reads ask."""

    note = (
        "A Redis runs beside kvorum: it answers ?cached reads; every write goes there too. Consul"
        " takes ?cached with a key, and reads as always."
    )
    offers = frozenset(WORKLOADS)

    @classmethod
    def find(cls) -> str:
        """Of the Redis."""
        if found := shutil.which("redis-server"):
            return found
        raise Missing("no redis-server on PATH")

    def settings(self) -> dict[str, str]:
        """Where the Redis is."""
        return {**super().settings(), "KVORUM_REDIS_URL": f"redis://127.0.0.1:{self._port}/0"}

    def start(self) -> None:
        """Start the Redis first."""
        (self._port,) = free_ports(1)
        line = [
            self.find(),
            "--port",
            str(self._port),
            "--bind",
            "127.0.0.1",
            "--dir",
            str(self.directory),
            "--save",
            "",
        ]
        self._redis = subprocess.Popen(line, stdout=subprocess.DEVNULL)
        super().start()

    def stop(self) -> None:
        """End both."""
        super().stop()
        self._redis.kill()
        self._redis.wait()
