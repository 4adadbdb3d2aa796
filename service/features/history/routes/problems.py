"""Converts the errors of the history's routes to problem+json (RFC 9457)."""

from http import HTTPStatus

from flask import Blueprint, request

from kvorum.errors import REJECTED
from service.api.http.errors import READ_METHODS, RequestRefused
from service.api.http.problem_json import failed, problem_answer
from service.api.http.types import Answer, Environ
from service.api.monitoring.security_log import AS_PROBLEM
from service.domain.quoting import quote_start
from service.errors import BackendError
from service.features.history import errors, undo
from service.features.history.errors import Refused
from service.ipc.membership import MALFORMED, TYPE_PREFIX

_KINDS = {
    errors.TRIMMED: (
        410,
        "The history does not reach back this far",
        "the history does not reach back this far; the oldest index that works is {oldest}",
    ),
    errors.PURGED: (
        410,
        "An old value is not kept",
        "the old value of {keys} is not kept; the oldest index that works is {oldest}",
    ),
    errors.NO_SUCH_CHANGE: (404, "The change does not exist", "no change of keys has this index"),
    errors.CHANGED_SINCE: (
        409,
        "A key has changed since",
        "changed since: {keys}; nothing was written",
    ),
    errors.LOCKED: (409, "A key is locked", "locked by a session: {keys}; nothing was written"),
    errors.TOO_MANY_KEYS: (
        413,
        "The change is too large",
        f"more than {undo.KEYS_MAX} keys would change; roll back smaller prefixes",
    ),
    errors.CURRENT_VALUE: (
        409,
        "The value is the current one",
        "this revision is the current value of {keys}; replace or delete the key first",
    ),
    errors.TOO_MANY_RULES: (
        400,
        "There are too many rules",
        f"at most {errors.RULES_MAX} prefixes can have a rule for their old values",
    ),
}


def use_in(blueprint: Blueprint) -> None:
    """Let all routes of a blueprint report their errors as problem+json."""
    blueprint.before_request(lambda: request.environ.update({AS_PROBLEM: True}))
    for kind in (Refused, RequestRefused, BackendError):
        blueprint.register_error_handler(kind, lambda error: answer(request.environ, error))


def answer(environ: Environ, error: Refused | RequestRefused | BackendError) -> Answer:
    """Create the response for an error."""
    method = environ["REQUEST_METHOD"]
    plain = {"REQUEST_METHOD": method, "QUERY_STRING": ""}  # the query may be invalid
    if isinstance(error, BackendError):
        return problem_answer(plain, *failed(error, reads=method in READ_METHODS))
    if isinstance(error, Refused):
        status, title, detail = _KINDS[error.kind]
        detail = detail.format(keys=", ".join(map(quote_start, error.keys)), oldest=error.oldest)
        problem = problem_of(error.kind, title, status, detail)
        if error.keys:
            problem["keys"] = [key.decode("utf-8", "replace") for key in error.keys]
        if error.oldest is not None:
            problem["oldest"] = error.oldest
        return problem_answer(plain, status, problem)
    if error.status == HTTPStatus.FORBIDDEN or type(error) is not RequestRefused:
        return error.answer(method)  # the security log converts a refused permission
    title = HTTPStatus(error.status).phrase
    kind = MALFORMED if error.status == HTTPStatus.BAD_REQUEST else title.lower().replace(" ", "-")
    detail = error.text.encode("utf-8", "replace").decode()
    body, status, headers = problem_answer(
        plain, error.status, problem_of(kind, title, error.status, detail)
    )
    return body, status, [*headers, *error.headers]


def problem_of(kind: str, title: str, status: int, detail: str) -> dict[str, object]:
    """The document for a request that has changed nothing."""
    return {
        "type": TYPE_PREFIX + kind,
        "title": title,
        "status": status,
        "detail": detail,
        "outcome": REJECTED,
    }
