"""Builds the node's status report, which web workers request from the agent."""

from collections.abc import Mapping
from typing import Any

import msgspec

from raft.runtime.server import RaftServer
from service.agent.node_context import NodeContext
from service.domain.levels import FEATURE_LEVEL
from service.ipc.report import MemberReport, NodeReport, PeerReport, WorkerMetricsReport
from service.process.logs import dropped_lines
from service.process.memory import resident_bytes


class WorkerMetrics:
    """Every web worker's latest metrics, pooled because a scrape only reaches one worker."""

    def __init__(self) -> None:
        self._latest: dict[str, WorkerMetricsReport] = {}

    async def exchange(self, numbers: WorkerMetricsReport) -> list[WorkerMetricsReport]:
        """Store one worker's metrics, and return the latest metrics of all workers."""
        self._latest[numbers.worker] = numbers
        return list(self._latest.values())


def create_report(node: NodeContext, numbers: Mapping[str, float]) -> dict[str, Any]:
    """Return the fields of a :class:`service.ipc.report.NodeReport`.

    :param numbers: extra values for ``/metrics``.
    """
    store = node.machine.store
    condition, reason = node.conditions.current
    base = NodeReport(
        name=node.identity.name,
        id=node.identity.incarnation,
        cluster_id=node.cluster_id,
        version=node.version,
        applied=store.applied_index,
        data_index=store.data_index,
        generation=store.generation,
        uptime_seconds=round(node.uptime_seconds, 3),
        level=store.level,
        level_known=FEATURE_LEVEL,
        level_held_by=node.levels.held_by if node.levels else [],
        condition=condition,
        waits_for=reason,
        warnings=node.warnings(),
        unreachable=node.discovery.unreachable if node.discovery else [],
        empty_nodes=sorted(node.discovery.empty_nodes) if node.discovery else [],
        durations=node.durations,
    )
    fields: dict[str, Any] = msgspec.to_builtins(base)
    if server := node.running:
        fields |= msgspec.to_builtins(_raft_fields(server, node.tick_ms))
    fields["numbers"] = {
        **fields.get("numbers", {}),
        "data_free_bytes": float(node.machine.free_bytes()),
        "agent_log_lines_dropped_total": float(dropped_lines()),
        "agent_memory_bytes": float(resident_bytes()),
        "clock_skewed_peers": float(len(node.discovery.clock_warnings) if node.discovery else 0),
        "background_tasks_failed": float(len(node.tasks.warnings)),
        "feature_level": float(store.level),
        **node.certificates.metrics,
        **numbers,
    }
    return fields


def _raft_fields(server: RaftServer, tick_ms: int) -> dict[str, Any]:
    status = server.status()
    disk = server.disk_statistics
    holds_lease = server.holds_lease
    members = {member.id: member for member in status.configuration.members}
    return {
        "role": status.role.value,
        "term": status.term,
        "lease": holds_lease,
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
                status.configuration.is_voter(member.id),
                member.id == status.leader,
            )
            for member in status.configuration.members
        ],
        "peers": [
            PeerReport(
                id=peer.peer,
                name=members[peer.peer].name,
                address=members[peer.peer].address,
                voter=status.configuration.is_voter(peer.peer),
                match_index=peer.match_index,
                next_index=peer.next_index,
                state=peer.state,
                inflight=peer.inflight,
                last_contact_ms=peer.contact_ticks * tick_ms,
            )
            for peer in status.peers
        ],
        "numbers": {
            "raft_log_bytes": float(status.log_bytes),
            "raft_uncommitted_bytes": float(status.uncommitted_bytes),
            "raft_durable_index": float(status.durable_index),
            "raft_disk_entries_total": float(disk.entries),
            "raft_disk_slowest_seconds": disk.slowest,
            "raft_put_off_total": float(server.postponed_count),
            "raft_lease_held": float(holds_lease),
            "raft_lease_reads_total": float(server.driver.requests.lease_reads),
            "waiting_proposals": float(server.driver.proposals.waiting),
            "waiting_reads": float(server.driver.reads.waiting),
        },
    }
