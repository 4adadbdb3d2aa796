"""A simulated network that loses and delays messages, and reports broken connections."""

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from enum import Enum, auto
from random import Random

from raft.core.messages import (
    CONTROL,
    CancelRequest,
    InstallSnapshot,
    Message,
    ProposeRequest,
    ProposeResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from raft.errors import StorageFailed
from raft.ports.storage import SnapshotSource
from raft.runtime.driver import Driver
from tests.tools.fuzz_runtime.virtual_time import Scheduler

OFTEN_LATE = (ProposeRequest, ProposeResponse, CancelRequest, TimeoutNow, VoteRequest, VoteResponse)
"""The messages that are most dangerous if they arrive after their sender has given up."""


class Outage(Enum):
    """How a broken link or a crashed node appears to a sender."""

    SILENT = auto()
    REFUSED = auto()


class Network:
    """The links between the nodes.

    :ivar drivers: the running nodes by name.
    :ivar cuts: the broken links by (sender, recipient).
    :ivar loss_rate: the fraction of messages that are lost.
    :ivar late_rate: the fraction of :data:`OFTEN_LATE` messages that take up to two more seconds.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self.scheduler = scheduler
        self.drivers: dict[str, Driver] = {}
        self.cuts: dict[tuple[str, str], Outage] = {}
        self.loss_rate = 0.0
        self.late_rate = 0.0
        self._crashes: dict[str, Outage] = {}
        self._latency_seconds = scheduler.random.choice((0.0003, 0.0003, 0.005, 0.02))
        self._last_due: dict[tuple[str, str, bool], float] = defaultdict(float)

    def latency_seconds(self, random: Random) -> float:
        """Return a random one-way latency."""
        return self._latency_seconds * (0.7 + random.expovariate(3))

    def outage(self, sender: str, recipient: str) -> Outage | None:
        """Return why the sender can't reach the recipient, or None if it can."""
        if (sender, recipient) in self.cuts:
            return self.cuts[sender, recipient]
        if recipient in self.drivers:
            return None
        return self._crashes.get(recipient, Outage.REFUSED)

    def cut(self, one: str, other: str, outage: Outage) -> None:
        """Break the link between two nodes in both directions."""
        for sender, recipient in (one, other), (other, one):
            self.cuts[sender, recipient] = outage
            self._reset_if_refused(sender, recipient)

    def remove(self, name: str, outage: Outage) -> None:
        """Disconnect a node that has crashed."""
        del self.drivers[name]
        self._crashes[name] = outage
        for other in self.drivers:
            self._reset_if_refused(other, name)

    def carry(self, message: Message) -> None:
        """Deliver a message, unless it's lost. Only late messages are reordered within a lane."""
        scheduler = self.scheduler
        if scheduler.chance(self.loss_rate):
            return
        # Losing the leader's response forces a follower to find the outcome in the log.
        if isinstance(message, ProposeResponse) and scheduler.chance(self.late_rate):
            return
        lane = (message.sender, message.to, type(message) in CONTROL)
        due = max(self._last_due[lane], scheduler.now + self.latency_seconds(scheduler.random))
        self._last_due[lane] = due
        late_rate = self.late_rate if isinstance(message, OFTEN_LATE) else self.late_rate / 20
        if scheduler.chance(late_rate):
            due += scheduler.random.uniform(0, 2)
        driver = self.drivers[message.to]
        scheduler.at(due, driver.loop.call_soon, self._deliver, driver, message)

    def carry_snapshot(self, message: InstallSnapshot, content: bytes) -> None:
        """Store a snapshot on its recipient, and then deliver the message."""
        driver = self.drivers[message.to]

        def arrive() -> None:
            with suppress(StorageFailed):  # the recipient is busy with another snapshot
                sink = driver.begin_snapshot(message)
                sink.write(content)
                sink.commit()
                self._deliver(driver, message)

        driver.loop.call_soon(arrive)

    def _deliver(self, driver: Driver, message: Message) -> None:
        self.scheduler.record(message.to, "receives", message)
        driver.receive((message,))

    def _reset_if_refused(self, name: str, peer: str) -> None:
        if name in self.drivers and self.outage(name, peer) is Outage.REFUSED:
            driver = self.drivers[name]
            seconds = self.latency_seconds(self.scheduler.random)
            driver.loop.call_later(seconds, driver.disconnected, peer)


class SimulatedTransport:
    """One node's :class:`raft.ports.transport.Transport`, until the node crashes."""

    message_bytes_max = 16 * 1024 * 1024

    def __init__(self, network: Network, name: str) -> None:
        self._network = network
        self._name = name
        self._dialing: set[str] = set()

    async def start(self, handler: Driver) -> None:
        self._network.drivers[self._name] = handler

    def connect(self, addresses: Mapping[str, str]) -> None:
        """Ignore the addresses, because the network finds nodes by name."""

    def ensure_connection(self, peer: str) -> bool:
        if self._network.outage(self._name, peer) is not Outage.REFUSED:
            return True
        if peer not in self._dialing:
            self._dialing.add(peer)
            # The driver dials a set of peers, whose order varies between processes. Drawing from
            # the shared generator would make the run depend on that order.
            random = Random(f"{self._network.scheduler.now} {self._name} {peer}")
            seconds = 2 * self._network.latency_seconds(random)
            asyncio.get_running_loop().call_later(seconds, self._on_refused, peer)
        return False

    def send(self, messages: tuple[Message, ...]) -> None:
        for message in messages:
            if self._network.outage(self._name, message.to) is None:
                self._network.carry(message)
            else:
                self.ensure_connection(message.to)

    async def send_snapshot(self, message: InstallSnapshot, source: SnapshotSource) -> None:
        await asyncio.sleep(0.02)
        if self._network.outage(self._name, message.to) is not None:
            raise ConnectionError(f"{message.to} is unreachable")
        self._network.carry_snapshot(message, source.read_at(0, source.size))

    def _on_refused(self, peer: str) -> None:
        self._dialing.remove(peer)
        driver = self._network.drivers[self._name]
        driver.unreachable(peer)
        driver.dial_failed(peer)
