"""What is common to all systems that are compared, and how they are asked."""

from abc import ABC, abstractmethod
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import requests

from benchmarks import acl
from benchmarks.compare.load import Address
from benchmarks.compare.workloads import CACHED, WORKLOADS
from tests.support.cluster import wait_until

TOP = Path(__file__).resolve().parents[2]
COUNT = 3
"""Nodes of each."""
ASK_SECONDS = 30.0


class Missing(Exception):
    """A system whose program is not on this machine; the text says how it is found."""


class System(ABC):
    """A running cluster.

    :ivar name: as tables have it.
    :ivar version: as it says itself.
    :ivar note: what a reader must know to read the figures.
    :ivar offers: the workloads in which it promises what kvorum promises.
    :ivar token: every request must carry it; empty if the system runs without ACLs.
    """

    name = ""
    dialect = "consul"
    note = ""
    offers = frozenset(WORKLOADS) - {CACHED}
    token = ""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.version = ""
        self.addresses: list[Address] = []

    @classmethod
    def find(cls) -> str:
        """The program that is not of this checkout; raises :class:`Missing`."""
        return ""

    @abstractmethod
    def start(self) -> None:
        """Start it, and return when it takes writes."""

    @abstractmethod
    def stop(self) -> None:
        """End every process of it."""

    @abstractmethod
    def leader_number(self) -> int:
        """Which address is the leader's, as the cluster itself says; raises when it doesn't
        say so.
        """

    @abstractmethod
    def kill(self, number: int) -> None:
        """SIGKILL to one node."""

    def watched(self) -> Address:
        """The node that gets the blocking queries: a follower."""
        return self.roles()[1]

    def waiting(self) -> int:
        """The number of blocking queries that wait at the node of :meth:`watched`."""
        raise NotImplementedError

    def leader(self) -> int:
        """Which address is the leader's, as soon as there is one."""
        found: list[int] = wait_until(lambda: [self.leader_number()], f"{self.name} has a leader")
        return found[0]

    def roles(self) -> tuple[Address, Address]:
        """The addresses of the leader and of one follower."""
        number = self.leader()
        return self.addresses[number], self.addresses[(number + 1) % len(self.addresses)]


def ask_json(url: str, token: str, body: bytes | None = None) -> Any:
    """What JSON is answered; raises while it isn't."""
    headers = {"X-Consul-Token": token} if token else {}
    answer = requests.request(
        "GET" if body is None else "POST", url, data=body, headers=headers, timeout=ASK_SECONDS
    )
    answer.raise_for_status()
    return answer.json()


def gauge(url: str, name: str) -> int:
    """The sum of a metric's samples on a page in the format of Prometheus."""
    answer = requests.get(url, headers=acl.HEADERS, timeout=ASK_SECONDS)
    answer.raise_for_status()
    lines = answer.text.splitlines()
    return round(sum(float(line.split()[-1]) for line in lines if line.startswith(name)))


def address_of(url: str) -> Address:
    """Host and port of a URL."""
    parts = urlsplit(url)
    return parts.hostname or "", parts.port or 0
