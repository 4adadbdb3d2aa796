"""Code that kvorum's own routes share: parameters, JSON, and errors as problem+json (RFC 9457)."""

from collections.abc import Collection
from functools import wraps
from http import HTTPStatus
from typing import Any

from flask import Response, make_response, request
from flask.json.provider import JSONProvider
from flask.typing import ResponseReturnValue

from kvorum.errors import UNKNOWN
from service.api.http.errors import OUTCOME, READ_METHODS, RequestRefused
from service.api.http.params import Params, parse
from service.api.http.responses import json, json_answer, pretty
from service.api.http.types import Answer, Environ, View
from service.errors import BackendError, LevelTooLow
from service.ipc import membership

PROBLEM = ("Content-Type", "application/problem+json")


class JsonProvider(JSONProvider):
    """Converts what a view returns or passes to ``jsonify``, with Go's escapes and ``?pretty``."""

    def response(self, *args: Any, **kwargs: Any) -> Response:
        """Create a response with status 200."""
        body = json(self._prepare_response_obj(args, kwargs))
        indent = parse(request.environ["QUERY_STRING"]).pretty
        return make_response(json_answer(body, indent=indent))


def errors_as_problems(view: View) -> View:
    """Decorate a view that changes nothing. Invalid requests (status 400) and failures of the
    agent are then reported as problem+json.
    """

    @wraps(view)
    def answer(**variables: Any) -> ResponseReturnValue:
        try:
            parse(request.environ["QUERY_STRING"])
            return view(**variables)
        except RequestRefused as refused:
            if refused.status != HTTPStatus.BAD_REQUEST:
                raise
            # The query itself may be invalid, so ignore it for the format of the response.
            return malformed({**request.environ, "QUERY_STRING": ""}, refused.text)
        except BackendError as error:
            return problem_answer(request.environ, *failed(error, reads=True))

    return answer


def malformed(environ: Environ, detail: str) -> Answer:
    """Create the response to an invalid request."""
    return problem_answer(environ, *membership.problem(membership.MALFORMED, detail))


def failed(error: BackendError, *, reads: bool = False) -> membership.Reply:
    """Create the error (RFC 9457) for a request that the agent did not carry out.

    :param reads: True if the request changes nothing. The error then contains no outcome.
    """
    kind = (
        membership.OUTCOME_UNKNOWN
        if error.outcome == UNKNOWN and not reads
        else membership.NO_LEADER
    )
    if isinstance(error, LevelTooLow):
        kind = membership.LEVEL_TOO_LOW
    return membership.problem(kind, str(error), error.outcome)


def problem_answer(environ: Environ, status: int, problem: dict[str, Any]) -> Answer:
    """Create a response from an error (RFC 9457). The response to a write has the outcome in a
    header.
    """
    body = json(problem)
    outcome = (
        []
        if environ["REQUEST_METHOD"] in READ_METHODS
        else [(OUTCOME, str(problem.get("outcome", UNKNOWN)))]
    )
    return (
        pretty(body) if parse(environ["QUERY_STRING"]).pretty else body,
        status,
        [PROBLEM, *outcome],
    )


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
