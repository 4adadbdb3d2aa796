"""``/v1/openapi.json``: describes the routes that Consul does not have, in OpenAPI 3.1."""

from importlib.metadata import version

from flask import Blueprint

from service.api.acl.guard import OPEN, permission
from service.api.http.problem_json import errors_as_problems
from service.api.keys import scan
from service.api.openapi.schemas import BOOLEAN, INTEGER, SCHEMAS, TEXT, Schema, choice, ref

_JSON, _PLAIN = "application/json", "text/plain"
_READ, _WRITE, _MANAGE = (
    "Needs operator:read.",
    "Needs operator:write.",
    "Needs a management token.",
)
_FILTERED, _OPEN = "Shows only keys that the token may read.", "Needs no permission."
_ERROR = {
    "description": "The request has failed.",
    "content": {"application/problem+json": {"schema": ref("Error")}, _PLAIN: {"schema": TEXT}},
}


blueprint = Blueprint("openapi", __name__)


@blueprint.get("/v1/openapi.json")
@permission(OPEN)
@errors_as_problems
def describe() -> Schema:
    """Show this description."""
    return document()


def document() -> Schema:
    """The whole description."""
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "kvorum",
            "version": version("kvorum-server"),
            "description": "The routes that kvorum adds to the HTTP API of Consul.",
        },
        "servers": [{"url": ".."}],  # relative, so that it is also right behind a proxy
        "security": [{}, {"token": []}],
        "paths": _keys() | _cluster() | _members() | _node(),
        "components": {
            "schemas": SCHEMAS,
            "responses": {"Error": _ERROR},
            "securitySchemes": {
                "token": {"type": "apiKey", "in": "header", "name": "X-Consul-Token"}
            },
        },
    }


def _operation(
    summary: str, needs: str, result: str, *parameters: Schema, body: str = "", media: str = _JSON
) -> Schema:
    """Describe a method of a route. ``result`` and ``body`` are names of schemas, or empty."""
    content = {media: {"schema": ref(result)} if result else {}}
    operation: Schema = {
        "summary": summary,
        "description": needs,
        "parameters": list(parameters),
        "responses": {
            "200": {"description": "The request has succeeded.", "content": content},
            "default": {"$ref": "#/components/responses/Error"},
        },
    }
    if body:
        operation["requestBody"] = {"required": True, "content": {_JSON: {"schema": ref(body)}}}
    return operation


def _get(summary: str, needs: str, result: str, *parameters: Schema, media: str = _JSON) -> Schema:
    return {"get": _operation(summary, needs, result, *parameters, media=media)}


def _post(summary: str, needs: str, result: str, *parameters: Schema, body: str = "") -> Schema:
    return {"post": _operation(summary, needs, result, *parameters, body=body)}


def _query(name: str, text: str, schema: Schema = TEXT, *, required: bool = False) -> Schema:
    return {
        "name": name,
        "in": "query",
        "description": text,
        "required": required,
        "schema": schema,
    }


def _paging(default: int, minimum: int, maximum: int) -> tuple[Schema, ...]:
    limit = INTEGER | {"default": default, "minimum": minimum, "maximum": maximum}
    return (
        _query("prefix", "Only keys that begin with this prefix."),
        _query("start", "The key at which the page begins."),
        _query("limit", "The maximum number of entries.", limit),
    )


_STALE = _query("stale", "If present, the node responds without asking the leader.")


def _keys() -> Schema:
    long = _paging(scan.LIMIT_DEFAULT, 0, scan.LIMIT_MAX)
    page = _paging(100, 1, 500)
    part = _query("q", "A part of the name. The case of ASCII letters is ignored.", required=True)
    return {
        "/v1/scan": _get("List keys with their values", _FILTERED, "Scan", *long, _STALE),
        "/v1/ui/tree": _get("List a folder", _FILTERED, "Tree", *page),
        "/v1/ui/search": _get("Search keys by name", _FILTERED, "Keys", part, *page),
        "/v1/ui/locks": _get("List locked keys", _FILTERED, "Keys", *page),
        "/v1/ui/access": _get(
            "Explain what a token may do with a key",
            "Needs acl:read for another token.",
            "Access",
            _query("key", "The key, which need not exist."),
            _query("accessor", "The accessor id of a token other than that of the request."),
        ),
        "/v1/ui/validate": _post(
            "Check the syntax of a text", "Needs access to any key.", "Verdict", body="Text"
        ),
    }


def _cluster() -> Schema:
    at = _query("at", "The index of the comparison.", INTEGER, required=True)
    return {
        "/v1/cluster/status": _get("Show the Raft state of this node", _READ, "Status"),
        "/v1/cluster/overview": _get("Show all nodes, problems and traffic", _READ, "Overview"),
        "/v1/cluster/events": _get(
            "Stream overviews and Raft events", _READ, "StreamLine", media="application/x-ndjson"
        ),
        "/v1/cluster/acl": {
            **_get("Show whether access control is on", _READ, "AclSwitch"),
            **_post("Turn access control on or off", _MANAGE, "AclSwitched", body="AclSwitch"),
        },
        "/v1/cluster/check": {
            **_get("Show the result of a comparison", _READ, "Check", at),
            **_post("Start to compare the state of all nodes", _WRITE, "CheckStarted"),
        },
    }


def _members() -> Schema:
    member = _query("member", "A name or an id.", required=True) | {"in": "path"}
    to = _query("to", "A name or an id. Without it, the leader chooses.")
    return {
        "/v1/cluster/members": {
            **_get("List the members", _READ, "Members", _STALE),
            **_post("Add or replace a member", _MANAGE, "Members", body="NewMember"),
        },
        "/v1/cluster/members/{member}": {
            "delete": _operation("Remove a member", _WRITE, "Members", member)
        },
        "/v1/cluster/members/{member}/promote": _post("Give a vote", _WRITE, "Members", member),
        "/v1/cluster/members/{member}/demote": _post("Take a vote away", _WRITE, "Members", member),
        "/v1/cluster/transfer": _post("Transfer leadership", _WRITE, "Members", to),
        "/v1/cluster/preview": _get(
            "Predict the effect of a change of the members",
            _READ,
            "Preview",
            _query(
                "action",
                "The change.",
                choice("add replace remove promote demote transfer"),
                required=True,
            ),
            _query("member", "A name or an id; for add, the name of the new node."),
            _query("voter", "For add: whether the node gets a vote.", BOOLEAN | {"default": True}),
        ),
    }


def _node() -> Schema:
    verbose = _query("verbose", "If present, each check is listed.")
    return {
        "/v1/ui/context": _get("Describe this node and the token", _OPEN, "Context"),
        "/v1/openapi.json": _get("Show this description", _OPEN, ""),
        "/livez": _get("Check that the web server responds", _OPEN, "", media=_PLAIN),
        "/readyz": _get("Check that the node can serve requests", _OPEN, "", verbose, media=_PLAIN),
        "/metrics": _get("Show the metrics for Prometheus", _OPEN, "", media=_PLAIN),
    }
