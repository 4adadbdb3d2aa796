"""Handles commands that failed while a node applied them.

Such a failure should depend only on the command and the state, so it should be the same on every
node (:mod:`service.store.failures`). To verify this after each failure, every node compares its
state file with the stored checksums, and the leader compares the states of all nodes.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from typing import Any

from raft.runtime.server import RaftServer
from service.agent.tasks.leader_loop import repeat_on_leader
from service.domain.codec import encode
from service.domain.commands import CheckState
from service.domain.results import CommandFailed, decode

log = logging.getLogger(__name__)

POLL_SECONDS = 1.0
BETWEEN_SECONDS = 60.0
"""The shortest time between two comparisons. A comparison is expensive, because every node reads
its whole state.
"""
COMPARISON_SECONDS_MAX = 600.0
Gather = Callable[[int], Awaitable[dict[str, Any]]]


class FailedCommands:
    """Counts the commands that have failed since this node started, and starts checks of the state
    after such failures.
    """

    def __init__(self) -> None:
        self._count = 0
        self._last_index = 0
        self._verified = 0
        self._compared = 0
        self._differences = 0

    @property
    def numbers(self) -> dict[str, float]:
        """Metrics: the count and last index of failed commands, and how often states differed."""
        return {
            "commands_failed_total": float(self._count),
            "commands_failed_last_index": float(self._last_index),
            "state_differences_total": float(self._differences),
        }

    def record(self, failed: CommandFailed) -> None:
        """Record a command that failed and was rolled back. Called by the thread that applies
        entries.
        """
        self._count += 1
        self._last_index = failed.index
        log.error(
            "the command at index %d failed and changed nothing: %s", failed.index, failed.reason
        )

    async def run(self, server: RaftServer, gather: Gather, suspect: Callable[[str], None]) -> None:
        """Whenever a replicated command has failed, verify this node's state file and, on the
        leader, compare the states of all nodes. Runs until the task is cancelled.

        :param gather: asks all nodes for the digest of their state at an index; see
            :meth:`service.agent.integrity.state_comparison.StateComparison.gather`.
        :param suspect: starts a comparison of the state file with its checksums.
        """

        def verify_own_state() -> None:
            if (last := self._last_index) > self._verified:
                self._verified = last
                suspect(f"the command at index {last} failed")

        async def compare() -> None:
            if (last := self._last_index) > self._compared:
                await self._compare(server, gather)
                self._compared = last
                await asyncio.sleep(BETWEEN_SECONDS)

        await repeat_on_leader(
            server,
            compare,
            purpose="compare the states",
            pause_seconds=POLL_SECONDS,
            prepare=verify_own_state,
        )

    async def _compare(self, server: RaftServer, gather: Gather) -> None:
        (result,) = await server.propose([encode(CheckState())])
        index = decode(result).index
        deadline = time.monotonic() + COMPARISON_SECONDS_MAX
        response = await gather(index)
        while response["verdict"] == "computing" and time.monotonic() < deadline:
            await asyncio.sleep(POLL_SECONDS)
            response = await gather(index)
        if response["verdict"] == "equal":
            log.info(
                "check after a failed command: all nodes still have the same state at index %d",
                index,
            )
            return
        digests = {node["name"]: node["sha256"] or node["stage"] for node in response["nodes"]}
        found = ", ".join(f"{name}: {digest}" for name, digest in digests.items())
        if response["verdict"] == "different":
            self._differences += 1
            log.error(
                "check after a failed command: the nodes now have different states at index %d: %s",
                index,
                found,
            )
        else:
            log.warning(
                "check after a failed command: not all states could be compared at index %d: %s",
                index,
                found,
            )
