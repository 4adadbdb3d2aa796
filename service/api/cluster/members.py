"""``/v1/cluster/status`` reports the status of the cluster, for ``kvorum status`` and dashboards.
``/v1/cluster/members`` lists and changes the members. Consul does not have these paths.

Any node accepts these requests, and the leader carries out the changes. The response to a change is
sent after the change was committed. Errors are problem+json (RFC 9457).
"""

from collections.abc import Callable

import msgspec
from flask import Blueprint, request

from service.api.access import read_body
from service.api.acl.guard import MANAGEMENT, may_read, may_write, permission
from service.api.acl.resolver import FORBIDDEN
from service.api.cluster.diagnosis import margin_of, outages
from service.api.cluster.documents import KeptMembers, Members, NewMember, Status
from service.api.http.errors import RequestRefused
from service.api.http.problem_json import failed, malformed, problem_answer
from service.api.http.responses import json_answer
from service.api.http.types import Answer
from service.api.openapi.annotations import (
    STALE,
    documented,
)
from service.api.services import request_params, services
from service.errors import BackendError
from service.ipc import membership
from service.ipc.report import NodeReport

MEMBERS = "/v1/cluster/members"
BODY_BYTES_MAX = 16 * 1024

blueprint = Blueprint("members", __name__)


@blueprint.get("/v1/cluster/status")
@permission(may_read("operator"))
@documented(Status)
def show_status() -> Status:
    """Show the Raft state of this node."""
    request_params()
    return _status(services().report())


@blueprint.get(MEMBERS)
@permission(may_read("operator"))
@documented(Members, query=[STALE])
def list_members() -> Answer:
    """List the members."""
    return _ask(membership.Members("stale" in request_params().query))


@blueprint.post(MEMBERS)
@permission(may_write("operator"), MANAGEMENT)  # a member can read the secrets of all tokens
@documented(Members, body=NewMember)
def add_member() -> Answer:
    """Add or replace a member."""
    return _ask_with_body(membership.decode_addition)


@blueprint.post(f"{MEMBERS}/keep")
@permission(may_write("operator"))
@documented(Members, body=KeptMembers)
def keep_members() -> Answer:
    """Shrink the cluster to the given members."""
    return _ask_with_body(membership.decode_keeping)


def _ask_with_body(decode: Callable[[bytes], membership.Operation]) -> Answer:
    try:
        wanted = decode(read_body(request.environ, BODY_BYTES_MAX))
    except ValueError as error:
        return malformed(request.environ, f"the body can't be used: {error}")
    except RequestRefused as refused:
        if refused.status == FORBIDDEN:
            raise
        return malformed(request.environ, refused.text)
    return _ask(wanted)


@blueprint.delete(f"{MEMBERS}/<member>")
@permission(may_write("operator"))
@documented(Members)
def remove_member(member: str) -> Answer:
    """Remove a member.

    :param member: a name or an id.
    """
    return _ask(membership.Remove(member))


@blueprint.post(f"{MEMBERS}/<member>/promote")
@permission(may_write("operator"))
@documented(Members)
def promote(member: str) -> Answer:
    """Give a member a vote.

    :param member: a name or an id.
    """
    return _ask(membership.Promote(member))


@blueprint.post(f"{MEMBERS}/<member>/demote")
@permission(may_write("operator"))
@documented(Members)
def demote(member: str) -> Answer:
    """Take a member's vote away.

    :param member: a name or an id.
    """
    return _ask(membership.Demote(member))


def _ask(operation: membership.Operation) -> Answer:
    """Send a membership operation to the agent, and return the agent's response."""
    try:
        status, body = services().backend.members(membership.encode(operation))
    except BackendError as error:
        return problem_answer(request.environ, *failed(error, reads=request.method == "GET"))
    if status != 200:
        return problem_answer(request.environ, status, msgspec.json.decode(body))
    return json_answer(body, indent=request_params().pretty)


def _status(report: NodeReport) -> Status:
    leader = report.leader
    return {
        "node": {
            "name": report.name,
            "id": report.id,
            "cluster_id": report.cluster_id,
            "version": report.version,
            "feature_level": report.level,
            "feature_level_known": report.level_known,
            "feature_level_held_by": report.level_held_by,
            "role": report.role,
            "term": report.term,
            "lease": report.lease,
            "vote": report.vote,
            "leader": leader.id if leader else "",
            "leader_name": leader.name if leader else "",
            "first_index": report.first_index,
            "last_index": report.last_index,
            "commit_index": report.commit,
            "applied_index": report.applied,
            "data_index": report.data_index,
            "snapshot_index": report.snapshot_index,
            "generation": report.generation,
            "uptime_seconds": report.uptime_seconds,
            "waits_for": report.waits_for,
        },
        "warnings": report.warnings,
        "problems": outages(
            report.unreachable, margin_of(report), services().settings.start_command
        ),
        "backup": report.backup,
        "cache": report.cache,
        "peers": [
            {
                "id": peer.id,
                "name": peer.name,
                "address": peer.address,
                "voter": peer.voter,
                "match_index": peer.match_index,
                "next_index": peer.next_index,
                "state": peer.state,
                "inflight": peer.inflight,
                "last_contact_ms": peer.last_contact_ms,
            }
            for peer in report.peers
        ],
    }
