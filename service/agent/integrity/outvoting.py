"""Takes a node out of service when a comparison shows that its state is wrong.

Each node judges only itself. An outvoted node keeps its data and its vote, since its log is fine.
"""

import asyncio
import logging
import random
from collections import Counter
from collections.abc import Sequence
from typing import Any

from raft.core.messages import InstallSnapshot
from raft.ports.storage import SnapshotSource
from raft.runtime.server import RaftServer
from raft.transport.http import HttpTransport
from service.agent.integrity.automatic_comparison import POLL_SECONDS, Gather
from service.agent.machine import ObservedMachine
from service.agent.tasks.leader_loop import repeat_on_leader
from service.process.polling import until_next
from service.store.digests import Stage

log = logging.getLogger(__name__)

_UNDECIDED = (Stage.BEHIND, Stage.COMPUTING, Stage.UNREACHABLE)


def trusted_digest(nodes: Sequence[dict[str, Any]]) -> str:
    """Return the digest of all nodes, or of a majority of voters that didn't copy it, or ""."""
    if len(nodes) > 1 and len({node["sha256"] for node in nodes}) == 1:
        return str(nodes[0]["sha256"])
    voters = [node for node in nodes if node["voter"]]
    votes = Counter(node["sha256"] for node in voters if node["snapshot_index"] == 0)
    return next((sha256 for sha256 in votes if votes[sha256] > max(len(voters) // 2, 1)), "")


async def judge(machine: ObservedMachine, gather: Gather, wakeup: asyncio.Event) -> None:
    """Record whether this node has the trusted digest after each comparison, until canceled."""
    judged = (0, 0)
    while True:
        await asyncio.sleep(until_next(POLL_SECONDS))
        store = machine.store
        generation, index = store.generation, machine.digests.latest_index()
        own = machine.digests.read(index, index).sha256
        if not own or judged == (generation, index):
            continue
        result = await gather(index)
        if result["index"] != index:
            continue
        if trusted := trusted_digest(result["nodes"]):
            if own != trusted:
                log.error("this node is outvoted at index %d, so it won't serve clients", index)
            await asyncio.to_thread(store.record_verdict, generation, is_correct=own == trusted)
            wakeup.set()
        if trusted or not any(node["stage"] in _UNDECIDED for node in result["nodes"]):
            judged = (generation, index)


async def step_down(machine: ObservedMachine, server: RaftServer, wakeup: asyncio.Event) -> None:
    """Transfer leadership whenever this node leads while it's outvoted, until canceled."""

    async def transfer() -> None:
        # Two outvoted nodes could otherwise keep choosing each other.
        if ready := [peer.peer for peer in server.successors() if peer.caught_up]:
            await server.transfer(random.choice(ready))  # noqa: S311 - not for security

    server.observe(lambda _: wakeup.set())
    await repeat_on_leader(
        server,
        transfer,
        purpose="step down",
        interval_seconds=POLL_SECONDS,
        is_allowed=lambda: machine.store.is_outvoted,
        wakeup=wakeup,
    )


class GuardedTransport(HttpTransport):
    """A transport that doesn't spread the state of ``machine`` while it's outvoted."""

    machine: ObservedMachine

    async def send_snapshot(self, message: InstallSnapshot, source: SnapshotSource) -> None:
        """Send a Raft snapshot, or raise ``OSError`` so that the peer waits for another leader."""
        if self.machine.store.is_outvoted:
            raise OSError("this node is outvoted")
        await super().send_snapshot(message, source)
