"""``/v1/agent``, except ``/v1/agent/self``: lists the members, and refuses operations that kvorum
does not support.

Services and checks can't be registered, and nodes can't join or leave by a request. The error
responses say what to do instead.
"""

from service.api.access import Access
from service.api.cluster.node import Node
from service.api.http.errors import TEXT, RequestRefused
from service.api.http.params import Params, parse_for_write
from service.api.http.responses import JSON, json, json_answer
from service.api.http.routing import READ_ONLY, WRITE_ONLY, Route
from service.api.http.types import Answer, Environ
from service.api.reads.queries import Kind, Query
from service.domain.acl.rules import READ
from service.domain.servers import Server
from service.features.catalog import documents

NOT_HERE = 501
_NO_CATALOG = (
    "This server stores configuration and has no service catalog, so services, checks and nodes"
    " can't be registered."
)
_NO_LEAVE = (
    "A node is a member until it is removed: `consul operator raft remove-peer` or `kvorum member"
    " remove`. To stop a node, send SIGTERM to its process."
)
_NO_JOIN = (
    "To add a node, start it with `kvorum server --join ADDRESS`, or use `kvorum member add`."
)
_REFUSED = {
    "/v1/agent/service/register": _NO_CATALOG,
    "/v1/agent/service/deregister/<path:name>": _NO_CATALOG,
    "/v1/agent/service/maintenance/<path:name>": _NO_CATALOG,
    "/v1/agent/check/register": _NO_CATALOG,
    "/v1/agent/check/deregister/<path:name>": _NO_CATALOG,
    "/v1/agent/check/pass/<path:name>": _NO_CATALOG,
    "/v1/agent/check/warn/<path:name>": _NO_CATALOG,
    "/v1/agent/check/fail/<path:name>": _NO_CATALOG,
    "/v1/agent/check/update/<path:name>": _NO_CATALOG,
    "/v1/agent/maintenance": _NO_CATALOG,
    "/v1/catalog/register": _NO_CATALOG,
    "/v1/catalog/deregister": _NO_CATALOG,
    "/v1/coordinate/update": "kvorum does not measure distances, so coordinates can't be set.",
    "/v1/agent/leave": _NO_LEAVE,
    "/v1/agent/force-leave/<path:name>": _NO_LEAVE,
    "/v1/agent/join/<path:name>": _NO_JOIN,
}


def routes(node: Node, access: Access) -> list[Route]:
    """The routes of this module."""

    def members(environ: Environ) -> Answer:
        params = parse_for_write(environ["QUERY_STRING"])
        if params.query.get("segment", ("",))[0] not in ("", "_all"):
            raise RequestRefused(
                500, "Network segments are not supported in this version of Consul"
            )
        who = access.permissions.local(environ)
        listed = [
            documents.member(one, node.settings)
            for one in _servers(node, access)
            if who.may(READ, "node", one.name)
        ]
        if params.query.get("wan", ("",))[0]:
            listed = [one | {"Name": f"{one['Name']}.{node.settings.datacenter}"} for one in listed]
        return json_answer(json(listed), indent=params.pretty)

    def nothing(environ: Environ) -> Answer:
        return json_answer(b"{}", indent=parse_for_write(environ["QUERY_STRING"]).pretty)

    def no_service(environ: Environ) -> Answer:
        name = environ["PATH_INFO"].encode("latin-1").removeprefix(b"/v1/agent/service/")
        return 404, [TEXT], b"unknown service ID: " + name

    def no_health(environ: Environ) -> Answer:
        name = environ["PATH_INFO"].removeprefix("/v1/agent/health/service/name/")
        return 404, [JSON, ("X-Consul-Reason", f"ServiceName {name} Not Found")], b"[]"

    return [
        Route("/v1/agent/members", READ_ONLY, members),
        Route("/v1/agent/services", READ_ONLY, nothing),
        Route("/v1/agent/checks", READ_ONLY, nothing),
        Route("/v1/agent/service/<path:name>", READ_ONLY, no_service),
        Route("/v1/agent/health/service/name/<path:name>", READ_ONLY, no_health),
        *(_refusal(path, text) for path, text in _REFUSED.items()),
    ]


def _servers(node: Node, access: Access) -> list[Server]:
    """Return the members that this node's own state contains. If the state contains no members yet,
    return the members in the cluster's configuration.
    """
    recorded: list[Server] = access.read(Query(Kind.NODES), Params({}, stale=True)).found
    return recorded or [
        Server(one.id, one.name, one.peer, one.voter, alive=True) for one in node.report().members
    ]


def _refusal(path: str, text: str) -> Route:
    def refuse(_: Environ) -> Answer:
        raise RequestRefused(NOT_HERE, text)

    return Route(path, WRITE_ONLY, refuse)
