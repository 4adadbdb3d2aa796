"""Conditional requests on keys (RFC 9110, section 13).

A key's ETag is its ModifyIndex in quotes, such as ``"42"``. For reads, the worker evaluates the
precondition. For writes, it's part of the log entry, and each node evaluates it at apply time.
"""

import re
from collections.abc import Mapping
from typing import Any

from service.api.http.errors import ApiError
from service.api.http.params import Params
from service.api.http.responses import JSON, OK
from service.api.http.types import Headers, ResponseTuple
from service.api.native.problems import Problem, problem_type_for
from service.domain.commands import KvConditional, KvDelete, KvLock, KvPut
from service.domain.conditions import ABSENT, Condition
from service.domain.quoting import quote
from service.domain.results import WriteResult

IF_MATCH = "HTTP_IF_MATCH"
IF_NONE_MATCH = "HTTP_IF_NONE_MATCH"
INDEX = "X-Kvorum-Index"
_PRECONDITION_FAILED = problem_type_for(412, "precondition-failed")

_NAMES = {IF_MATCH: "If-Match", IF_NONE_MATCH: "If-None-Match"}
_ANY = "*"
_TAG = re.compile(r'[ \t]*(W/)?"([\x21\x23-\x7e\x80-\xff]*)"[ \t]*')
_INDEX_DIGITS_MAX = 19
TAGS_MAX = 100
"""The maximum number of ETags per header, which bounds the size of the log entry."""


def entity_tag(modify_index: int) -> tuple[str, str]:
    """Return the ``ETag`` header for a key's ModifyIndex."""
    return "ETag", f'"{modify_index}"'


def is_not_modified(environ: Mapping[str, Any], modify_index: int) -> bool:
    """Return whether ``If-None-Match`` matches the key. A malformed header never matches."""
    text = environ[IF_NONE_MATCH].strip()
    if text == _ANY:
        return True
    tags = _tags(text)
    return tags is not None and any(opaque == str(modify_index) for _, opaque in tags)


def require_match(environ: Mapping[str, Any], modify_index: int) -> None:
    """Reject a read with 412 unless ``If-Match`` matches the key."""
    if not _if_match(environ[IF_MATCH]).holds(modify_index):
        text = f"precondition failed: the key's ModifyIndex is {modify_index}"
        raise Problem(
            _PRECONDITION_FAILED, text, [entity_tag(modify_index)], modify_index=modify_index
        )


def with_preconditions(
    environ: Mapping[str, Any], command: KvPut | KvDelete | KvLock, cas: int | None
) -> KvPut | KvDelete | KvLock | KvConditional:
    """Wrap a command in the request's ``If-Match`` and ``If-None-Match`` preconditions.

    At least one of the headers must be present.

    :raises ApiError: if a header is invalid or contradicts ``?cas``.
    """
    condition = Condition()
    if IF_MATCH in environ:
        condition = condition.combine(_if_match(environ[IF_MATCH]))
    if IF_NONE_MATCH in environ:
        condition = condition.combine(_if_none_match(environ[IF_NONE_MATCH]))
    if cas is not None and not condition.holds(cas):
        header_lines = ", ".join(
            f"{name}: {environ[variable]}"
            for variable, name in _NAMES.items()
            if variable in environ
        )
        raise ApiError(
            400, f"Conflicting conditions: cas={cas} and {header_lines} contradict each other."
        )
    return KvConditional(command, condition)


def reject_preconditions(environ: Mapping[str, Any], reason: str) -> None:
    """Reject ``If-Match`` and ``If-None-Match`` on an endpoint that doesn't support them.

    :param reason: why they aren't supported, for the error message.
    """
    for variable, name in _NAMES.items():
        if variable in environ:
            raise ApiError(400, f"{name} only applies to a single key, but {reason}.")


def precondition_failed(result: WriteResult, params: Params) -> ResponseTuple:
    """Build the 412 response, which includes the key's ModifyIndex (0 if it doesn't exist)."""
    modify_index = result.modify_index
    detail = (
        f"the key's ModifyIndex is {modify_index}" if modify_index else "the key does not exist"
    )
    text = f"precondition failed: {detail}; nothing was written"
    headers = [(INDEX, str(result.index))]
    if modify_index:
        headers.append(entity_tag(modify_index))
    return Problem(_PRECONDITION_FAILED, text, headers, modify_index=modify_index).response(
        "PUT", indent=params.pretty
    )


def _if_match(text: str) -> Condition:
    if text.strip() == _ANY:
        return Condition(none_of=[ABSENT])
    return Condition(
        one_of=[
            index
            for weak, opaque in _require_tags(IF_MATCH, text)
            if not weak and (index := _index(opaque))
        ]
    )


def _if_none_match(text: str) -> Condition:
    if text.strip() == _ANY:
        return Condition(one_of=[ABSENT])
    return Condition(
        none_of=[
            index for _, opaque in _require_tags(IF_NONE_MATCH, text) if (index := _index(opaque))
        ]
    )


def _index(opaque: str) -> int:
    """Return the ModifyIndex in an ETag, or 0 (which no key has) if it isn't in our format."""
    is_index = (
        opaque.isascii()
        and opaque.isdecimal()
        and not opaque.startswith("0")
        and len(opaque) <= _INDEX_DIGITS_MAX
    )
    return int(opaque) if is_index else 0


def _require_tags(variable: str, text: str) -> list[tuple[bool, str]]:
    tags = _tags(text)
    if tags is None:
        raise ApiError(
            400,
            f"{_NAMES[variable]} is {quote(text)}; expected * or a list of entity tags"
            ' such as "42", "43".',
        )
    if len(tags) > TAGS_MAX:
        raise ApiError(400, f"{_NAMES[variable]} has more than {TAGS_MAX} entity tags.")
    return tags


def _tags(text: str) -> list[tuple[bool, str]] | None:
    """Parse a list of ETags into ``(is_weak, value)`` pairs, or return None if it's malformed.

    Parsing stops after :data:`TAGS_MAX` + 1 tags.
    """
    tags: list[tuple[bool, str]] = []
    position = 0
    while match := _TAG.match(text, position):
        tags.append((match[1] is not None, match[2]))
        if match.end() == len(text) or len(tags) > TAGS_MAX:
            return tags
        if text[match.end()] != ",":
            return None
        position = match.end() + 1
    return None


def write_response(result: WriteResult, params: Params, extra_headers: Headers) -> ResponseTuple:
    """Build a write's response, with its index and the key's new ETag in the headers.

    The body is ``true``, or ``false`` if a condition such as ``?cas`` failed.
    """
    if result.precondition_failed:
        body, status, headers = precondition_failed(result, params)
        return body, status, headers + extra_headers
    headers = [JSON, (INDEX, str(result.index)), *extra_headers]
    if result.modify_index:
        headers.append(entity_tag(result.modify_index))
    body = b"true" if result.ok else b"false"
    return body + b"\n" if params.pretty else body, OK, headers
