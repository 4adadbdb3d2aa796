"""Membership requests, and helpers for the members of a Raft configuration."""

from typing import Any

import msgspec

from raft.core.membership import AddLearner, Change, JointChange, Remove
from raft.core.model import Configuration, Member
from raft.core.status import Status
from raft.transport.security import Credential
from service.agent.membership.bootstrap import Hello
from service.ipc import membership as operations
from service.ipc.membership import problem
from service.ipc.problems import ProblemType

PATH = "/kvorum/v1/members"


class Envelope(msgspec.Struct, frozen=True):
    """A membership request in its peer-to-peer wire format.

    :param operation: the result of :func:`service.ipc.membership.encode`.
    :param forwarded: whether another node has forwarded this request. No request is forwarded
        twice.
    :param applicant: in a forwarded request, the credential of the server that asks to join; None
        if an operator has made the request.
    """

    operation: msgspec.Raw
    forwarded: bool = False
    applicant: Credential | None = None


def wrap(operation: operations.Operation) -> Envelope:
    """Encode a membership operation as a request that can be sent to another node."""
    return Envelope(msgspec.Raw(operations.encode(operation)))


class MemberRequestRejected(Exception):
    """A request to change the members was rejected. Nothing has changed.

    :param kind: the type of problem to report to the client (:mod:`service.ipc.membership`).
    """

    def __init__(self, kind: ProblemType, detail: str) -> None:
        super().__init__(detail)
        self.reply = problem(kind, detail)


def find(configuration: Configuration, name: str) -> Member:
    """Find a member by its id or by its name.

    :raises MemberRequestRejected: if no member or more than one member matches.
    """
    matches = [member for member in configuration.members if member.id == name] or [
        member for member in configuration.members if member.name == name
    ]
    if not matches:
        names = ", ".join(member.name for member in configuration.members)
        raise MemberRequestRejected(
            operations.NO_SUCH_MEMBER,
            f"no member has the name or id {name!r}; the members are {names}",
        )
    if len(matches) > 1:
        ids = ", ".join(f"{member.id} ({suffrage(configuration, member)})" for member in matches)
        raise MemberRequestRejected(
            operations.REFUSED, f"several members have the name {name!r}; use an id: {ids}"
        )
    return matches[0]


def addition(configuration: Configuration, member: Member, request: operations.Add) -> Change:
    """Build the configuration change that adds a member.

    A voter's replacement joins as a learner and takes over once it has caught up. A learner that's
    being replaced is removed in the same change.

    :raises MemberRequestRejected: if the name is taken, or the member to replace is missing or
        ambiguous.
    """
    replaced = predecessors(configuration, request)
    if conflicting := next(
        (
            other
            for other in configuration.members
            if other.name == member.name and other not in replaced
        ),
        None,
    ):
        raise MemberRequestRejected(
            operations.NAME_IN_USE,
            f"member {conflicting.id} at {conflicting.address} is already named"
            f" {conflicting.name}; to replace it, pass its ID or name in `replaces`",
        )
    voters = [other for other in replaced if configuration.is_voter(other.id)]
    learners = [other for other in replaced if other not in voters]
    # A member that returns under its own name gets its vote back.
    wants_vote = request.voter or any(other.name == member.name for other in replaced)
    if not learners:
        return AddLearner(member, promote=wants_vote, replaces=voters[0].id if voters else None)
    promotion = next(
        (
            promotion
            for promotion in configuration.promotions
            if promotion.learner == learners[-1].id
        ),
        None,
    )
    # The new server inherits any pending promotion from the learner that it replaces.
    replaces = voters[0].id if voters else promotion and promotion.replaces
    add_learner = AddLearner(
        member, promote=wants_vote and bool(voters or promotion), replaces=replaces
    )
    return JointChange((*(Remove(learner.id) for learner in learners), add_learner))


