"""Rejection of parameters and headers that limit a request in a way that kvorum can't honor."""

from typing import Any

from kvorum.serving import scopes
from kvorum.serving.targets import READ_METHODS
from service.api.go import json as gojson
from service.api.http.errors import ApiError
from service.api.http.params import Params
from service.api.http.types import Environ

SCOPE_FIELDS = {"Namespace": scopes.NO_NAMESPACES, "Partition": scopes.NO_PARTITIONS}
_PRECONDITIONS = {"HTTP_IF_MATCH": "If-Match", "HTTP_IF_NONE_MATCH": "If-None-Match"}
_CHECKS_PRECONDITIONS = ("/v1/kv/", "/v1/txn")


def check(method: str, path: str, query: scopes.Query, environ: Environ) -> None:
    """Reject a request that would otherwise affect more than it asks for.

    Flask and the fast paths call this for every API request.
    """
    if problem := scopes.unsupported(environ, query):
        raise ApiError(400, problem)
    if method in READ_METHODS:
        return
    if "HTTP_CONTENT_RANGE" in environ:  # RFC 9110, section 14.5
        raise ApiError(400, "Content-Range isn't supported; send the whole value in one request.")
    if not path.startswith(_CHECKS_PRECONDITIONS):
        for variable, name in _PRECONDITIONS.items():
            if variable in environ:
                raise ApiError(400, f"{name} only applies to a single key under /v1/kv/.")


def check_field(name: str, value: Any, target: str) -> None:
    """Raise ``JsonError`` if one of a body's :data:`SCOPE_FIELDS` names another scope."""
    if value is not None and gojson.text(value, target) not in scopes.DEFAULT_NAMES:
        raise gojson.JsonError(f'Invalid field: "{name}" - {SCOPE_FIELDS[name]}')


def reject_filter(params: Params, headers: tuple[tuple[str, str], ...] = ()) -> None:
    """Reject ``?filter`` on an endpoint where Consul evaluates it."""
    if params.query.get("filter", ("",))[0]:
        text = "Failed to create boolean expression evaluator: this server does not support ?filter"
        raise ApiError(500, text, headers)
