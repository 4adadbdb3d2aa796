"""Reports a node whose storage has stalled, and moves leadership off a stalled state machine.

Raft handles a stalled log on its own. Its messages don't say how far a follower has applied,
though, so a leader whose state machine has stalled asks the other voters directly. If they're
stuck too, an election would only add to the outage (docs/design/raft.md).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from raft.core.model import Member
from raft.errors import NodeStopped, OutcomeUnknown, Rejected
from raft.runtime.server import RaftServer
from service.process.polling import until_next

log = logging.getLogger(__name__)

POLL_SECONDS = 1.0
STATE_STALLED = "this node has stopped applying writes to its state database; check its disk"
LOG_STALLED = "a write to this node's Raft log isn't completing; check its disk"


class StallMonitor:
    """Watches one Raft server for stalls.

    :param has_applied: asks whether a member has applied the log up to an index.
    :param report: called with the reason when a stall begins, and with "" when it ends.
    """

    def __init__(
        self,
        server: RaftServer,
        has_applied: Callable[[Member, int], Awaitable[bool]],
        report: Callable[[str], None],
    ) -> None:
        self._server = server
        self._has_applied = has_applied
        self._report = report
        self._reason = ""
        self._commit_index = 0

    async def run(self) -> None:
        """Poll until the server stops or the task is canceled."""
        try:
            with suppress(NodeStopped):
                while True:
                    await asyncio.sleep(until_next(POLL_SECONDS))
                    await self.poll()
        finally:
            self._report("")

    async def poll(self) -> None:
        """Update the reported reason, and transfer leadership if that would help."""
        driver = self._server.driver
        # A healthy follower has had time to apply what was committed at the previous poll.
        index, self._commit_index = self._commit_index, driver.node.commit_index
        if not driver.is_apply_stalled:
            self._set_reason(LOG_STALLED if driver.is_log_stalled else "")
            return
        self._set_reason(STATE_STALLED)
        if self._server.leads and index > driver.node.applied_index:
            await self._try_transfer(index)

    def _set_reason(self, reason: str) -> None:
        if reason == self._reason:
            return
        self._reason = reason
        self._report(reason)
        if reason:
            log.warning("storage stalled: %s", reason)
        else:
            log.info("storage is no longer stalled")

    async def _try_transfer(self, index: int) -> None:
        """Transfer leadership to the best successor that has applied ``index``, if there is one."""
        server = self._server
        members = {member.id: member for member in server.status().configuration.members}
        for successor in server.successors():
            member = members[successor.peer]
            if not await self._has_applied(member, index):
                continue
            if not (server.leads and server.driver.is_apply_stalled):
                return
            log.warning("transferring leadership to %s, which is applying writes", member.name)
            with suppress(Rejected, OutcomeUnknown):
                await server.transfer(member.id)
                return
