"""Manages the feature level of the cluster. This number limits which commands the Raft log may
contain, so that even members with an earlier version can apply every command.

The leader asks every member for the highest level that the member supports. It then raises the
level of the cluster to the lowest level in these responses. If a member does not respond, the level
of the cluster stays the same. The leader repeats these steps until the cluster uses the highest
level that the leader's own version supports. See docs/design/upgrades.md.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Mapping
from functools import partial

from raft.core.model import Member
from raft.core.status import Status
from raft.runtime.server import RaftServer
from service.agent.machine import ObservedMachine
from service.agent.membership.bootstrap import ask_all
from service.agent.peer_calls import Call
from service.agent.tasks.leader_loop import repeat_on_leader
from service.domain.codec import admit, encode
from service.domain.commands import RaiseLevel
from service.domain.levels import FEATURE_LEVEL, FIRST, MEMBER_LEVEL_MIN
from service.errors import FormationFailed, LevelTooLow

log = logging.getLogger(__name__)

PASS_SECONDS = 0.25


class FeatureLevels:
    """Tracks and raises the cluster's feature level: the number that limits commands to those that
    all members support. All methods run on the event loop's thread.

    :param machine: the state machine. Its state contains the current level of the cluster.
    :param call: makes one request to a peer; see
        :class:`service.agent.membership.bootstrap.Bootstrap`.
    :ivar held_by: a description of each member that prevents a higher level. The list is empty on
        all nodes except the leader.
    """

    def __init__(self, machine: ObservedMachine, call: Call) -> None:
        self.held_by: list[str] = []
        self._machine = machine
        self._call = call
        self._raising = FIRST
        self._raising_in_term = 0
        self._status: Callable[[], Status] | None = None

    def required(self) -> int:
        """The feature level that a server must support to become a member. Usually, this is the
        current level of the cluster. But if this leader has already proposed a higher level, new
        members must support the proposed level.
        """
        level = self._machine.store.level
        if self._status is None or self._status().term != self._raising_in_term:
            return level
        return max(level, self._raising)

    def stamp(self, command: bytes) -> bytes:
        """Add the leader's timestamp in front of a command. The leader appends the result to the
        log.

        :raises LevelTooLow: when the command needs a higher feature level than the cluster has.
        """
        needs = command[0] if command else FIRST
        if needs > self._machine.store.level and needs > self.required():
            raise LevelTooLow(needs, self.required())
        return admit(command, time.time_ns() // 1_000_000)

    async def run(self, server: RaftServer) -> None:
        """Raise the feature level of the cluster as soon as all members support a higher level.
        Only the leader does this.

        This method returns when the cluster uses the highest level that this version supports.
        """

        def forget_as_follower() -> None:
            if not server.leads:
                self.held_by = []

        await repeat_on_leader(
            server,
            partial(self.poll, server),
            purpose="raise the feature level",
            pause_seconds=PASS_SECONDS,
            prepare=forget_as_follower,
            until=lambda: self._machine.store.level >= FEATURE_LEVEL,
        )
        self.held_by = []

    async def poll(self, server: RaftServer) -> None:
        """Ask each member once for its highest supported feature level, and raise the level of the
        cluster if possible.

        :raises RaftError: when the change could not be replicated.
        """
        asked = server.status().configuration
        asking = (self._ask(member, server.node_id) for member in asked.members)
        responses = await asyncio.gather(*asking)
        self._record([text for level, text in responses if level < FEATURE_LEVEL])
        lowest = min(level for level, _ in responses)
        now = server.status()
        # There is no await between this check and the append of the command. So no server with a
        # lower level can join in between.
        if lowest <= self._machine.store.level or now.configuration != asked:
            return
        if not server.leads or now.transfer_target is not None:
            return
        self._status = server.status
        self._raising = lowest
        self._raising_in_term = now.term
        await server.propose([encode(RaiseLevel(lowest))])
        log.info("the cluster now uses feature level %d, which all members support", lowest)

    async def _ask(self, member: Member, own: str) -> tuple[int, str]:
        """Ask a member for its feature level. Return the highest level that the member supports,
        and a text about the member for log messages. The level is 0 if the member does not respond.
        """
        if member.id == own:
            return FEATURE_LEVEL, f"{member.name} knows level {FEATURE_LEVEL}"
        [hello] = await ask_all(self._call, [member.address])
        if hello is None:
            return 0, f"{member.name} does not answer"
        if hello.incarnation != member.id:
            return (0, f"{member.name} does not answer: {member.address} is {hello.incarnation}")
        return hello.level, f"{member.name} knows level {hello.level}"

    def _record(self, held_by: list[str]) -> None:
        if held_by and held_by != self.held_by:
            level = self._machine.store.level
            log.info(
                "the cluster remains at feature level %d, although this version supports %d: %s",
                level,
                FEATURE_LEVEL,
                "; ".join(held_by),
            )
        self.held_by = held_by


async def refuse_old_members(call: Call, members: Mapping[str, str]) -> None:
    """Stop an upgrade that skips a release, before this node takes part in the cluster.

    :param members: the address of each member by its id. A member that does not respond is ignored.
    :raises FormationFailed: when a running member is too old for this version.
    """
    old = [
        hello.name
        for hello in await ask_all(call, members.values())
        if hello and hello.incarnation in members and hello.level < MEMBER_LEVEL_MIN
    ]
    if old:
        raise FormationFailed(
            f"this version can't share a cluster with the release on {', '.join(sorted(old))};"
            " first upgrade all nodes to release 1.2.0, including this one"
        )
