"""The lasting faults, and the combinations of them that we publish.

A case is one or more faults joined by "+". WHO is leader, follower, other (the second follower),
followers, or all. Times are in milliseconds.

    fsync:WHO:MS       delay each disk sync, or with "never", make it hang
    starve:WHO:OFF:ON  pause WHO's processes for OFF, let them run for ON, and repeat
    kill:WHO           kill WHO's processes
    rtt:MS             give every link between nodes this round-trip time
    loss:WHO:PERCENT   drop that share of the packets to and from WHO
    cut:FROM:TO        drop the packets in one direction
    split:A:B          drop the packets in both directions
    flap:A:B:OFF:ON    split for OFF, heal for ON, and repeat
    firewall:WHO       drop the packets to WHO's ports, but let its own connections work
"""

import os
import re
import signal
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from random import Random
from threading import Event, Thread

from benchmarks.faults.network import Network, Packet
from tests.support.cluster import Cluster, Node

CASES = {
    "none": "No fault",
    "kill:leader": "Leader killed",
    "fsync:leader:2000": "Leader syncs in 2 s",
    "fsync:follower:2000": "One follower syncs in 2 s",
    "fsync:followers:2000": "Both followers sync in 2 s",
    "fsync:all:200": "All sync in 0.2 s",
    "fsync:all:1000": "All sync in 1 s",
    "fsync:all:2000": "All sync in 2 s",
    "fsync:all:200+kill:leader": "All sync in 0.2 s, leader killed",
    "fsync:all:400+kill:leader": "All sync in 0.4 s, leader killed",
    "fsync:all:1000+kill:leader": "All sync in 1 s, leader killed",
    "fsync:follower:700+kill:leader": "One follower syncs in 0.7 s, leader killed",
    "fsync:follower:2000+kill:leader": "One follower syncs in 2 s, leader killed",
    "fsync:leader:1000+kill:follower": "Leader syncs in 1 s, one follower killed",
    "fsync:leader:never": "Leader's disk hangs",
    "fsync:follower:never": "One follower's disk hangs",
    "starve:leader:400:100": "Leader paused 0.4 of every 0.5 s",
    "starve:leader:900:100": "Leader paused 0.9 of every 1 s",
    "starve:follower:900:100": "One follower paused 0.9 of every 1 s",
    "starve:follower:700:300+kill:leader": "One follower paused 0.7 of every 1 s, leader killed",
    "starve:follower:700:300+kill:other": "One follower paused 0.7 of every 1 s, other killed",
    "loss:all:5": "5% packet loss",
    "loss:all:20": "20% packet loss",
    "loss:leader:20": "20% packet loss at the leader",
    "loss:all:5+kill:leader": "5% packet loss, leader killed",
    "loss:all:20+kill:leader": "20% packet loss, leader killed",
    "rtt:100+kill:leader": "100 ms round trips, leader killed",
    "rtt:400": "400 ms round trips",
    "rtt:400+kill:leader": "400 ms round trips, leader killed",
    "flap:leader:followers:1000:1000": "Leader cut off every other second",
    "flap:leader:follower:1000:1000": "One link down every other second",
    "split:leader:follower": "One link down",
    "cut:leader:follower": "One follower can't hear the leader",
    "cut:followers:leader": "Leader can't hear the followers",
    "firewall:leader": "Leader's inbound connections blocked",
}
"""Each published case, and its row's label."""

NEVER_MS = 600_000
_EPHEMERAL_PORTS_START = 32_768
_WHO = ":(leader|follower|other|followers|all)"
_NUMBER = ":[0-9]{1,5}"
_FAULT = re.compile(
    f"none|rtt{_NUMBER}|(kill|firewall){_WHO}|(cut|split){_WHO}{_WHO}|(fsync|loss){_WHO}{_NUMBER}"
    f"|fsync{_WHO}:never|(starve|flap{_WHO}){_WHO}{_NUMBER}{_NUMBER}"
)


def is_valid(case: str) -> bool:
    """Return whether every fault in a case has one of the documented forms."""
    return all(_FAULT.fullmatch(fault) for fault in case.split("+"))


def delay_file(directory: Path, ip: str) -> Path:
    """Return the file that sets a host's sync delay (see ``slow_sync.c``)."""
    return directory / f"{ip}.sync-ms"


def round_trip_seconds(case: str) -> float:
    """Return a case's ``rtt``. It applies from the start, since distance is never sudden."""
    faults = (fault.partition(":") for fault in case.split("+"))
    return next((int(ms) / 1000 for kind, _, ms in faults if kind == "rtt"), 0.0)


class Faults:
    """Injects faults into a healthy cluster.

    :param stack: closing it stops the faults that repeat.
    """

    def __init__(
        self, cluster: Cluster, network: Network, directory: Path, stack: ExitStack
    ) -> None:
        self._network = network
        self._directory = directory
        self._stack = stack
        leader = cluster.leader()
        follower, other = (node for node in cluster.nodes if node is not leader)
        self._nodes = {
            "leader": [leader],
            "follower": [follower],
            "other": [other],
            "followers": [follower, other],
            "all": cluster.nodes,
        }

    def inject(self, fault: str) -> None:
        """Start one fault of a valid case."""
        drop = self._network.drops.append
        match fault.split(":"):
            case ["none"] | ["rtt", _]:
                pass
            case ["fsync", who, ms]:
                delay_ms = NEVER_MS if ms == "never" else int(ms)
                for ip in self._ips(who):
                    delay_file(self._directory, ip).write_text(str(delay_ms))
            case ["starve", who, off_ms, on_ms]:
                self._repeat(partial(_pause, self._nodes[who]), int(off_ms), int(on_ms))
            case ["kill", who]:
                for node in self._nodes[who]:
                    node.kill()
            case ["loss", who, percent]:
                crosses, random = self._between(who, "all"), Random(fault).random
                drop(lambda packet: crosses(packet) and random() < int(percent) / 100)
            case ["cut", source, target]:
                senders, receivers = self._ips(source), self._ips(target)
                drop(lambda packet: packet.sender in senders and packet.receiver in receivers)
            case ["split", some, others]:
                drop(self._between(some, others))
            case ["flap", some, others, off_ms, on_ms]:
                crosses, is_down = self._between(some, others), Event()
                drop(lambda packet: is_down.is_set() and crosses(packet))
                self._repeat(
                    lambda down: is_down.set() if down else is_down.clear(), int(off_ms), int(on_ms)
                )
            case ["firewall", who]:
                ips = self._ips(who)
                drop(lambda packet: packet.receiver in ips and packet.port < _EPHEMERAL_PORTS_START)

    def _ips(self, who: str) -> set[str]:
        return {node.host.ip for node in self._nodes[who]}

    def _between(self, some: str, others: str) -> Callable[[Packet], bool]:
        links = {frozenset((a, b)) for a in self._ips(some) for b in self._ips(others)}
        return lambda packet: frozenset((packet.sender, packet.receiver)) in links

    def _repeat(self, switch: Callable[[bool], None], off_ms: int, on_ms: int) -> None:
        """Call ``switch`` with True to start a fault, and with False to interrupt it."""
        ended = Event()

        def cycle() -> None:
            while not ended.is_set():
                switch(True)
                time.sleep(off_ms / 1000)
                switch(False)
                ended.wait(on_ms / 1000)

        thread = Thread(target=cycle)
        thread.start()
        self._stack.callback(thread.join)
        self._stack.callback(ended.set)


def _pause(nodes: list[Node], paused: bool) -> None:
    for node in nodes:
        for pid in node.pids():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGSTOP if paused else signal.SIGCONT)
