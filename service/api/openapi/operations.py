"""Building blocks for describing Consul-compatible views in the OpenAPI document.

These views parse their own requests in order to match Consul's rules and error messages, so their
signatures don't reveal their parameters. Declare an :class:`Operation` instead, and attach it with
:func:`documented`.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Annotated, Any

import msgspec

from service.api.go.numbers import UINT64_MAX
from service.api.http.types import ViewFunction

Schema = dict[str, Any]

JSON = "application/json"
STRING: Schema = {"type": "string"}
UINT64: Schema = {"type": "integer", "minimum": 0, "maximum": UINT64_MAX}

RawBytes = Annotated[str, msgspec.Meta(extra_json_schema={"format": "binary"})]
"""A body that's sent as is. Plain ``bytes`` would be described as base64."""


@dataclass(frozen=True)
class Response:
    """One possible response to an operation.

    :param content: the Python type of the body, by media type. Empty if there's no body.
    :param headers: a description of each header that the response may include, by name.
    """

    description: str
    content: Mapping[str, Any] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Operation:
    """The requests that a view accepts and the responses that it returns.

    :param id: a unique name, which client generators use as the method name.
    :param parameters: results of :func:`path`, :func:`query`, :func:`flag`, and :func:`header`.
    :param responses: the responses by status code. A generic error is added automatically.
    :param body: the Python type of the request body, by media type.
    """

    id: str
    parameters: Sequence[Schema]
    responses: Mapping[int, Response]
    body: Mapping[str, Any] = field(default_factory=dict)
    body_required: bool = False


def documented(operation: Operation) -> Callable[[ViewFunction], ViewFunction]:
    """Include a view in the OpenAPI document, summarized by its docstring's first paragraph."""

    def decorate(view: ViewFunction) -> ViewFunction:
        view.operation = operation  # type: ignore[attr-defined]  # read by operation_of
        return view

    return decorate


def operation_of(view: object) -> Operation | None:
    """Return the operation that :func:`documented` attached to a view, if any."""
    return getattr(view, "operation", None)


def query(name: str, description: str, schema: Schema = STRING) -> Schema:
    """Describe an optional query parameter."""
    return {"name": name, "in": "query", "description": description, "schema": schema}


def flag(name: str, description: str) -> Schema:
    """Describe a query parameter that takes effect whenever it's present."""
    # If this were a boolean, generated clients would send ?raw=false, which enables it.
    return query(name, description, STRING | {"enum": ["true", ""]}) | {"allowEmptyValue": True}


def path(name: str, description: str) -> Schema:
    """Describe a variable in the URL path."""
    return query(name, description) | {"in": "path", "required": True}


def header(name: str, description: str, schema: Schema = STRING) -> Schema:
    """Describe an optional request header."""
    return query(name, description, schema) | {"in": "header"}
