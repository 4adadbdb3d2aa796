"""Serves ``/v1/openapi.json``, an OpenAPI 3.1 description of the HTTP API.

The document is generated from each view's route, permission, and docstring. Parameters and bodies
come from the signature for views of a :class:`~service.api.native.views.NativeBlueprint`, and from
:func:`~service.api.openapi.operations.documented` for the KV, transaction, and session views.
"""

import inspect
import re
from collections.abc import Iterator, Mapping
from importlib.metadata import version
from types import UnionType
from typing import Any, get_args, get_origin

import msgspec
from flask import Flask, current_app
from werkzeug.routing import Rule

from service.api.acl.guard import OPEN, get_requirements, permission
from service.api.native.problems import PROBLEM_CONTENT_TYPE, Error
from service.api.native.views import JsonResponse, Media, NativeBlueprint, NativeView, find_marker
from service.api.openapi.common import ERROR_HEADERS
from service.api.openapi.operations import JSON, STRING, Operation, Response, Schema, operation_of
from service.api.services import Services, services

_REFERENCE = "#/components/schemas/{name}"
_VARIABLE = re.compile(r"<(?:\w+:)?(\w+)>")
_ERROR = Response(
    "The request failed.", {PROBLEM_CONTENT_TYPE[1]: Error, "text/plain": str}, ERROR_HEADERS
)
# Path validation sends these before routing. They have no schema, because OpenAPI can't express an
# optional body.
_PATH_RESPONSES = {
    "301": {"description": "A read's path contains //, /./ or /../. Location has the clean path."},
    "400": {"description": "An Error, or no body if the path has unprintable characters."},
}
_READ_PARAMETERS = {
    "stale": "Read the node's local data without checking with the leader.",
    "consistency": "Use `available` to fall back to a stale read if there's no leader.",
}

blueprint = NativeBlueprint(__name__, any_datacenter=True)


@blueprint.get("/v1/openapi.json")
@permission(OPEN, needs_data=False)
def describe() -> Schema:
    """Return this OpenAPI document."""
    return services().instance(_current_document)  # cached, since anyone can request it


def _current_document(_shared: Services) -> Schema:
    return document(current_app)


def document(app: Flask) -> Schema:
    """Create the OpenAPI document from the routes of an application."""
    schemas: Schema = {}
    paths: dict[str, Schema] = {}
    for rule in app.url_map.iter_rules():
        view = getattr(app.view_functions[rule.endpoint], "__wrapped__", None)  # without its guard
        if isinstance(view, NativeView):
            details = _from_signature(rule, view, schemas)
        elif declared := operation_of(view):
            details = _from_declaration(declared, schemas)
        else:
            continue
        operations = paths.setdefault(_VARIABLE.sub(r"{\1}", rule.rule), {})
        for method in sorted(set(rule.methods or ()) - {"HEAD"}):
            operations[method.lower()] = _operation(rule, view, details)
    error = _response(_ERROR, schemas)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "kvorum",
            "version": version("kvorum-server"),
            "description": (
                "The Consul-compatible KV, transaction, and session APIs, and the endpoints"
                " that are specific to kvorum."
            ),
        },
        "servers": [{"url": ".."}],  # relative, so that it is also right behind a proxy
        "security": [{}, {"token": []}],
        "paths": dict(sorted(paths.items())),
        "components": {
            "schemas": dict(sorted(schemas.items())),
            "responses": {"Error": error},
            "securitySchemes": {
                "token": {"type": "apiKey", "in": "header", "name": "X-Consul-Token"}
            },
        },
    }


def _operation(rule: Rule, view: Any, details: Schema) -> Schema:
    """Combine a view's parameters and responses with the fields that every operation has."""
    summary, _ = _parse_docstring(inspect.getdoc(view) or "")
    responses = details["responses"] | {"default": {"$ref": "#/components/responses/Error"}}
    if rule.arguments:
        responses |= _PATH_RESPONSES
    return {
        "summary": summary.removesuffix("."),
        "description": " ".join(requirement.text for requirement in get_requirements(view)),
        **details,
        "responses": dict(sorted(responses.items())),
    }


