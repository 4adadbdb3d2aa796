"""Consul's ``/v1/agent`` endpoints, except ``/v1/agent/self``.

Listing members works as in Consul. Registering services or checks, joining, and leaving are
unsupported, and return 501 with an explanation.
"""

from typing import NoReturn

from flask import Blueprint

from service.api.acl.guard import (
    ANY_TOKEN,
    OPEN,
    checked_in_view,
    permission,
    requires_read,
    requires_write,
)
from service.api.cluster.gossip import member
from service.api.http.errors import TEXT, ApiError
from service.api.http.narrowing import reject_filter
from service.api.http.params import Params, parse_for_write
from service.api.http.responses import JSON, json, json_response
from service.api.http.types import ResponseTuple
from service.api.reads.queries import Query
from service.api.services import local_permissions, request_params, services
from service.domain.acl.rules import READ
from service.domain.catalog.servers import Server
from service.features.catalog.queries import NODES

NOT_IMPLEMENTED = 501
_NO_CATALOG = (
    "This server stores configuration and has no service catalog, so services, checks and nodes"
    " can't be registered."
)
_NO_LEAVE = (
    "To remove a node, use `consul operator raft remove-peer` or `kvorum member"
    " remove`. To stop a node, send SIGTERM to its process."
)
_NO_JOIN = (
    "To add a node, start it with `kvorum server --join ADDRESS`, or use `kvorum member add`."
)

blueprint = Blueprint("agent", __name__)


@blueprint.get("/v1/agent/members")
@permission(checked_in_view("Results are filtered by node:read permission."))
def list_members() -> ResponseTuple:
    """List the members."""
    params = request_params(parse_for_write)
    settings = services().settings
    reject_filter(params)
    if params.query.get("segment", ("",))[0] not in ("", "_all"):
        raise ApiError(500, "Network segments are not supported in this version of Consul")
    authorizer = local_permissions()
    members = [
        member(server, settings)
        for server in _servers()
        if authorizer.allows(READ, "node", server.name)
    ]
    if params.query.get("wan", ("",))[0]:
        members = [
            document | {"Name": f"{document['Name']}.{settings.datacenter}"} for document in members
        ]
    return json_response(json(members), indent=params.pretty)


def _servers() -> list[Server]:
    """Return the members from local state, or from the Raft configuration if none are stored."""
    recorded: list[Server] = services().access.read(Query(NODES), Params({}, stale=True)).found
    return recorded or [
        Server(peer.id, peer.name, peer.peer, peer.voter, alive=True)
        for peer in services().report().members
    ]


@blueprint.get("/v1/agent/services")
@blueprint.get("/v1/agent/checks")
@permission(ANY_TOKEN)
def list_nothing() -> ResponseTuple:
    """Return an empty object, because nothing can be registered."""
    return json_response(b"{}", indent=request_params(parse_for_write).pretty)


@blueprint.get("/v1/agent/service/<path:name>")
@permission(requires_read("agent"))
def show_service(name: str) -> ResponseTuple:
    """Return 404, because services can't be registered."""
    return b"unknown service ID: " + name.encode("latin-1"), 404, [TEXT]


@blueprint.get("/v1/agent/health/service/name/<path:name>")
@permission(requires_read("agent"))
def show_service_health(name: str) -> ResponseTuple:
    """Return 404, because services can't be registered."""
    return b"[]", 404, [JSON, ("X-Consul-Reason", f"ServiceName {name} Not Found")]


@blueprint.put("/v1/agent/service/register")
@blueprint.put("/v1/agent/service/deregister/<path:name>")
@blueprint.put("/v1/agent/service/maintenance/<path:name>")
@blueprint.put("/v1/agent/check/register")
@blueprint.put("/v1/agent/check/deregister/<path:name>")
@blueprint.put("/v1/agent/check/pass/<path:name>")
@blueprint.put("/v1/agent/check/warn/<path:name>")
@blueprint.put("/v1/agent/check/fail/<path:name>")
@blueprint.put("/v1/agent/check/update/<path:name>")
@blueprint.put("/v1/agent/maintenance")
@permission(requires_write("agent"))
def reject_agent_registration(**_path: str) -> NoReturn:
    """Return 501, because agent services and checks aren't supported."""
    raise ApiError(NOT_IMPLEMENTED, _NO_CATALOG)


@blueprint.put("/v1/catalog/register")
@blueprint.put("/v1/catalog/deregister")
@permission(OPEN)
def reject_registration() -> NoReturn:
    """Return 501, because the catalog is read-only."""
    raise ApiError(NOT_IMPLEMENTED, _NO_CATALOG)


@blueprint.put("/v1/coordinate/update")
@permission(OPEN)
def reject_coordinate() -> NoReturn:
    """Return 501, because network coordinates aren't supported."""
    text = "kvorum does not measure distances, so coordinates can't be set."
    raise ApiError(NOT_IMPLEMENTED, text)


@blueprint.put("/v1/agent/leave")
@blueprint.put("/v1/agent/force-leave/<path:name>")
@permission(requires_write("agent"))
def reject_leave(**_path: str) -> NoReturn:
    """Return 501 with instructions for removing a node."""
    raise ApiError(NOT_IMPLEMENTED, _NO_LEAVE)


@blueprint.put("/v1/agent/join/<path:name>")
@permission(requires_write("agent"))
def reject_join(**_path: str) -> NoReturn:
    """Return 501 with instructions for adding a node."""
    raise ApiError(NOT_IMPLEMENTED, _NO_JOIN)
