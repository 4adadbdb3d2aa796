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

from service.api.cluster.members import failed, problem_answer
from service.api.cluster.node import Node, parse_local
from service.api.http.errors import OUTCOME, TEXT
from service.api.http.params import parse
from service.api.http.responses import json, json_answer
from service.api.http.routing import Route
from service.api.http.types import Answer, Environ
from service.errors import BackendError, NoLeader
from service.ipc import membership

PATH = "/v1/cluster/transfer"
CONSUL_PATH = "/v1/operator/raft/transfer-leader"


def routes(node: Node) -> list[Route]:
    """The routes of this module."""

    def transfer(environ: Environ) -> Answer:
        params = parse(environ["QUERY_STRING"])
        status, told = _transfer(node, params.query.get("to", ("",))[0])
        if status != HTTPStatus.OK:
            return problem_answer(environ, status, told)
        return json_answer(json(told), indent=params.pretty)

    def transfer_like_consul(environ: Environ) -> Answer:
        params = parse_local(environ, node)
        wanted = params.query.get("id", ("",))[0]
        status, told = _transfer(node, wanted)
        if status != HTTPStatus.OK:
            return _plain(status, told)
        return json_answer(json({"Success": _leads(told, wanted)}), indent=params.pretty)

    return [
        Route(PATH, ("OPTIONS", "POST"), transfer),
        Route(CONSUL_PATH, ("OPTIONS", "PUT", "POST"), transfer_like_consul),
    ]


def _transfer(node: Node, member: str) -> membership.Reply:
    """Send the transfer to the agent.

    :param member: a name or id; empty for any voter.
    """
    if not member.isprintable():
        return membership.problem(
            membership.MALFORMED, f"{member!r} is neither a name nor an id of a member"
        )
    try:
        status, body = node.backend.members(membership.encode(membership.Transfer(member)))
    except BackendError as error:
        return failed(error)
    return status, msgspec.json.decode(body, type=dict[str, Any])


def _leads(told: dict[str, Any], wanted: str) -> bool:
    """Whether the member with this name or id is the leader now."""
    leader: dict[str, Any] = next(
        (member for member in told["members"] if member["id"] == told["id"]), {}
    )
    return wanted in {"", told["id"], leader.get("name")}


def _plain(status: int, told: dict[str, Any]) -> Answer:
    """Convert an error (RFC 9457) to plain text, because Consul's routes return plain text. If the
    cluster has no leader, the text is the same as in Consul.
    """
    text = str(told["detail"])
    if membership.kind_of(told) == membership.NO_LEADER:
        status, text = HTTPStatus.INTERNAL_SERVER_ERROR, str(NoLeader())
    return status, [TEXT, (OUTCOME, str(told["outcome"]))], text.encode()
