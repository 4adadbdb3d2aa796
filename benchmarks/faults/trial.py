"""Runs one system through one case."""

import asyncio
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Barrier
from typing import NamedTuple
from urllib.parse import urlsplit

import uvloop

from benchmarks.compare import load, systems
from benchmarks.compare.systems import System
from benchmarks.compare.variants import NODES
from benchmarks.faults import network
from benchmarks.faults.cases import Faults, delay_file, round_trip_seconds
from tests.support.cluster import Host, Node
from tests.support.polling import wait_until

REQUESTS_PER_SECOND = 4
"""The rate of writes, and also of reads. It's low so that only the fault limits a system."""
KEY = b"bench/key"
IPS = [f"10.77.0.{number}" for number in range(1, NODES + 1)]


class Served(NamedTuple):
    """How many requests succeeded while the fault lasted."""

    writes: int
    reads: int


class _Timed(load.Open):
    """An open loop that doesn't wait for late responses, since they don't count."""

    def __init__(self, requests: Iterator[bytes], seconds: int) -> None:
        self.count = seconds * REQUESTS_PER_SECOND
        super().__init__(islice(requests, self.count), seconds, REQUESTS_PER_SECOND)

    def end(self) -> None:
        super().end()
        self._over.set()


def build_launcher(directory: Path) -> Path:
    """Compile the program that slows a node's disk, and return its path."""
    program = directory / "slow_sync"
    source = Path(__file__).with_name("slow_sync.c")
    subprocess.run(["cc", "-O1", "-Wall", "-pthread", "-o", program, source], check=True)
    return program


def run(
    name: str, case: str, folder: Path, *, seconds: int, launcher: Path, together: Barrier
) -> tuple[str, Served]:
    """Start a cluster with default settings, inject a case's faults, and count what it serves.

    Call this in a thread that you can discard (see :func:`benchmarks.faults.network.connected`).

    :param name: the system, as in :func:`benchmarks.compare.systems.started`.
    :param together: shared by trials that run side by side, so that none is measured while another
        is starting or stopping.
    :returns: the system's column heading, and its result.
    """
    with network.connected(IPS) as links, ExitStack() as stack:
        links.delay_seconds = round_trip_seconds(case) / 2
        directory = Path(stack.enter_context(TemporaryDirectory(dir=folder)))
        system = systems.create(name, directory, hosts=_hosts(links, launcher, directory))
        stack.callback(system.cluster.kill_all)
        system.cluster.start_all()
        _store_key(system)
        together.wait()
        faults = Faults(system.cluster, links, directory, stack)
        for fault in case.split("+"):
            faults.inject(fault)
        served = uvloop.run(_count(system, seconds))
        together.wait()
    return name if name == "kvorum" else f"{system.name} {system.release}", served


def _hosts(links: network.Network, launcher: Path, directory: Path) -> list[Host]:
    nsenter = str(shutil.which("nsenter"))  # etcd runs without a PATH
    return [
        Host(
            ip,
            (
                nsenter,
                f"--net={links.namespaces[ip]}",
                str(launcher),
                str(delay_file(directory, ip)),
            ),
        )
        for ip in IPS
    ]


def _store_key(system: System) -> None:
    """Write through each node in turn, which shows that they all know the leader."""
    for node in system.cluster.nodes:

        def is_stored(node: Node = node) -> bool:
            write = system.dialect.fill([KEY])
            return not load.run(
                (_address(node),), write, 1, 10, channels=system.dialect.channels
            ).bad

        wait_until(is_stored, f"{node.name} accepts a write")


async def _count(system: System, seconds: int) -> Served:
    """Send writes and linearizable reads to each running node in turn, without retrying."""
    dialect = system.dialect
    running = tuple(_address(node) for node in system.cluster.nodes if not node.ended())

    async def count(requests: Iterator[bytes]) -> int:
        stream = _Timed(requests, seconds)
        # Every request has its own connection, so none waits for an earlier one.
        figures = await stream.run(running, stream.count, dialect.channels * len(running))
        return round(figures.rate * seconds)

    return Served(
        *await asyncio.gather(count(dialect.put([KEY])), count(dialect.get([KEY], b"?consistent")))
    )


def _address(node: Node) -> load.Address:
    return node.host.ip, urlsplit(node.url).port or 0
