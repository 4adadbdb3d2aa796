"""Puts the violations of schemas into responses."""

from collections.abc import Iterable, Sequence
from http import HTTPStatus
from typing import Annotated, TypedDict

from kvorum.errors import REJECTED
from service.api.http.errors import RequestRefused, header_text
from service.api.http.problem_json import problem_answer
from service.api.http.types import Answer, Headers
from service.api.openapi.annotations import note
from service.features.schemas.checking import Violation
from service.ipc.membership import TYPE_PREFIX

STATUS = HTTPStatus.UNPROCESSABLE_ENTITY.value
WARNING = "X-Kvorum-Warning"
_NAMED_MAX = 10


class BrokenRule(TypedDict):
    """A key that does not match its schema."""

    Key: str
    Rule: Annotated[str, note("Continues a sentence that begins with the key.")]


def documents(violations: Iterable[Violation]) -> list[BrokenRule]:
    """Convert violations for a JSON body."""
    return [BrokenRule(Key=one.key.decode(errors="replace"), Rule=one.rule) for one in violations]


def sentence(violations: Sequence[Violation]) -> str:
    """Name the first violations in one line."""
    more = ["and more"] if len(violations) > _NAMED_MAX else []
    return "; ".join([*map(str, violations[:_NAMED_MAX]), *more])


def refused(violations: Sequence[Violation]) -> RequestRefused:
    """Create the refusal for one of kvorum's own routes."""
    return _Refused(violations)


def warning_headers(violations: Sequence[Violation]) -> Headers:
    """The header that names the violations of schemas in the mode warn, if there are any."""
    return [(WARNING, header_text(sentence(violations)))] if violations else []


class _Refused(RequestRefused):
    def __init__(self, violations: Sequence[Violation]) -> None:
        super().__init__(STATUS, sentence(violations))
        self._violations = violations

    def answer(self, method: str) -> Answer:
        problem = {
            "type": f"{TYPE_PREFIX}schema-violated",
            "title": "A value does not match its schema",
            "status": STATUS,
            "detail": self.text,
            "outcome": REJECTED,
            "violations": documents(self._violations),
        }
        return problem_answer({"REQUEST_METHOD": method, "QUERY_STRING": ""}, STATUS, problem)
