"""``/v1/cluster/check``: compares the state of all nodes.

POST appends a check command to the log, waits until this log entry is committed, and returns the
index of the entry. Each node computes a digest of its state at this index. GET with ``?at=INDEX``
returns the progress and the digest of each member, and whether all digests are equal. Errors are
problem+json (RFC 9457).
"""

from typing import Any

from service.api.cluster.members import failed, problem_answer
from service.api.cluster.node import Node
from service.api.http.params import parse
from service.api.http.responses import json, json_answer
from service.api.http.routing import Route
from service.api.http.types import Answer, Environ
from service.domain.commands import CheckState, encode
from service.domain.results import decode
from service.errors import BackendError
from service.ipc import membership

PATH = "/v1/cluster/check"
INDEX_MAX = 2**63 - 1


def routes(node: Node) -> list[Route]:
    """The routes of this module."""

    def check(environ: Environ) -> Answer:
        begins = environ["REQUEST_METHOD"] == "POST"
        try:
            answer = _begin(node) if begins else _look(node, environ)
        except _BadIndex as error:
            return problem_answer(environ, *membership.problem(membership.MALFORMED, str(error)))
        except BackendError as error:
            return problem_answer(environ, *failed(error, reads=not begins))
        return json_answer(json(answer), indent=parse(environ["QUERY_STRING"]).pretty)

    return [Route(PATH, ("OPTIONS", "GET", "POST"), check)]


class _BadIndex(Exception):
    """The requested index is invalid. The message contains the index and the valid range."""


def _begin(node: Node) -> dict[str, Any]:
    return {"index": decode(node.backend.propose(encode(CheckState()))).index}


def _look(node: Node, environ: Environ) -> dict[str, Any]:
    given = parse(environ["QUERY_STRING"]).query.get("at", ("",))[0]
    if not (
        given.isascii()
        and given.isdigit()
        and len(given) <= len(str(INDEX_MAX))
        and 1 <= int(given) <= INDEX_MAX
    ):
        raise _BadIndex(
            f"?at={given!r} is not an index; expected a number from 1 to {INDEX_MAX}, as POST"
            f" {PATH} returns it"
        )
    return node.backend.check(int(given))
