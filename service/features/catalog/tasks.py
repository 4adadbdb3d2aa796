"""Autopilot: the leader task that tracks member health and removes dead members.

Whenever a member or its status changes, the leader writes the member list to the replicated state.
Every node can then serve the same catalog and health responses, and wake the blocking queries that
watch them. Dead members are only removed if ``CleanupDeadServers`` is enabled.
"""

import asyncio
import logging
import time
from typing import Any

from raft.config import RaftConfig
from raft.core.membership import Remove
from raft.core.model import Member
from raft.core.status import PeerStatus, Status
from service.agent.feature_context import FeatureContext
from service.domain.catalog.autopilot import DEFAULT, AutopilotConfiguration, removable
from service.domain.catalog.servers import Server, ServerRecord
from service.domain.commands import RecordServers, SetAutopilot
from service.features.catalog import rows as catalog_rows
from service.ipc.membership import Health

log = logging.getLogger(__name__)

POLL_SECONDS = 1.0
FAILED_AFTER_MS = 5_000
"""How long a member can be out of contact before it's marked as failed."""
DEAD_AFTER_MS = 30_000
"""How long a member can be out of contact before it's eligible for removal."""


def register(context: FeatureContext) -> None:
    """Register the autopilot task and the handler for health requests."""
    autopilot = Autopilot(context)

    async def health(_request: Health) -> dict[str, Any]:
        await autopilot.find_outvoted()
        return autopilot.health()

    context.add_leader_task(
        autopilot.poll, purpose="check the members", interval_seconds=POLL_SECONDS
    )
    context.add_worker_handler(Health, health)


