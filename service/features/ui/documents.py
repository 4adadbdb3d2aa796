"""JSON response types for the UI's routes, which also appear in the OpenAPI document."""

from typing import Annotated, NotRequired, TypedDict

from service.api.acl.switch_routes import AclSwitch
from service.api.cluster.diagnosis import Margin, Problem
from service.api.native.paging import Next
from service.api.openapi.annotations import Time, note, one_of

_ROLES = ("leader", "follower", "pre-candidate", "candidate", "learner")
_Rate = Annotated[float, note("Requests per second.")]
_More = Annotated[bool, note("Whether the count was capped.")]


class LogEntry(TypedDict):
    """A Raft log entry, without its contents."""

    index: int
    term: int


class Node(TypedDict):
    """A cluster member's status. Unknown values are null."""

    id: str
    name: str
    address: str
    voter: bool
    health: Annotated[str, one_of("healthy", "not-ready", "behind", "down")]
    role: Annotated[str, one_of(*_ROLES)] | None
    term: int | None
    last_index: int | None
    log_tail: Annotated[list[LogEntry], note("Up to 16 of the latest entries, oldest first.")]
    lag: int | None
    last_contact_ms: int | None
    url: str | None
    commit_index: int | None
    applied_index: int | None
    disk_free_bytes: int | None
    version: str | None


class ClusterEvent(TypedDict):
    """A cluster event, such as an election or a node failure."""

    at_ms: Time
    kind: Annotated[str, one_of("started", "down", "back", "elected", "members", "outage")]
    node: str
    term: int
    observer: NotRequired[str]
    members: NotRequired[str]
    duration_ms: NotRequired[int]
    over: NotRequired[bool]


class TrafficPoint(TypedDict):
    """Request rates and latency percentiles for one interval."""

    at_ms: Time
    reads: _Rate
    writes: _Rate
    read_p50_ms: float | None
    read_p99_ms: float | None
    write_p50_ms: float | None
    write_p99_ms: float | None


class Traffic(TypedDict):
    """Recent request statistics across all nodes."""

    step_ms: int
    points: list[TrafficPoint]


class Overview(TypedDict):
    """Cluster health, including nodes, problems, traffic, and the last 24 hours of events."""

    type: NotRequired[Annotated[str, one_of("overview"), note("Only in the event stream.")]]
    at_ms: Time
    node: str
    state: Annotated[str, one_of("healthy", "degraded", "electing", "no-quorum", "starting")]
    summary: str
    detail: str
    leader: str | None
    leader_since_ms: Time | None
    term: int
    last_index: int
    commit_index: int
    voters: int
    quorum: int
    spare_voters: int
    election_timeout_ms: int
    heartbeat_ms: int
    nodes: list[Node]
    problems: list[Problem]
    events: list[ClusterEvent]
    events_since_ms: int
    traffic: Traffic


class RaftEvent(TypedDict):
    """A Raft message or role change."""

    at_ms: Time
    kind: str
    node: str
    term: int
    to: NotRequired[str]
    role: NotRequired[str]
    reason: NotRequired[str]
    index: NotRequired[int]
    entries: NotRequired[int]
    granted: NotRequired[bool]
    leader: NotRequired[str | None]


class RaftEvents(TypedDict):
    """A batch of Raft events, sent as one line of the event stream."""

    type: Annotated[str, one_of("raft")]
    events: list[RaftEvent]


class Preview(TypedDict):
    """The predicted effect of a membership change."""

    possible: bool
    summary: str
    warnings: list[str]
    before: Margin
    after: Margin
    command: str


class KeyOrFolder(TypedDict):
    """A listing entry. Folders have ``count`` and ``more``; keys have the other optional fields."""

    key: str
    path: Annotated[str, note("The exact bytes, percent-encoded.")]
    folder: bool
    count: NotRequired[int]
    more: NotRequired[_More]
    size: NotRequired[int]
    preview: NotRequired[Annotated[str | None, note("The start of the value, or null if binary.")]]
    flags: NotRequired[Annotated[str, note("An unsigned 64-bit number.")]]
    modify_index: NotRequired[int]
    session: NotRequired[str | None]
    secret_item: NotRequired[
        Annotated[bool, note("Present for the value of a list item that's named like a secret.")]
    ]


class Keys(TypedDict):
    """A page of keys."""

    entries: list[KeyOrFolder]
    next: Next
    stale: bool


class Tree(Keys):
    """A page of the keys and folders in a folder."""

    count: int
    more: _More
    filtered: bool
    writable: bool


class Token(TypedDict):
    """The requesting token."""

    accessor: str
    description: str
    auth_method: str
    anonymous: bool
    policies: list[str]


class Permissions(TypedDict):
    """The token's operator and ACL permissions."""

    operator_read: bool
    operator_write: bool
    acl_read: bool
    acl_write: bool


class Context(TypedDict):
    """Details of this node and the requesting token. ``token`` is null if ACLs are disabled."""

    node: str
    version: str
    datacenter: str
    value_bytes_max: int
    acl: AclSwitch
    token: Token | None
    may: Permissions
    secret_keys: Annotated[
        list[list[str | None]],
        note("The keys that schemas mark as secret, split at slashes. null matches any name."),
    ]


class MatchingRule(TypedDict):
    """A rule that applies to the key."""

    policy: str
    rule: str
    level: str
    decides: bool


class Access(TypedDict):
    """A token's permissions on a key, and the rules that determine them."""

    key: str
    read: bool
    write: bool
    decided_by: Annotated[str, one_of("rule", "default-policy", "acl-off")]
    explanation: str
    rules: list[MatchingRule]


class SyntaxCheck(TypedDict):
    """The result of a syntax check. Line and column numbers start at 1."""

    valid: Annotated[bool | None, note("Null if the text is too large or complex.")]
    message: str
    line: int | None
    column: int | None
