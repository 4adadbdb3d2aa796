"""``/v1/openapi.json``: describes the routes that Consul does not have, in OpenAPI 3.1.

The document is generated from the views that have the decorator
:func:`~service.api.openapi.annotations.documented`: from their routes, permissions, docstrings and
types. The first paragraph of a docstring is shown, and so is each ``:param`` line.
"""

import inspect
import re
from importlib.metadata import version
from typing import Annotated, Any, TypedDict

import msgspec
from flask import Blueprint, Flask, current_app
from werkzeug.routing import Rule

from service.api.acl.guard import OPEN, permission, requirements_of
from service.api.http.problem_json import PROBLEM, errors_as_problems
from service.api.openapi.annotations import (
    JSON,
    PLAIN,
    Description,
    description_of,
    documented,
    one_of,
)

Schema = dict[str, Any]

_REFERENCE = "#/components/schemas/{name}"
_VARIABLE = re.compile(r"<(?:\w+:)?(\w+)>")
_TEXT = {"type": "string"}

blueprint = Blueprint("openapi", __name__)


class Error(TypedDict):
    """An error (RFC 9457)."""

    type: str
    title: str
    status: int
    detail: str
    outcome: Annotated[str, one_of("rejected", "unknown")]


@blueprint.get("/v1/openapi.json")
@permission(OPEN)
@documented()
@errors_as_problems
def describe() -> Schema:
    """Show this description."""
    if __name__ not in current_app.extensions:  # any client may ask, so do the work only once
        current_app.extensions[__name__] = document(current_app)
    found: Schema = current_app.extensions[__name__]
    return found


def document(app: Flask) -> Schema:
    """Create the whole description of an application."""
    schemas: Schema = {}
    paths: dict[str, Schema] = {}
    for rule in app.url_map.iter_rules():
        view = app.view_functions[rule.endpoint]
        if description := description_of(view):
            operations = paths.setdefault(_VARIABLE.sub(r"{\1}", rule.rule), {})
            for method in sorted(set(rule.methods or ()) - {"HEAD"}):
                operations[method.lower()] = _operation(rule, view, description, schemas)
    errors = {PROBLEM[1]: {"schema": _schema(Error, schemas)}, PLAIN: {"schema": _TEXT}}
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "kvorum",
            "version": version("kvorum-server"),
            "description": "The routes that kvorum adds to the HTTP API of Consul.",
        },
        "servers": [{"url": ".."}],  # relative, so that it is also right behind a proxy
        "security": [{}, {"token": []}],
        "paths": dict(sorted(paths.items())),
        "components": {
            "schemas": dict(sorted(schemas.items())),
            "responses": {"Error": {"description": "The request has failed.", "content": errors}},
            "securitySchemes": {
                "token": {"type": "apiKey", "in": "header", "name": "X-Consul-Token"}
            },
        },
    }


def _operation(rule: Rule, view: object, description: Description, schemas: Schema) -> Schema:
    summary, notes = _parse_docstring(inspect.getdoc(view) or "")
    in_path = [
        _parameter(name, "path", notes.get(name, ""), _TEXT, required=True)
        for name in _VARIABLE.findall(rule.rule)
    ]
    in_query = [
        _parameter(one.name, "query", one.text, _schema(one.type, schemas), required=one.required)
        for one in description.query
    ]
    results = [_schema(one, schemas) for one in description.results]
    result = {"schema": results[0] if len(results) == 1 else {"anyOf": results}} if results else {}
    operation: Schema = {
        "summary": summary.removesuffix("."),
        "description": " ".join(one.text for one in requirements_of(view)),
        "parameters": in_path + in_query,
        "responses": {
            "200": {
                "description": "The request has succeeded.",
                "content": {description.media: result},
            },
            "default": {"$ref": "#/components/responses/Error"},
        },
    }
    if description.body:
        content = {JSON: {"schema": _schema(description.body, schemas)}}
        operation["requestBody"] = {"required": True, "content": content}
    return operation


def _parameter(name: str, place: str, text: str, schema: Schema, *, required: bool) -> Schema:
    return {"name": name, "in": place, "description": text, "required": required, "schema": schema}


def _schema(kind: Any, schemas: Schema) -> Schema:
    """Return the schema of a type, and add the schemas of its classes to ``schemas``.

    :raises TypeError: when two different classes have the same name.
    """
    (schema,), classes = msgspec.json.schema_components([kind], ref_template=_REFERENCE)
    for name, found in classes.items():
        found["description"], notes = _parse_docstring(found.get("description", ""))
        for field in notes.keys() & found["properties"].keys():
            found["properties"][field]["description"] = notes[field]
        if schemas.setdefault(name, found) != found:
            raise TypeError(f"two documented classes have the name {name}")
    return schema


def _parse_docstring(docstring: str) -> tuple[str, dict[str, str]]:
    """Return the first paragraph, and the text of each ``:param`` line by its name."""
    first, _, rest = docstring.partition("\n\n")
    notes = re.findall(r":param (\w+): (.*?)(?= :\w+[ :]|$)", " ".join(rest.split()))
    return " ".join(first.split()), {name: text[0].upper() + text[1:] for name, text in notes}