class Autopilot:
    """The leader's view of member health, with optional cleanup of dead members.

    ``LastContactThreshold`` is raised to the election timeout if it's shorter than that.
    """

    def __init__(self, context: FeatureContext) -> None:
        config = RaftConfig(**context.settings.raft_values)
        self._context = context
        self._tick_ms = config.tick_ms
        self._election_ms = config.election_ticks * config.tick_ms
        # Maps each member ID to (is healthy, Unix time in milliseconds when that last changed).
        self._stable_since: dict[str, tuple[bool, int]] = {}
        self._outvoted_ids: set[str] = set()

    async def poll(self) -> None:
        """Update the stored member list and, if cleanup is enabled, remove one dead member.

        :raises RaftError: if a change couldn't be replicated.
        """
        configuration, stored_servers = self._read_state()
        if configuration is None:
            # cas=0 keeps the defaults from overwriting a configuration that was just set.
            await self._context.propose(SetAutopilot(DEFAULT, cas=0))
        status = self._context.server.status()
        records = self.records(status, stored_servers)
        stored = [
            ServerRecord(
                id=server.id,
                name=server.name,
                address=server.address,
                voter=server.voter,
                alive=server.alive,
            )
            for server in stored_servers
        ]
        if records != stored:
            await self._context.propose(RecordServers(records))
        # Called for its side effect of keeping ``_stable_since`` current between requests.
        self.health()
        if configuration is not None and configuration.cleanup_dead_servers:
            await self._remove_dead_member(status, configuration)

    def records(self, status: Status, stored_servers: list[Server]) -> list[ServerRecord]:
        """Build the current member list, sorted by name.

        A member is failed after :data:`FAILED_AFTER_MS` without contact. After an election, a
        failed member stays failed until it responds to the new leader.
        """
        was_alive = {server.id: server.alive for server in stored_servers}
        result = []
        for member in status.configuration.members:
            peer = next((progress for progress in status.peers if progress.peer == member.id), None)
            alive = True
            if peer is not None:
                alive = self._last_contact_ms(peer) < FAILED_AFTER_MS and (
                    peer.match_index > 0 or was_alive.get(member.id, True)
                )
            result.append(
                ServerRecord(
                    member.id,
                    member.name,
                    member.address,
                    status.configuration.is_voter(member.id),
                    alive,
                )
            )
        return sorted(result, key=lambda record: (record.name, record.id))

    async def find_outvoted(self) -> None:
        """Ask the members whether they're outvoted, since Raft sees nothing wrong with such a node.

        Silent members are unhealthy anyway, so they aren't asked and can't delay the response.
        """
        status = self._context.server.status()
        silent = {
            peer.peer for peer in status.peers if self._last_contact_ms(peer) > self._election_ms
        }
        asked = [member for member in status.configuration.members if member.id not in silent]
        answers = await asyncio.gather(*map(self._context.node.is_outvoted, asked))
        self._outvoted_ids = {
            member.id for member, is_outvoted in zip(asked, answers, strict=True) if is_outvoted
        }

    def health(self) -> dict[str, Any]:
        """Return the health of each server, as the leader sees it.

        ``last_contact_ms`` is None for a failed server. ``stable_since_ms`` is the Unix time at
        which ``healthy`` last changed.
        """
        configuration, _ = self._read_state()
        status = self._context.server.status()
        servers = [
            self._server_health(member, status, configuration or DEFAULT)
            for member in status.configuration.members
        ]
        voters = [server for server in servers if server["voter"]]
        tolerance = max(0, sum(server["healthy"] for server in voters) - (len(voters) // 2 + 1))
        return {
            "healthy": all(server["healthy"] for server in servers),
            "failure_tolerance": tolerance,
            "servers": servers,
        }

    def _server_health(
        self, member: Member, status: Status, configuration: AutopilotConfiguration
    ) -> dict[str, Any]:
        peer = next((progress for progress in status.peers if progress.peer == member.id), None)
        last_contact_ms = self._last_contact_ms(peer) if peer else 0
        last_index = peer.match_index if peer else status.last_index
        threshold_ms = max(configuration.last_contact_threshold_ns / 1_000_000, self._election_ms)
        alive = last_contact_ms < FAILED_AFTER_MS
        healthy = (
            last_contact_ms <= threshold_ms
            and last_index + configuration.max_trailing_logs >= status.commit_index
            and member.id not in self._outvoted_ids
        )
        was_healthy, since_ms = self._stable_since.get(member.id, (None, 0))
        if was_healthy is not healthy:
            since_ms = time.time_ns() // 1_000_000
            self._stable_since[member.id] = (healthy, since_ms)
        return {
            "id": member.id,
            "name": member.name,
            "address": member.address,
            "alive": alive,
            "leader": member.id == status.leader,
            "last_contact_ms": last_contact_ms if alive else None,
            "last_term": status.term if alive else 0,
            "last_index": last_index,
            "healthy": healthy,
            "voter": status.configuration.is_voter(member.id),
            "stable_since_ms": since_ms,
        }

    async def _remove_dead_member(
        self, status: Status, configuration: AutopilotConfiguration
    ) -> None:
        """Remove one dead member, unless its removal would endanger the quorum."""
        voters = status.configuration.voter_ids
        dead = [peer for peer in status.peers if self._last_contact_ms(peer) >= DEAD_AFTER_MS]
        dead_voters = [peer for peer in dead if peer.peer in voters]
        dead_learners = [peer for peer in dead if not status.configuration.is_voter(peer.peer)]
        removable_count = (
            0
            if status.configuration.is_joint
            else removable(len(voters), len(dead_voters), configuration.min_quorum)
        )
        candidates = dead_learners + dead_voters[:removable_count]
        if dead and not candidates:
            log.warning(
                "autopilot: %d of %d servers are dead, but removing them would risk losing quorum",
                len(dead),
                len(voters),
            )
        if candidates:
            log.warning(
                "autopilot: removing dead member %s (no contact for %d ms)",
                next(
                    member.name
                    for member in status.configuration.members
                    if member.id == candidates[0].peer
                ),
                self._last_contact_ms(candidates[0]),
            )
            await self._context.server.change(Remove(candidates[0].peer))

    def _read_state(self) -> tuple[AutopilotConfiguration | None, list[Server]]:
        stored, stored_servers = self._context.read(
            lambda connection: (
                catalog_rows.read_autopilot(connection),
                catalog_rows.read_servers(connection).servers,
            )
        )
        return stored and stored.configuration, stored_servers

    def _last_contact_ms(self, peer: PeerStatus) -> int:
        return peer.contact_ticks * self._tick_ms
