"""The node status report that's carried in :class:`service.ipc.protocol.Status`.

The agent encodes it with ``msgspec.to_builtins``, and :func:`read` decodes it. For compatibility
between versions, missing fields get defaults and unknown fields are ignored.
"""

from bisect import bisect_left
from typing import Any

import msgspec

from service.domain.levels import BASELINE
from service.ipc.condition import Condition

BUCKETS_SECONDS = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)


class Durations(msgspec.Struct):
    """A latency histogram.

    :param counts: the sample count for each bound in :data:`BUCKETS_SECONDS`, plus an overflow
        bucket.
    :param seconds: the sum of all samples.
    """

    counts: list[int] = msgspec.field(default_factory=lambda: [0] * (len(BUCKETS_SECONDS) + 1))
    seconds: float = 0.0

    def add(self, seconds: float) -> None:
        """Record a sample."""
        self.counts[bisect_left(BUCKETS_SECONDS, seconds)] += 1
        self.seconds += seconds


class WorkerMetricsReport(msgspec.Struct, frozen=True):
    """One web worker's metrics. The agent responds to this with every worker's metrics.

    :param worker: the worker's number, which its replacement inherits.
    :param responses: ``(method, status, count)`` tuples.
    :param numbers: additional values, by metric name.
    """

    worker: str
    responses: list[tuple[str, int, int]]
    durations: Durations
    numbers: dict[str, float]


class MemberReport(msgspec.Struct, frozen=True):
    """A member of the cluster.

    :param id: the member's ID. If the member loses its data directory, it gets a new ID.
    :param peer: the address for other nodes, ``host:port``.
    """

    name: str = ""
    id: str = ""
    peer: str = ""
    voter: bool = True
    leader: bool = False


class PeerReport(msgspec.Struct, frozen=True):
    """The replication progress of a follower. Only the leader reports it.

    :param match_index: the index up to which the follower's log is known to match the leader's log.
    :param next_index: the index of the next entry to send to the follower.
    :param state: ``probe``, ``replicate`` or ``snapshot``.
    :param inflight: the number of append requests without a response.
    """

    id: str = ""
    name: str = ""
    address: str = ""
    voter: bool = True
    match_index: int = 0
    next_index: int = 0
    state: str = ""
    inflight: int = 0
    last_contact_ms: int = 0


class BackupReport(msgspec.Struct, frozen=True):
    """The status of scheduled backups.

    :param last: the path or URL of the last successful backup, if any.
    :param age_seconds: that backup's age, or the time since the first attempt if none has
        succeeded.
    :param failure: the last attempt's error, or empty if it succeeded.
    """

    last: str
    age_seconds: float
    failure: str


class CacheReport(msgspec.Struct, frozen=True):
    """The status of this node's Redis cache connection.

    :param state: ``working``, ``failing``, ``not checked yet``, or ``not found`` if the host name
        or Unix socket has never existed.
    :param cause: why the last check failed; empty if it did not.
    """

    state: str
    cause: str


class NodeReport(msgspec.Struct, frozen=True):
    """A node's report on itself and on the cluster.

    :param id: the node's ID. If the node loses its data directory, it gets a new ID.
    :param role: ``leader``, ``follower``, ``candidate`` or ``learner``.
    :param lease: whether the node is the leader and currently holds its lease.
    :param members: the members of the cluster, as far as this node knows.
    :param level: the cluster's feature level, as stored in this node's state.
    :param level_known: the highest feature level that this node's version supports.
    :param level_held_by: the members that prevent a higher feature level, because they do not
        support it or do not respond. Empty if this node is not the leader.
    :param condition: what keeps the node from doing its job, if anything.
    :param waits_for: the reason for the condition; empty if it's ``ok``.
    :param numbers: extra values for ``/metrics``; :mod:`service.api.monitoring.metric_names`
        explains them.
    :param durations: histograms for ``/metrics``.
    :param warnings: current warnings about this node and its peers.
    :param unreachable: the names of the members that don't respond to this node.
    :param empty_nodes: the names of nodes that are waiting to join with no data.
    :param backup: None if backups are disabled.
    :param cache: None if no Redis URL is configured.
    """

    name: str = ""
    id: str = ""
    cluster_id: str = ""
    version: str = ""
    role: str = ""
    term: int = 0
    commit: int = 0
    applied: int = 0
    data_index: int = 0
    last_index: int = 0
    last_term: int = 0
    snapshot_index: int = 0
    snapshot_term: int = 0
    members: list[MemberReport] = []
    numbers: dict[str, float] = {}
    vote: str = ""
    first_index: int = 0
    generation: int = 0
    uptime_seconds: float = 0.0
    lease: bool = False
    peers: list[PeerReport] = []
    level: int = BASELINE
    level_known: int = BASELINE
    level_held_by: list[str] = []
    condition: Condition = Condition.OK
    waits_for: str = ""
    durations: dict[str, Durations] = {}
    warnings: list[str] = []
    unreachable: list[str] = []
    empty_nodes: list[str] = []
    backup: BackupReport | None = None
    cache: CacheReport | None = None

    @property
    def leader(self) -> MemberReport | None:
        """The current leader, if this node knows of one."""
        return next((member for member in self.members if member.leader), None)


def read(fields: dict[str, Any]) -> NodeReport:
    """Decode the report in an agent's response."""
    return msgspec.convert(fields, NodeReport, strict=False)
