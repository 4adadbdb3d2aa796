"""Code that kvorum's own routes share: parameters, and errors as problem+json (RFC 9457)."""

from collections.abc import Callable, Collection
from http import HTTPStatus

from service.api.cluster.members import failed, problem_answer
from service.api.http.errors import RequestRefused
from service.api.http.params import Params, parse
from service.api.http.responses import json, json_answer
from service.api.http.routing import READ_ONLY, Route, Stream
from service.api.http.types import Answer, Environ
from service.errors import BackendError
from service.ipc import membership


def query_route(
    path: str,
    view: Callable[[Environ, Params], dict[str, object] | Answer | Stream],
    methods: tuple[str, ...] = READ_ONLY,
) -> Route:
    """Create a route that changes nothing.

    :param view: returns a response, or an object to send as JSON. It can raise
        :class:`RequestRefused` and :class:`BackendError`.
    """

    def answer(environ: Environ) -> Answer | Stream:
        try:
            params = parse(environ["QUERY_STRING"])
            found = view(environ, params)
        except RequestRefused as refused:
            if refused.status != HTTPStatus.BAD_REQUEST:
                raise
            # The query itself may be invalid, so ignore it for the format of the response.
            return problem_answer(
                {**environ, "QUERY_STRING": ""},
                *membership.problem(membership.MALFORMED, refused.text),
            )
        except BackendError as error:
            return problem_answer(environ, *failed(error, reads=True))
        return json_answer(json(found), indent=params.pretty) if isinstance(found, dict) else found

    return Route(path, methods, answer)


def bytes_of(params: Params, name: str) -> bytes:
    """The exact bytes of a parameter; empty if it is missing."""
    return params.query.get(name, ("",))[0].encode("utf-8", "surrogateescape")


def text_of(params: Params, name: str) -> str:
    """A parameter as text; empty if it is missing. Invalid bytes are replaced."""
    return bytes_of(params, name).decode(errors="replace")


def choice_of(params: Params, name: str, choices: Collection[str], default: str = "") -> str:
    """A parameter that has one of several values.

    :raises RequestRefused: for any other value.
    """
    text = text_of(params, name) or default
    if text not in choices:
        raise RequestRefused(400, f"{name} is {text!r}; expected one of {', '.join(choices)}")
    return text


def limit_of(params: Params, default: int, minimum: int, maximum: int) -> int:
    """The parameter ``limit``.

    :raises RequestRefused: when it is not a number from ``minimum`` to ``maximum``.
    """
    text = params.query.get("limit", (str(default),))[0]
    is_number = text.isascii() and text.isdecimal() and len(text) <= len(str(maximum))
    if not (is_number and minimum <= int(text) <= maximum):
        raise RequestRefused(
            400, f"limit is {text!r}; expected a number from {minimum} to {maximum}"
        )
    return int(text)
