"""Measures how killing the leader affects clients that write to the other nodes and never retry.

Writes arrive at a fixed rate. In a closed loop, every client could be stuck on a write that died
with the leader, and we would measure the server's request timeout instead of its election.
"""

import asyncio
import time
from collections.abc import Iterable, Iterator
from itertools import cycle, pairwise
from urllib.parse import urlsplit
from uuid import uuid4

import uvloop

from benchmarks import acl
from benchmarks.compare.dialects import Dialect, values
from benchmarks.compare.load import Connection, Open
from benchmarks.compare.results import Failover
from benchmarks.compare.systems import InvalidMeasurement, System, settle

WRITES_PER_SECOND = 100
CONNECTIONS = 500
"""Enough to keep sending while five seconds' worth of writes wait for a response."""
STEADY_WRITES = 100
"""How many writes must succeed before the kill, and again after it."""
SECONDS_MAX = 60.0
POLL_SECONDS = 0.05
PREFIX = b"bench/"


class Writes(Open):
    """An open loop that never reuses a key, so that a later write can't hide a lost one.

    :ivar acknowledged: the key and value of each successful write.
    """

    def __init__(self, dialect: Dialect) -> None:
        super().__init__(self._generate(dialect), SECONDS_MAX, WRITES_PER_SECOND)
        self.acknowledged: list[tuple[bytes, bytes]] = []
        self._in_flight: dict[Connection, tuple[bytes, bytes]] = {}

    def _generate(self, dialect: Dialect) -> Iterator[bytes]:
        for team, value in zip(cycle(acl.TEAMS), values()):
            self._latest = (PREFIX + team + uuid4().hex.encode(), value)
            yield dialect.write(*self._latest)

    def ask(self, connection: Connection, since: float) -> bool:
        """Send the next write and remember which connection it's on."""
        sent = super().ask(connection, since)
        self._in_flight[connection] = self._latest
        return sent

    def answered(self, connection: Connection, good: bool) -> None:
        """Record a successful write before its connection is reused."""
        if good:
            self.acknowledged.append(self._in_flight[connection])
        super().answered(connection, good)


def measure(system: System) -> Failover:
    """Kill the leader with SIGKILL under load, and restart it once writes have resumed.

    :raises InvalidMeasurement: if writes don't resume, an acknowledged write is lost, or the
        leader changes before it's killed.
    """
    settle([system])
    load = Writes(system.dialect)
    result = uvloop.run(_kill_under_load(system, load))
    system.cluster.start_all()
    stored = system.read_all(PREFIX)
    if lost := [key for key, value in load.acknowledged if stored.get(key) != value]:
        raise InvalidMeasurement(
            f"{system.name} lost {len(lost)} of {len(load.acknowledged)} acknowledged writes,"
            f" starting with {lost[0].decode()}"
        )
    return result


def write_gap(acknowledged: Iterable[float], killed: float) -> float:
    """Return the longest pause between acknowledgments that ended after the kill, in seconds.

    The first pause isn't necessarily the election, since a response can outlive the old leader.

    :param acknowledged: when each write succeeded, in order and on the same clock as ``killed``.
    """
    return max(later - earlier for earlier, later in pairwise(acknowledged) if later > killed)


async def _kill_under_load(system: System, load: Writes) -> Failover:
    leader = system.cluster.leader()
    urls = [urlsplit(node.url) for node in system.cluster.nodes if node is not leader]
    survivors = tuple((url.hostname or "", url.port or 0) for url in urls)
    figures = load.figures
    channels = system.dialect.channels * len(survivors)
    sending = asyncio.create_task(load.run(survivors, CONNECTIONS, channels))

    async def wait_for_writes(when: str) -> None:
        target = len(figures.ended) + STEADY_WRITES
        while len(figures.ended) < target:
            if sending.done():
                failed = sending.result().bad
                raise InvalidMeasurement(
                    f"{system.name} stopped accepting writes {when} the kill ({failed} failed)"
                )
            await asyncio.sleep(POLL_SECONDS)

    try:
        await wait_for_writes("before")
        if await asyncio.to_thread(system.cluster.leader) is not leader:
            raise InvalidMeasurement(f"{system.name} changed leaders before the kill")
        failed_before = figures.bad
        killed = time.monotonic()
        await asyncio.to_thread(leader.kill)
        await wait_for_writes("after")
    finally:
        load.end()
    await sending
    return Failover(round(write_gap(figures.ended, killed) * 1000, 1), figures.bad - failed_before)
