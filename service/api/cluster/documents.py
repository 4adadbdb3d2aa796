"""The JSON objects of the routes in ``/v1/cluster/``. The OpenAPI document shows these types."""

from typing import Annotated, Any, NotRequired, TypedDict

import msgspec

from service.api.cluster.diagnosis import Problem
from service.api.openapi.annotations import note, one_of
from service.ipc import membership
from service.ipc.condition import Condition
from service.ipc.report import BackupReport, CacheReport, PeerReport


class NodeStatus(msgspec.Struct):
    """The Raft state of a node."""

    name: str
    id: str
    cluster_id: str
    version: str
    feature_level: int
    feature_level_known: int
    feature_level_held_by: list[str]
    role: str
    term: int
    lease: bool
    vote: str
    leader: str
    leader_name: str
    first_index: int
    last_index: int
    commit_index: int
    applied_index: int
    data_index: int
    snapshot_index: int
    generation: int
    uptime_seconds: float
    condition: Annotated[str, one_of(*(condition.value for condition in Condition))]
    waits_for: str


class Status(TypedDict):
    """A node's report on itself. Only the leader lists peers."""

    node: NodeStatus
    warnings: list[str]
    problems: list[Problem]
    backup: BackupReport | None
    cache: CacheReport | None
    peers: list[PeerReport]


class Promotion(TypedDict):
    """A learner will get a vote, and may then replace the member with this id."""

    replaces: str | None


class Member(TypedDict):
    """A member. Only the leader knows its progress; on other nodes, these fields are null."""

    id: str
    name: str
    address: str
    suffrage: Annotated[str, one_of("voter", "learner", "outgoing")]
    leader: bool
    promotion: Promotion | None
    caught_up: bool | None
    match_index: int | None
    next_index: int | None
    state: str | None
    last_contact_ms: int | None


class Members(TypedDict):
    """The configuration of the cluster."""

    cluster_id: str
    index: int
    committed: bool
    joint: bool
    members: list[Member]
    id: NotRequired[Annotated[str, note("The member that the request has changed.")]]
    notice: NotRequired[Annotated[str, note("Whether the key of a member that leaves is revoked.")]]


class NewMember(membership.Add, frozen=True, tag=False):
    """The fields of ``Add`` without its tag, which clients need not send."""


NewMember.__doc__ = membership.Add.__doc__  # it describes the fields


class KeptMembers(membership.Keep, frozen=True, tag=False):
    """The fields of ``Keep`` without its tag, which clients need not send."""


KeptMembers.__doc__ = membership.Keep.__doc__


class CheckStarted(TypedDict):
    """The index at which the nodes compare their states."""

    index: int


class Check(TypedDict):
    """The progress and the result of a comparison."""

    index: int
    verdict: Annotated[str, one_of("equal", "different", "computing", "incomplete")]
    nodes: list[dict[str, Any]]