def _from_signature(rule: Rule, view: NativeView, schemas: Schema) -> Schema:
    _, descriptions = _parse_docstring(inspect.getdoc(view) or "")
    result = _content(view.signature.return_annotation, schemas)
    details: Schema = {
        "parameters": list(_parameters(rule, view, descriptions)),
        "responses": {"200": {"description": "The request succeeded.", "content": result}},
    }
    if body := view.signature.parameters.get("body"):
        details["requestBody"] = {"required": True, "content": _content(body.annotation, schemas)}
    return details


def _from_declaration(operation: Operation, schemas: Schema) -> Schema:
    details: Schema = {
        "operationId": operation.id,
        "parameters": list(operation.parameters),
        "responses": {
            str(status): _response(response, schemas)
            for status, response in operation.responses.items()
        },
    }
    if operation.body:
        content = _contents(operation.body, schemas)
        details["requestBody"] = {"required": operation.body_required, "content": content}
    return details


def _response(response: Response, schemas: Schema) -> Schema:
    described: Schema = {
        "description": response.description,
        "headers": {
            name: {"description": text, "schema": STRING} for name, text in response.headers.items()
        },
    }
    if response.content:
        described["content"] = _contents(response.content, schemas)
    return described


def _contents(bodies: Mapping[str, Any], schemas: Schema) -> Schema:
    """Create the OpenAPI ``content`` object from the body's Python type for each media type."""
    content: Schema = {}
    for media_type, kind in bodies.items():
        content |= _content(kind, schemas, media_type)
    return content


def _content(kind: Any, schemas: Schema, media_type: str = JSON) -> Schema:
    """Create the OpenAPI ``content`` object for a request or response body of the type ``kind``."""
    if get_origin(kind) is JsonResponse:
        (kind,) = get_args(kind)
    # msgspec can't describe a union of several objects.
    options = get_args(kind) if isinstance(kind, UnionType) else (kind,)
    media = find_marker(kind, Media(media_type, options))
    variants = [_schema(document, schemas) for document in media.documents] or [STRING]
    return {
        media.content_type: {"schema": variants[0] if len(variants) == 1 else {"anyOf": variants}}
    }


def _parameters(rule: Rule, view: NativeView, descriptions: dict[str, str]) -> Iterator[Schema]:
    for name in _VARIABLE.findall(rule.rule):
        yield _parameter(name, "path", descriptions.get(name, ""), STRING, required=True)
    for name, (parameter, parser) in view.query.items():
        texts = (
            descriptions.get(parameter.name),
            find_marker(parameter.annotation, msgspec.Meta()).description,
        )
        text = " ".join(filter(None, texts))
        schema = parser.schema | (
            {"default": parameter.default} if type(parameter.default) is int else {}
        )
        yield _parameter(name, "query", text, schema, required=parameter.default is parameter.empty)
    if "params" in view.signature.parameters:
        for name, text in _READ_PARAMETERS.items():
            yield _parameter(name, "query", text, STRING, required=False)


def _parameter(name: str, location: str, text: str, schema: Schema, *, required: bool) -> Schema:
    return {
        "name": name,
        "in": location,
        "description": text,
        "required": required,
        "schema": schema,
    }


def _schema(kind: Any, schemas: Schema) -> Schema:
    """Return the schema of a type, and add the schemas of its classes to ``schemas``.

    :raises TypeError: when two different classes have the same name.
    """
    (schema,), classes = msgspec.json.schema_components([kind], ref_template=_REFERENCE)
    for name, component in classes.items():
        component["description"], descriptions = _parse_docstring(component.get("description", ""))
        for field in descriptions.keys() & component["properties"].keys():
            component["properties"][field]["description"] = descriptions[field]
        if schemas.setdefault(name, component) != component:
            raise TypeError(f"two documented classes have the name {name}")
    return schema


def _parse_docstring(docstring: str) -> tuple[str, dict[str, str]]:
    """Return the first paragraph, and the text of each ``:param`` line by its name."""
    first, _, rest = docstring.partition("\n\n")
    descriptions = re.findall(r":param (\w+): (.*?)(?= :\w+[ :]|$)", " ".join(rest.split()))
    return " ".join(first.split()), {
        name: text[0].upper() + text[1:] for name, text in descriptions
    }
