"""Problem details (RFC 9457), the error format of kvorum-specific routes."""

from collections.abc import Iterable
from http import HTTPStatus
from typing import Annotated, TypedDict, cast

from kvorum.errors import REJECTED, UNKNOWN
from kvorum.serving.targets import READ_METHODS
from service.api.http.errors import OUTCOME, ApiError
from service.api.http.responses import json, pretty
from service.api.http.types import Environ, ResponseTuple
from service.api.openapi.annotations import one_of
from service.errors import BackendError, LevelTooLow, NodeBehind, NoLeader
from service.ipc.membership import LEVEL_TOO_LOW, MALFORMED, NO_LEADER, NODE_BEHIND, OUTCOME_UNKNOWN
from service.ipc.problems import ProblemType

PROBLEM_CONTENT_TYPE = ("Content-Type", "application/problem+json")
AS_PROBLEM_ENVIRON_KEY = "kvorum.as_problem"
"""A WSGI environment flag that makes the security log format denials as problem details."""


class Error(TypedDict):
    """An error (RFC 9457)."""

    type: str
    title: str
    status: int
    detail: str
    outcome: Annotated[str, one_of("rejected", "unknown")]


class Problem(ApiError):
    """An error that's sent to the client as ``application/problem+json``.

    :param kind: the problem type, or an HTTP status code for a generic type.
    :param detail: the message, which should include the invalid value and any limit.
    :param outcome: "unknown" if the request may have taken effect.
    :param fields: additional members of the JSON object.
    """

    def __init__(
        self,
        kind: ProblemType | int,
        detail: str,
        headers: Iterable[tuple[str, str]] = (),
        outcome: str = REJECTED,
        **fields: object,
    ) -> None:
        self.kind = kind if isinstance(kind, ProblemType) else problem_type_for(kind)
        self.outcome = outcome
        self.fields = fields
        super().__init__(self.kind.status, detail.encode(errors="replace").decode(), tuple(headers))

    def response(self, method: str, *, indent: bool = False) -> ResponseTuple:
        """Build the response, adding ``X-Kvorum-Outcome`` for a write."""
        body = json(self.kind.document(self.text, self.outcome) | self.fields)
        outcome = [] if method in READ_METHODS else [(OUTCOME, self.outcome)]
        return (
            pretty(body) if indent else body,
            self.status,
            [PROBLEM_CONTENT_TYPE, *outcome, *self.headers],
        )


def problem_type_for(status: int, name: str = "") -> ProblemType:
    """Return a generic problem type for an HTTP status, with a title such as ``Not Found``.

    Without ``name``, the type is named after its title: ``not-found``.
    """
    if status == MALFORMED.status and not name:
        return MALFORMED
    title = HTTPStatus(status).phrase
    return ProblemType(name or title.lower().replace(" ", "-"), status, title)


def as_problem(error: ApiError | BackendError, method: str) -> Problem:
    """Convert an API or agent error to a :class:`Problem`."""
    if isinstance(error, Problem):
        return error
    if isinstance(error, ApiError):
        return Problem(error.status, error.text, error.headers)
    if isinstance(error, LevelTooLow):
        return Problem(LEVEL_TOO_LOW, str(error))
    if isinstance(error, NodeBehind):
        return Problem(NODE_BEHIND, str(error))
    if isinstance(error, NoLeader) and error.reason:
        return Problem(NO_LEADER, f"{error}: {error.reason}")
    is_unknown = error.outcome == UNKNOWN and method not in READ_METHODS
    return Problem(OUTCOME_UNKNOWN if is_unknown else NO_LEADER, str(error), outcome=error.outcome)


def problem_response(
    error: ApiError | BackendError, method: str, environ: Environ
) -> ResponseTuple:
    """Build the error response for a kvorum-specific route.

    This sets a flag in ``environ``, so the dict must not be shared with other requests.
    """
    cast("dict[str, object]", environ)[AS_PROBLEM_ENVIRON_KEY] = True
    if type(error) is ApiError and error.status == HTTPStatus.FORBIDDEN:
        return error.response(method)  # the security log converts denials to problem+json
    names = (
        parameter.partition("=")[0] for parameter in environ.get("QUERY_STRING", "").split("&")
    )
    return as_problem(error, method).response(method, indent="pretty" in names)