def check_empty(
    hello: Hello, request: operations.Add, cluster_id: str, current: Configuration
) -> None:
    """Raise :class:`MemberRequestRejected` if a server already has a cluster or is forming
    another one.
    """
    if hello.cluster is not None and hello.cluster.cluster_id != cluster_id:
        other_cluster_id = hello.cluster.cluster_id
        raise MemberRequestRejected(
            operations.WRONG_CLUSTER,
            f"{request.name} at {request.address} belongs to cluster {other_cluster_id}, not to"
            f" {cluster_id}",
        )
    if hello.cluster is not None:
        raise MemberRequestRejected(
            operations.NOT_EMPTY,
            f"{request.name} ({hello.incarnation}) was removed from this cluster; it can only"
            " rejoin with an empty data directory",
        )
    # A server that has found this cluster won't form another, even if its initial_cluster addresses
    # are all out of date. A repaired node may not set ``found``, so a request that includes its ID
    # counts too.
    knows_cluster = hello.found == cluster_id or request.id == hello.incarnation
    current_members = {f"{member.name}={member.address}" for member in current.members}
    if hello.initial and not knows_cluster and current_members.isdisjoint(hello.initial):
        raise MemberRequestRejected(
            operations.WRONG_CLUSTER,
            f"{request.name} at {request.address} is waiting to form a new cluster of"
            f" {', '.join(hello.initial)}",
        )


def predecessors(configuration: Configuration, request: operations.Add) -> list[Member]:
    """Return the members to replace: at most one voter, plus learners from earlier attempts."""
    if not request.replaces:
        return []
    replaced = [
        member for member in configuration.members if request.replaces in {member.id, member.name}
    ]
    if not replaced or sum(configuration.is_voter(member.id) for member in replaced) > 1:
        # The name is unknown or ambiguous, so let find() raise the appropriate error.
        return [find(configuration, request.replaces)]
    return replaced


def suffrage(configuration: Configuration, member: Member) -> str:
    """Return ``voter``, ``learner``, or ``outgoing`` (a voter that's losing its vote)."""
    if member.id in configuration.voter_ids:
        return "voter"
    return "outgoing" if member.id in configuration.outgoing_ids else "learner"


def document(status: Status, cluster_id: str, tick_ms: int) -> dict[str, Any]:
    """Serialize the member list for a JSON response.

    Replication progress is null except on the leader. ``committed`` says whether the configuration
    is committed. ``promotion`` is set for a learner that will become a voter, and holds the ID of
    any member that it will replace.
    """
    configuration = status.configuration
    peers = {peer.peer: peer for peer in status.peers}
    promotions = {
        promotion.learner: {"replaces": promotion.replaces}
        for promotion in configuration.promotions
    }
    members = []
    for member in configuration.members:
        peer = peers.get(member.id)
        members.append(
            {
                "id": member.id,
                "name": member.name,
                "address": member.address,
                "suffrage": suffrage(configuration, member),
                "leader": member.id == status.leader,
                "promotion": promotions.get(member.id),
                "caught_up": peer.caught_up if peer else None,
                "match_index": peer.match_index if peer else None,
                "next_index": peer.next_index if peer else None,
                "state": peer.state if peer else None,
                "last_contact_ms": peer.contact_ticks * tick_ms if peer else None,
            }
        )
    return {
        "cluster_id": cluster_id,
        "index": status.configuration_index,
        "committed": status.configuration_index <= status.commit_index,
        "joint": configuration.is_joint,
        "members": members,
    }


def for_non_member(response: dict[str, Any]) -> dict[str, Any]:
    """Redact the member list to what a non-member needs in order to join or detect its removal."""
    fields = ("id", "name", "address", "suffrage", "leader")
    members = [
        {field: member.get(field) for field in fields} for member in response.get("members", [])
    ]
    visible = {
        name: response[name] for name in ("cluster_id", "committed", "released") if name in response
    }
    return visible | {"members": members}
