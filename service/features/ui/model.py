"""Messages behind the cluster overview and live Raft view.

Agents (the processes that run Raft) exchange these with each other and with their web workers; see
:mod:`service.features.ui.status_poller`. Fields ending in ``at_ms`` or ``since_ms`` are Unix
timestamps in milliseconds.
"""

import time
from typing import Annotated

import msgspec

from service.ipc.traffic import Traffic

STEP_MS = 5_000
"""Length of a *step*, the interval for request statistics. Step 0 starts at the Unix epoch."""
STEPS_MAX = 180
LOG_TAIL_ENTRIES = 16
"""How many recent log entries a node reports. Matches the number shown on the Raft live page."""


def now_ms() -> int:
    """Return the current Unix time in milliseconds."""
    return time.time_ns() // 1_000_000


class Event(msgspec.Struct, frozen=True):
    """A Raft message or state change. ``docs/design/web-ui.md`` lists the kinds.

    :param node: the name of the node that sent the message or changed state.
    :param details: kind-specific fields. For messages, ``to`` is the recipient's name.
    """

    at_ms: int
    kind: str
    node: str
    term: int
    details: dict[str, str | int | bool | None]


class NodeStatus(msgspec.Struct, frozen=True):
    """A node's self-reported status.

    :param url: the node's browser-facing URL.
    :param waits_for: why the node isn't ready, or an empty string if it is.
    :param role: the Raft role, or None if the node isn't part of a cluster.
    :param leader: the leader's ID, if known.
    :param silence_ms: time since the last Raft message from each peer, keyed by ID. A leader
        reports its followers, and a follower reports its leader.
    :param matched: each follower's match index, keyed by ID. Only set on the leader.
    :param certificate_warnings: messages about certificate problems.
    :param raft_warnings: messages about recent replication problems.
    :param task_warnings: messages about failed background tasks.
    :param log_terms: the terms of the latest log entries, keyed by index.
    :param ignored_acl_policy: the default policy of ACL settings that aren't in effect, if any.
    :param ignores_client_ca: whether ``api_tls_client_ca`` is set without HTTPS.
    :param replaced_tokens: the accessors of valid tokens that ``acl_initial_management`` had before
        it was changed.
    :param encrypts_backups: None if the node makes no backups, or is too old to report this.
    """

    at_ms: int
    started_at_ms: int
    version: str
    url: Annotated[str, msgspec.Meta(pattern="^https?://")]
    disk_free_bytes: int
    waits_for: str = ""
    role: str | None = None
    term: int = 0
    leader: str | None = None
    leader_since_ms: int | None = None
    last_index: int = 0
    commit_index: int = 0
    applied_index: int = 0
    silence_ms: dict[str, int] = {}
    matched: dict[str, int] = {}
    certificate_warnings: list[str] = []
    raft_warnings: list[str] = []
    log_terms: dict[int, int] = {}
    task_warnings: list[str] = []
    ignored_acl_policy: str = ""
    ignores_client_ca: bool = False
    replaced_tokens: list[str] = []
    encrypts_backups: bool | None = None


class MemberStatus(msgspec.Struct, frozen=True):
    """A member's status, as seen by the polling node.

    :param responds: whether the latest poll succeeded.
    :param responded_at_ms: when the member last responded, or None if it never has.
    :param vitals: the member's latest report, or None if it has never responded.
    """

    id: str
    name: str
    address: str
    voter: bool
    responds: bool
    responded_at_ms: int | None
    vitals: NodeStatus | None


class ClusterStatus(msgspec.Struct, frozen=True):
    """The status of every member, as collected by one node.

    :param own: the collecting node's status.
    :param traffic: cluster-wide request statistics, keyed by step number.
    :param warnings: messages about misconfigured member addresses.
    :param clock_warnings: messages about clock skew between this node and other members.
    :param events: events from the last 24 hours, oldest first.
    :param empty_nodes: the names of nodes that are waiting to join with no data.
    :param is_paused: whether the collecting node is a member but isn't running Raft.
    """

    own: NodeStatus
    members: list[MemberStatus]
    traffic: dict[int, Traffic] = {}
    warnings: list[str] = []
    clock_warnings: list[str] = []
    events: list[Event] = []
    empty_nodes: list[str] = []
    is_paused: bool = False


class TrafficReport(msgspec.Struct, frozen=True):
    """A web worker's request statistics for one step, sent to the agent as a one-way message."""

    step: int
    traffic: Traffic


class UpdateRequest(msgspec.Struct, frozen=True):
    """A web worker's request for new Raft events and the cluster status.

    :param cursor: the cursor from the previous response, or 0 for the first request.
    :param steps: how many steps of request statistics to return. Pass 0 to get only Raft events.
    """

    cursor: int
    steps: int


class Update(msgspec.Struct, frozen=True):
    """The agent's response to a worker: new Raft events and, if requested, all members' status.

    :param cursor: send this number with the next request to get only newer events.
    """

    cursor: int
    events: list[Event]
    survey: ClusterStatus | None
