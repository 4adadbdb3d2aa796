"""Schedules replica comparisons, which catch corruption that page checksums miss.

A comparison is a ``CheckState`` log entry, at which every member hashes its state.

Each node keeps its own schedule and ignores comparisons that earlier leaders ran. Its first one is
due shortly after it starts. Elections and restarts therefore bring the next comparison forward
instead of postponing it, and the schedule needs no replicated state.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from raft import Observation, PeerContact
from raft.runtime.server import RaftServer
from service.agent.tasks.leader_loop import repeat_on_leader
from service.domain.codec import encode
from service.domain.commands import CheckState
from service.domain.results import decode

log = logging.getLogger(__name__)

POLL_SECONDS = 1.0
STARTUP_SECONDS = 30.0
INTERVAL_SECONDS = 3_600.0
RETRY_SECONDS = 600.0
"""The retry interval after a mismatch or an incomplete comparison. It's short enough to keep the
mismatch alert firing between attempts.
"""
COOLDOWN_SECONDS = 60.0
"""The minimum time before a requested comparison can follow the previous one. Comparisons are
expensive, since every node reads its entire state.
"""
TIMEOUT_SECONDS = 600.0
Gather = Callable[[int], Awaitable[dict[str, Any]]]


class AutomaticComparison:
    """Compares the replicas hourly and on request, while this node is the leader.

    :param gather: collects every member's digest at a log index (``StateComparison.gather``).
    :param clock: returns monotonic time, in seconds.
    """

    def __init__(self, gather: Gather, clock: Callable[[], float] = time.monotonic) -> None:
        self._gather = gather
        self._clock = clock
        self._not_before = clock()
        self._due_at = clock() + STARTUP_SECONDS
        self._request_reason = ""
        self._mismatch_count = 0

    @property
    def metrics(self) -> dict[str, float]:
        """The number of comparisons run by this node that found a mismatch, for ``/metrics``."""
        return {"state_differences_total": float(self._mismatch_count)}

    def request(self, reason: str) -> None:
        """Ask for a comparison soon. A follower keeps the request until it becomes the leader."""
        self._request_reason = reason

    def observe(self, observation: Observation) -> None:
        """Request a comparison when a Raft snapshot is about to copy this node's state."""
        if isinstance(observation, PeerContact) and observation.state == "snapshot":
            self.request("a member needs a snapshot")

    async def run(self, server: RaftServer) -> None:
        """Run comparisons until canceled."""
        server.observe(self.observe)
        await repeat_on_leader(
            server,
            partial(self.step, server),
            purpose="compare the replicas",
            interval_seconds=POLL_SECONDS,
        )

    async def step(self, server: RaftServer) -> None:
        """Run one comparison if it's due.

        :raises RaftError: if the comparison couldn't be started. It remains due.
        """
        now = self._clock()
        if now < (self._not_before if self._request_reason else self._due_at):
            return
        if len(server.status().configuration.members) == 1:
            return
        (result,) = await server.propose([encode(CheckState())])
        reason, self._request_reason = self._request_reason or "scheduled", ""
        self._due_at = now + RETRY_SECONDS
        response = await self._wait_for_verdict(decode(result).index)
        self._not_before = self._clock() + COOLDOWN_SECONDS
        if response["verdict"] == "equal":
            self._due_at = now + INTERVAL_SECONDS
        self._record_verdict(response, reason)

    async def _wait_for_verdict(self, index: int) -> dict[str, Any]:
        deadline = self._clock() + TIMEOUT_SECONDS
        response = await self._gather(index)
        while response["verdict"] == "computing" and self._clock() < deadline:
            await asyncio.sleep(POLL_SECONDS)
            response = await self._gather(index)
        return response

    def _record_verdict(self, response: dict[str, Any], reason: str) -> None:
        index = response["index"]
        digests = ", ".join(
            f"{node['name']}: {node['sha256'] or node['stage']}" for node in response["nodes"]
        )
        if response["verdict"] == "equal":
            log.info("all replicas match at index %d (%s)", index, reason)
        elif response["verdict"] == "different":
            self._mismatch_count += 1
            log.error("replicas differ at index %d (%s): %s", index, reason, digests)
        else:
            log.info("replica comparison incomplete at index %d (%s): %s", index, reason, digests)
