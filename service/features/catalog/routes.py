"""Consul's read-only ``/v1/catalog``, ``/v1/health``, and ``/v1/coordinate`` endpoints.

They describe the cluster's own servers (see :mod:`service.features.catalog.documents`) and take the
same options as key reads. Any node can serve them, after a read barrier unless the request has
``?stale``. Passing ``?index`` makes the request a blocking query.
"""

from typing import Any

from flask import Blueprint, request

from service.api.acl.guard import OPEN, checked_in_view, permission
from service.api.acl.permissions import PLACEHOLDER_INDEX_HEADERS
from service.api.acl.resolver import permission_denied
from service.api.http.errors import ApiError
from service.api.http.narrowing import reject_filter
from service.api.http.params import Params, check_cache_control
from service.api.http.responses import JSON, json, pretty
from service.api.http.types import ResponseTuple
from service.api.reads.queries import Query, Source
from service.api.services import request_params, services
from service.domain.acl.rules import READ
from service.domain.catalog.servers import Server
from service.features.catalog import agent_routes, operator_routes
from service.features.catalog import documents as catalog
from service.features.catalog.queries import CHECKS, HEALTH, NODES

_MISSING_NODE = "Missing node name"
_MISSING_SERVICE = "Missing service name"
_FILTERED = checked_in_view("Results are filtered by node:read and service:read permissions.")

blueprint = Blueprint("catalog", __name__)
blueprint.register_blueprint(agent_routes.blueprint)
blueprint.register_blueprint(operator_routes.blueprint)


class _CatalogView:
    """The catalog as the current request sees it, given its consistency mode and token.

    :param source: the query to run, which determines the response's ``X-Consul-Index``.
    :ivar servers: the servers that the token can read.
    :ivar can_read_service: whether the token can read the ``consul`` service.
    :raises ApiError: if the request is invalid or its token is unknown.
    """

    def __init__(self, source: Source) -> None:
        self.params = request_params()
        self.datacenter = services().settings.datacenter
        check_cache_control(request.environ)
        if self.params.datacenter not in ("", self.datacenter):
            raise ApiError(500, "No path to datacenter", PLACEHOLDER_INDEX_HEADERS)
        reject_filter(self.params, PLACEHOLDER_INDEX_HEADERS)
        self.result = services().access.read(Query(source), self.params)
        self.authorizer = services().permissions.for_read(request.environ)
        self.servers: list[Server] = [
            server
            for server in self.result.found
            if self.authorizer.allows(READ, "node", server.name)
        ]
        self.can_read_service = self.authorizer.allows(READ, "service", catalog.SERVICE)

    def named(self, name: str) -> list[Server]:
        """Return the servers with this name."""
        return [server for server in self.servers if server.name == name]

    def in_segment(self, servers: list[Server]) -> list[Server]:
        """Filter servers by ``?segment``. They're all in the default one, which has no name."""
        return [] if self.params.query.get("segment", ("",))[0] else servers

    def has_meta(self) -> bool:
        """Return whether the servers match every ``?node-meta=name:value`` filter."""
        filters = dict(pair.partition(":")[::2] for pair in self.params.query.get("node-meta", ()))
        return catalog.has_meta(filters)

    def providing(self, service: str) -> list[Server]:
        """Return the servers that provide a service.

        Services have no tags, so the result is empty if the request filters by ``?tag``.
        """
        exists = service == catalog.SERVICE and "tag" not in self.params.query
        return self.servers if exists and self.can_read_service and self.has_meta() else []

    def response(self, document: Any, *, with_consistency: bool = True) -> ResponseTuple:
        """Build a JSON response with Consul's index and consistency headers."""
        headers = [JSON, *services().access.headers(self.result, self.params)]
        if with_consistency:
            local = self.params.stale if self.result.local is None else self.result.local
            headers.append(("X-Consul-Effective-Consistency", "stale" if local else "leader"))
        body = json(document)
        return pretty(body) if self.params.pretty else body, 200, headers


@blueprint.get("/v1/catalog/datacenters")
@permission(OPEN)
def list_datacenters() -> list[str]:
    """List datacenters. There is always exactly one."""
    return [services().settings.datacenter]


@blueprint.get("/v1/coordinate/datacenters")
@permission(OPEN)
def list_datacenter_coordinates() -> list[dict[str, Any]]:
    """List server coordinates, read from this node's local state."""
    servers = services().access.read(Query(NODES), Params({}, stale=True)).found
    area = {"Datacenter": services().settings.datacenter, "AreaID": "wan"}
    return [area | {"Coordinates": list(map(catalog.coordinate, servers))}]


@blueprint.get("/v1/catalog/nodes")
@permission(_FILTERED)
def list_nodes() -> ResponseTuple:
    """List the nodes."""
    view = _CatalogView(NODES)
    servers = view.servers if view.has_meta() else []
    return view.response([catalog.node(server, view.datacenter) for server in servers])


