"""Describes the node for the web workers. This module creates the fields of
:class:`service.ipc.report.NodeReport`.
"""

import time
from collections.abc import Callable
from importlib.metadata import version
from typing import Any

import msgspec

from raft.core.ready import LeaderChanged, Observation
from raft.core.status import Status
from raft.errors import NodeStopped
from raft.runtime.measures import Measured
from raft.runtime.server import RaftServer
from service.agent.machine import ObservedMachine
from service.agent.membership.bootstrap import Formation
from service.agent.membership.discovery import Locator
from service.agent.membership.identity import Identity
from service.agent.membership.other_cluster import OtherCluster
from service.agent.raft_logging import RaftEventLog
from service.agent.tasks.feature_level import Levels
from service.domain.levels import FEATURE_LEVEL
from service.ipc.report import Durations, MemberReport, NodeReport, PeerReport
from service.ipc.survey import Vitals, now_ms
from service.process.logs import dropped_lines


class Reporter:
    """Collects the fields of the report.

    :param tick_ms: the length of a Raft tick, in milliseconds.
    :ivar numbers: further values for ``/metrics``.
    :ivar upgrade: the reason why only a newer version can apply the next log entry; empty if this
        version can apply the entry.
    """

    def __init__(
        self, identity: Identity, machine: ObservedMachine, formation: Formation, tick_ms: int
    ) -> None:
        self.identity = identity
        self.machine = machine
        self.server: RaftServer | None = None
        self.levels: Levels | None = None
        self.locator: Locator | None = None
        self.other_cluster: OtherCluster | None = None
        self.numbers: Callable[[], dict[str, float]] = dict
        self.certificate_warnings: Callable[[], list[str]] = list
        self.raft_log = RaftEventLog()
        self.formation = formation
        self.upgrade = ""
        self._tick_ms = tick_ms
        self._started = time.monotonic()
        self._version = version("kvorum-server")
        self._leader_since_ms: int | None = None
        self._durations = {kind.value: Durations() for kind in Measured}

    @property
    def cluster_id(self) -> str:
        """The id of the node's cluster; empty before the cluster has formed."""
        return self.formation.cluster.cluster_id if self.formation.cluster else ""

    @property
    def waits_for(self) -> str:
        """The reason why the node is not ready; empty if the node is ready."""
        other = self.other_cluster.waits_for if self.other_cluster else ""
        return self.upgrade or self.formation.waiting_for or other

    @property
    def running(self) -> RaftServer | None:
        """The Raft server; None before it has started, and from the moment it begins to stop."""
        try:
            return self.server if self.server and self.server.driver else None
        except NodeStopped:
            return None

    def observe(self, observation: Observation) -> None:
        """Note the time of each change of the leader."""
        if isinstance(observation, LeaderChanged):
            self._leader_since_ms = now_ms()

    def vitals(self, url: str) -> Vitals:
        """The short report for a survey.

        :param url: the address at which a browser reaches this node.
        """
        now, server = now_ms(), self.running
        started = now - int((time.monotonic() - self._started) * 1000)
        base = Vitals(now, started, self._version, url, self.machine.free_bytes(), self.waits_for)
        base = msgspec.structs.replace(
            base,
            certificate_warnings=self.certificate_warnings(),
            raft_warnings=self.raft_log.warnings,
        )
        if server is None:
            return base
        status = server.status()
        silence_ms = {peer.peer: peer.contact_ticks * self._tick_ms for peer in status.peers}
        if status.leader is not None:
            silence_ms[status.leader] = int(server.silence_seconds * 1000)
        return msgspec.structs.replace(
            base,
            role=status.role.value,
            term=status.term,
            leader=status.leader,
            leader_since_ms=self._leader_since_ms,
            last_index=status.last_index,
            commit_index=status.commit_index,
            applied_index=status.applied_index,
            silence_ms=silence_ms,
            matched={peer.peer: peer.match_index for peer in status.peers},
        )

    def warnings(self) -> list[str]:
        """One sentence for each problem of this node or of another member."""
        own = self.certificate_warnings() + self.raft_log.warnings
        other = self.other_cluster.warnings if self.other_cluster else []
        return own + other + (self.locator.warnings if self.locator else [])

    def measure(self, kind: Measured, seconds: float) -> None:
        """Count a duration. Each kind is reported by only one thread, so no lock is needed."""
        self._durations[kind].add(seconds)

    def describe(self) -> dict[str, Any]:
        """The fields of a new report."""
        store = self.machine.store
        base = NodeReport(
            name=self.identity.name,
            id=self.identity.incarnation,
            cluster_id=self.cluster_id,
            version=self._version,
            applied=store.applied_index,
            data_index=store.data_index,
            generation=store.generation,
            uptime_seconds=round(time.monotonic() - self._started, 3),
            level=store.level,
            level_known=FEATURE_LEVEL,
            level_held_by=self.levels.held_by if self.levels else [],
            waits_for=self.waits_for,
            warnings=self.warnings(),
            unreachable=self.locator.unreachable if self.locator else [],
            durations=self._durations,
        )
        fields: dict[str, Any] = msgspec.to_builtins(base)
        if self.server is not None:
            fields |= msgspec.to_builtins(self._of_cluster(self.server.status(), self.server))
        fields["numbers"] = (
            fields.get("numbers", {})
            | self._of_node()
            | self.machine.failures.numbers
            | self.numbers()
        )
        return fields

    def _of_node(self) -> dict[str, float]:
        return {
            "data_free_bytes": float(self.machine.free_bytes()),
            "agent_log_lines_dropped_total": float(dropped_lines()),
            "feature_level": float(self.machine.store.level),
        }

    def _of_cluster(self, status: Status, server: RaftServer) -> dict[str, Any]:
        disk = server.disk_statistics
        lease = server.holds_lease
        names = {member.id: member for member in status.configuration.members}
        return {
            "role": status.role.value,
            "term": status.term,
            "lease": lease,
            "vote": status.vote or "",
            "commit": status.commit_index,
            "first_index": status.first_index,
            "last_index": status.last_index,
            "last_term": status.last_term,
            "snapshot_index": status.boundary_index,
            "snapshot_term": status.boundary_term,
            "members": [
                MemberReport(
                    member.name,
                    member.id,
                    member.address,
                    "",
                    status.configuration.is_voter(member.id),
                    member.id == status.leader,
                )
                for member in status.configuration.members
            ],
            "peers": [
                PeerReport(
                    id=peer.peer,
                    name=names[peer.peer].name,
                    address=names[peer.peer].address,
                    voter=status.configuration.is_voter(peer.peer),
                    match_index=peer.match_index,
                    next_index=peer.next_index,
                    state=peer.state,
                    inflight=peer.inflight,
                    last_contact_ms=peer.contact_ticks * self._tick_ms,
                )
                for peer in status.peers
            ],
            "numbers": {
                "raft_log_bytes": float(status.log_bytes),
                "raft_uncommitted_bytes": float(status.uncommitted_bytes),
                "raft_durable_index": float(status.durable_index),
                "raft_disk_entries_total": float(disk.entries),
                "raft_disk_slowest_seconds": disk.slowest,
                "raft_put_off_total": float(server.put_off),
                "raft_lease_held": float(lease),
                "raft_lease_reads_total": float(server.driver.requests.lease_reads),
                "waiting_proposals": float(server.driver.proposals.waiting),
                "waiting_reads": float(server.driver.reads.waiting),
            },
        }
