"""Measures how killing the leader affects clients that write to the other nodes and never retry.

Writes arrive at a fixed rate. In a closed loop, every client could be stuck on a write that died
with the leader, and we would measure the server's request timeout instead of its election.
"""

import asyncio
import time
from collections.abc import Iterable
from itertools import pairwise
from urllib.parse import urlsplit

import uvloop

from benchmarks.compare.load import Open
from benchmarks.compare.results import Failover
from benchmarks.compare.rows import KEYS
from benchmarks.compare.systems import InvalidMeasurement, System, settle

WRITES_PER_SECOND = 100
CONNECTIONS = 500
"""Enough to keep sending while five seconds' worth of writes wait for a response."""
STEADY_WRITES = 100
"""How many writes must succeed before the kill, and again after it."""
SECONDS_MAX = 60.0
POLL_SECONDS = 0.05


def measure(system: System) -> Failover:
    """Kill the leader with SIGKILL under load, and restart it once writes have resumed.

    :raises InvalidMeasurement: if writes don't resume, or the leader changes before it's killed.
    """
    settle([system])
    result = uvloop.run(_kill_under_load(system))
    system.cluster.start_all()
    return result


def write_gap(acknowledged: Iterable[float], killed: float) -> float:
    """Return the longest pause between acknowledgments that ended after the kill, in seconds.

    The first pause isn't necessarily the election, since a response can outlive the old leader.

    :param acknowledged: when each write succeeded, in order and on the same clock as ``killed``.
    """
    return max(later - earlier for earlier, later in pairwise(acknowledged) if later > killed)


async def _kill_under_load(system: System) -> Failover:
    leader = system.cluster.leader()
    urls = [urlsplit(node.url) for node in system.cluster.nodes if node is not leader]
    survivors = tuple((url.hostname or "", url.port or 0) for url in urls)
    load = Open(system.dialect.put(KEYS), SECONDS_MAX, WRITES_PER_SECOND)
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
