"""A blueprint for kvorum-specific routes, which parses requests based on view signatures.

::

    @blueprint.post("/v1/things/<name>")
    @permission(requires_write("operator"))
    def add_thing(name: str, body: NewThing, *, force: Flag = False) -> Thing: ...

* Keyword-only arguments are query parameters (see :mod:`service.api.native.requests` for their
  types). ``exact_keys`` maps to ``?exact-keys``, and ``from_`` to ``?from``.
* ``body`` receives the decoded JSON body.
* ``params`` receives the common read parameters, such as ``stale``.
* The return value is sent as JSON. To add headers, wrap it in a :class:`JsonResponse`.
* To report an error, raise :class:`~service.api.native.problems.Problem`.

The OpenAPI document is generated from the same signature.
"""

import inspect
from collections.abc import Callable
from contextlib import ExitStack
from copy import copy
from functools import update_wrapper
from typing import Annotated, Any, Generic, NamedTuple, Self, TypeVar

from flask import Blueprint, request

from service.api.http.errors import ApiError
from service.api.http.params import Params, parse, parse_for_write
from service.api.http.responses import JSON, OK, json, pretty
from service.api.http.types import Headers, ResponseTuple
from service.api.native.problems import problem_response
from service.api.native.requests import BYTES, TEXT, Body, Parser
from service.api.services import request_params, services
from service.errors import BackendError

Document_co = TypeVar("Document_co", covariant=True)
Marker = TypeVar("Marker")


class JsonResponse(Generic[Document_co]):
    """A JSON body with response headers.

    The body is encoded up front, so you can build it in a thread and share it between requests.
    """

    def __init__(self, document: Document_co, headers: Headers | None = None) -> None:
        self._body = json(document)
        self._headers = headers or []

    def with_headers(self, headers: Headers) -> Self:
        """Return a copy with additional headers."""
        clone = copy(self)
        clone._headers = [*headers, *self._headers]  # noqa: SLF001 - an object of this class
        return clone

    def response(self, *, indent: bool = False) -> ResponseTuple:
        """Return a Flask response tuple with status 200."""
        return pretty(self._body) if indent else self._body, OK, [JSON, *self._headers]


class Media(NamedTuple):
    """``Annotated`` metadata that documents the return type of a view that does its own encoding.

    :param documents: the types of JSON object that the response can contain.
    """

    content_type: str
    documents: tuple[type, ...] = ()


PlainText = Annotated[ResponseTuple, Media("text/plain")]


def find_marker(annotation: object, default: Marker) -> Marker:
    """Return the first ``Annotated`` metadata of the same class as ``default``, or ``default``."""
    markers = getattr(annotation, "__metadata__", ())
    return next((marker for marker in markers if isinstance(marker, type(default))), default)


class NativeView:
    """A view wrapper that parses arguments from the request and encodes the result.

    :ivar query: each keyword-only parameter and its parser, keyed by query parameter name.
    """

    def __init__(self, view: Callable[..., Any], any_datacenter: bool) -> None:
        update_wrapper(self, view)
        self.view = view
        self._any_datacenter = any_datacenter
        self.signature = inspect.signature(view)
        # Probes and scrapers may send any parameters, so Consul's rules don't apply to them.
        self._is_text = self.signature.return_annotation is PlainText
        self.query: dict[str, tuple[inspect.Parameter, Parser]] = {}
        for name, parameter in self.signature.parameters.items():
            if parameter.kind is parameter.KEYWORD_ONLY:
                parser = find_marker(
                    parameter.annotation, TEXT if parameter.annotation is str else BYTES
                )
                self.query[name.rstrip("_").replace("_", "-")] = parameter, parser

    def __call__(self, **variables: object) -> Any:
        """Call the view for the current request, given its path variables."""
        is_read = request.method == "GET" or "params" in self.signature.parameters
        params = request_params(parse if is_read and not self._is_text else parse_for_write)
        if not self._any_datacenter:
            services().access.check_datacenter(params)
        with ExitStack() as stack:
            result = self.view(**variables, **self._arguments(params, stack))
        if isinstance(result, tuple):
            return result
        encoded = result if isinstance(result, JsonResponse) else JsonResponse(result)
        return encoded.response(indent=params.pretty)

    def parse_query(self, params: Params) -> dict[str, Any]:
        """Return the view's keyword-only arguments. Raise ``Problem`` if one is invalid."""
        return {
            parameter.name: parser.parse(name, params.query.get(name, ()))
            for name, (parameter, parser) in self.query.items()
            if name in params.query or parameter.default is parameter.empty
        }

    def _arguments(self, params: Params, stack: ExitStack) -> dict[str, object]:
        arguments = self.parse_query(params)
        if "params" in self.signature.parameters:
            arguments["params"] = params
        if body := self.signature.parameters.get("body"):
            reader = find_marker(body.annotation, Body())
            arguments["body"] = reader.read(request.environ, body.annotation, stack)
        return arguments


class NativeBlueprint(Blueprint):
    """A blueprint that wraps each view in a :class:`NativeView` and sends RFC 9457 errors.

    :param module: the calling module's ``__name__``.
    :param any_datacenter: ignore ``?dc`` instead of rejecting requests for other datacenters.
    """

    def __init__(self, module: str, *, any_datacenter: bool = False) -> None:
        super().__init__(module.replace(".", "_"), module)
        self._any_datacenter = any_datacenter
        for kind in (ApiError, BackendError):
            self.register_error_handler(kind, handle_problem)

    def route(self, rule: str, **options: Any) -> Callable[[Any], Any]:
        """Decorate a view. Flask's ``get``, ``put``, ``post`` and ``delete`` call this method."""
        add = super().route(rule, **options)
        return lambda view: add(NativeView(view, self._any_datacenter))


def handle_problem(error: ApiError | BackendError) -> ResponseTuple:
    """Convert a native view's error to an RFC 9457 response."""
    return problem_response(error, request.method, request.environ)