@blueprint.get("/v1/catalog/services")
@permission(_FILTERED)
def list_services() -> ResponseTuple:
    """List services. The only one is ``consul``."""
    view = _CatalogView(NODES)
    exists = view.result.found and view.can_read_service and view.has_meta()
    return view.response({catalog.SERVICE: []} if exists else {})


@blueprint.get("/v1/catalog/node/<text:name>")
@permission(_FILTERED)
def show_node(name: str) -> ResponseTuple:
    """Show a node with its services, keyed by ID."""
    _require(name, _MISSING_NODE)
    view = _CatalogView(NODES)
    if not (servers := view.named(name)):
        return view.response(None)
    node_services = {catalog.SERVICE: catalog.service(servers[-1])} if view.can_read_service else {}
    return view.response(
        {"Node": catalog.node(servers[-1], view.datacenter), "Services": node_services}
    )


@blueprint.get("/v1/catalog/node-services/<text:name>")
@permission(_FILTERED)
def list_services_of_node(name: str) -> ResponseTuple:
    """Show a node with a list of its services."""
    _require(name, _MISSING_NODE)
    view = _CatalogView(NODES)
    if not (servers := view.named(name)):
        return view.response({"Node": None, "Services": None})
    node_services = [catalog.service(servers[-1])] if view.can_read_service else []
    return view.response(
        {"Node": catalog.node(servers[-1], view.datacenter), "Services": node_services}
    )


@blueprint.get("/v1/catalog/service/<text:name>")
@permission(_FILTERED)
def list_nodes_of_service(name: str) -> ResponseTuple:
    """List the nodes that provide a service."""
    _require(name, _MISSING_SERVICE)
    view = _CatalogView(NODES)
    return view.response(
        [catalog.service_node(server, view.datacenter) for server in view.providing(name)]
    )


@blueprint.get("/v1/health/node/<text:name>")
@permission(_FILTERED)
def list_checks_of_node(name: str) -> ResponseTuple:
    """List a node's health checks."""
    _require(name, _MISSING_NODE)
    view = _CatalogView(CHECKS)
    return view.response(list(map(catalog.check, view.named(name))))


@blueprint.get("/v1/health/service/<text:name>")
@permission(_FILTERED)
def show_health_of_service(name: str) -> ResponseTuple:
    """List a service's nodes and their checks. Use ``?passing`` to get only healthy nodes."""
    _require(name, _MISSING_SERVICE)
    view = _CatalogView(HEALTH)
    servers = [
        server
        for server in view.providing(name)
        if server.alive or "passing" not in view.params.query
    ]
    return view.response([catalog.health(server, view.datacenter) for server in servers])


@blueprint.get("/v1/health/checks/<text:name>")
@permission(_FILTERED)
def list_checks_of_service(name: str) -> ResponseTuple:
    """Return an empty list, because no service has checks."""
    _require(name, _MISSING_SERVICE)
    view = _CatalogView(CHECKS)
    return view.response([])


@blueprint.get("/v1/health/connect/<text:name>")
@permission(_FILTERED)
def list_proxies_of_service(name: str) -> ResponseTuple:
    """Return an empty list, because no service has proxies."""
    _require(name, _MISSING_SERVICE)
    view = _CatalogView(NODES)
    return view.response([])


@blueprint.get("/v1/health/state/<text:name>")
@permission(_FILTERED)
def list_checks_in_state(name: str) -> ResponseTuple:
    """List the checks in a given state, such as ``passing`` or ``any``."""
    _require(name, "Missing check state")
    view = _CatalogView(CHECKS)
    servers = [server for server in view.servers if name in ("any", catalog.status(server))]
    return view.response(list(map(catalog.check, servers if view.has_meta() else [])))


@blueprint.get("/v1/coordinate/nodes")
@permission(_FILTERED)
def list_coordinates() -> ResponseTuple:
    """List the network coordinates of all nodes."""
    view = _CatalogView(NODES)
    servers = view.in_segment(view.servers)
    return view.response(list(map(catalog.coordinate, servers)), with_consistency=False)


@blueprint.get("/v1/coordinate/node/<text:name>")
@permission(_FILTERED)
def show_coordinate(name: str) -> ResponseTuple:
    """Show a node's network coordinate."""
    _require(name, _MISSING_NODE)
    view = _CatalogView(NODES)
    if not view.authorizer.allows(READ, "node", name):
        raise permission_denied(PLACEHOLDER_INDEX_HEADERS)
    if not (servers := view.in_segment(view.named(name))):
        return b"", 404, []
    return view.response(list(map(catalog.coordinate, servers)), with_consistency=False)


def _require(name: str, error_message: str) -> None:
    if not name:
        raise ApiError(400, error_message)
