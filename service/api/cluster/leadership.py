"""Transfers leadership: ``POST /v1/cluster/transfer[?to=MEMBER]``, and Consul's own path.

Any node accepts the request. The leader carries out the request, and responds once another node is
the leader. If the request names no member, the leader selects an up-to-date voter. If several
voters are up to date, the leader selects the voter that was restarted last. This helps when all
nodes are restarted one after another: the new leader has already been restarted, so its leadership
is not interrupted again.

kvorum's path returns the members and the ``id`` of the current leader; errors are problem+json (RFC
9457). Consul's path, ``PUT`` or ``POST /v1/operator/raft/transfer-leader[?id=]``, returns
``{"Success": true}``; errors are plain text.
"""

from http import HTTPStatus
from typing import Any

import msgspec
from flask import Blueprint, request
from flask.typing import ResponseReturnValue

from service.api.acl.guard import may_write, permission
from service.api.cluster.documents import Members
from service.api.http.errors import OUTCOME, TEXT
from service.api.http.problem_json import failed, problem_answer
from service.api.http.types import Answer
from service.api.openapi.annotations import (
    Parameter,
    documented,
)
from service.api.services import local_params, request_params, services
from service.errors import BackendError, NoLeader
from service.ipc import membership

blueprint = Blueprint("leadership", __name__)


@blueprint.post("/v1/cluster/transfer")
@permission(may_write("operator"))
@documented(Members, query=[Parameter("to", "A name or an id. By default, the leader chooses.")])
def transfer() -> ResponseReturnValue:
    """Transfer leadership."""
    status, fields = _transfer(request_params().query.get("to", ("",))[0])
    return fields if status == HTTPStatus.OK else problem_answer(request.environ, status, fields)


@blueprint.route("/v1/operator/raft/transfer-leader", methods=["PUT", "POST"])
@permission(may_write("operator"))
def transfer_like_consul() -> ResponseReturnValue:
    """Transfer leadership, and respond in Consul's form."""
    wanted = local_params().query.get("id", ("",))[0]
    status, fields = _transfer(wanted)
    return (
        {"Success": _leads(fields, wanted)} if status == HTTPStatus.OK else _plain(status, fields)
    )


def _transfer(member: str) -> membership.Reply:
    """Send the transfer to the agent.

    :param member: a name or id; empty for any voter.
    """
    if not member.isprintable():
        return membership.problem(
            membership.MALFORMED, f"{member!r} is neither a name nor an id of a member"
        )
    try:
        status, body = services().backend.members(membership.encode(membership.Transfer(member)))
    except BackendError as error:
        return failed(error)
    return status, msgspec.json.decode(body, type=dict[str, Any])


def _leads(fields: dict[str, Any], wanted: str) -> bool:
    """Whether the member with this name or id is the leader now."""
    leader: dict[str, Any] = next(
        (member for member in fields["members"] if member["id"] == fields["id"]), {}
    )
    return wanted in {"", fields["id"], leader.get("name")}


def _plain(status: int, fields: dict[str, Any]) -> Answer:
    """Convert an error (RFC 9457) to plain text, because Consul's routes return plain text. If the
    cluster has no leader, the text is the same as in Consul.
    """
    text = str(fields["detail"])
    if membership.kind_of(fields) == membership.NO_LEADER:
        status, text = HTTPStatus.INTERNAL_SERVER_ERROR, str(NoLeader())
    return text.encode(), status, [TEXT, (OUTCOME, str(fields["outcome"]))]
