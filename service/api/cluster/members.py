"""The ``/v1/cluster/status`` and ``/v1/cluster/members`` endpoints, which are kvorum-specific.

Any node accepts a membership change, forwards it to the leader, and responds once it's committed.
"""

from typing import Annotated, cast

import msgspec

from service.api.acl.guard import MANAGEMENT, permission, requires_read, requires_write
from service.api.cluster.diagnosis import margin_from_report, outages
from service.api.cluster.documents import KeptMembers, Members, NewMember, NodeStatus, Status
from service.api.native.problems import Problem
from service.api.native.requests import Body, Flag
from service.api.native.views import NativeBlueprint
from service.api.services import services
from service.ipc import membership

MEMBERS = "/v1/cluster/members"
BODY_BYTES_MAX = 16 * 1024
_ADD_BODY = Body(BODY_BYTES_MAX, membership.decode_add, status=400)
_KEEP_BODY = Body(BODY_BYTES_MAX, membership.decode_keep, status=400)

blueprint = NativeBlueprint(__name__, any_datacenter=True)


@blueprint.get("/v1/cluster/status")
@permission(requires_read("operator"), needs_data=False)
def show_status() -> Status:
    """Show the Raft state of this node."""
    report = services().report()
    node = msgspec.structs.asdict(report) | {
        "condition": report.condition.value,
        "feature_level": report.level,
        "feature_level_known": report.level_known,
        "feature_level_held_by": report.level_held_by,
        "leader": report.leader.id if report.leader else "",
        "leader_name": report.leader.name if report.leader else "",
        "commit_index": report.commit,
        "applied_index": report.applied,
    }
    return {
        "node": msgspec.convert(node, NodeStatus),  # leaves out the other fields of the report
        "warnings": report.warnings,
        "problems": outages(
            report.unreachable,
            margin_from_report(report),
            services().settings.start_command,
            report.empty_nodes,
        ),
        "backup": report.backup,
        "cache": report.cache,
        "peers": report.peers,
    }


@blueprint.get(MEMBERS)
@permission(requires_read("operator"))
def list_members(*, stale: Flag = False) -> Members:
    """List the members.

    :param stale: read the node's local data without checking with the leader.
    """
    return run_membership_operation(membership.Members(stale))


@blueprint.post(MEMBERS)
@permission(requires_write("operator"), MANAGEMENT)  # a member can read the secrets of all tokens
def add_member(body: Annotated[NewMember, _ADD_BODY]) -> Members:
    """Add or replace a member."""
    return run_membership_operation(body)


@blueprint.post(f"{MEMBERS}/keep")
@permission(requires_write("operator"))
def keep_members(body: Annotated[KeptMembers, _KEEP_BODY]) -> Members:
    """Shrink the cluster to the given members."""
    return run_membership_operation(body)


@blueprint.delete(f"{MEMBERS}/<member>")
@permission(requires_write("operator"))
def remove_member(member: str) -> Members:
    """Remove a member.

    :param member: the member's name or ID.
    """
    return run_membership_operation(membership.Remove(member))


@blueprint.post(f"{MEMBERS}/<member>/promote")
@permission(requires_write("operator"))
def promote(member: str) -> Members:
    """Promote a learner to voter.

    :param member: the member's name or ID.
    """
    return run_membership_operation(membership.Promote(member))


@blueprint.post(f"{MEMBERS}/<member>/demote")
@permission(requires_write("operator"))
def demote(member: str) -> Members:
    """Demote a voter to learner.

    :param member: the member's name or ID.
    """
    return run_membership_operation(membership.Demote(member))


def run_membership_operation(operation: membership.Operation) -> Members:
    """Send a membership operation to the agent, and return the agent's response."""
    status, body = services().backend.members(membership.encode(operation))
    result = msgspec.json.decode(body)
    if status != 200:
        raise Problem(membership.kind_of(result), result["detail"], outcome=result["outcome"])
    return cast("Members", result)
