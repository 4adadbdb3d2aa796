"""``/v1/cluster/check``: compares the state of all nodes.

POST appends a check command to the log, waits until this log entry is committed, and returns the
index of the entry. Each node computes a digest of its state at this index. GET with ``?at=INDEX``
returns the progress and the digest of each member, and whether all digests are equal. Errors are
problem+json (RFC 9457).
"""

from flask import Blueprint, request
from flask.typing import ResponseReturnValue

from service.api.acl.guard import may_read, may_write, permission
from service.api.cluster.documents import Check, CheckStarted
from service.api.http.problem_json import failed, malformed, problem_answer
from service.api.openapi.annotations import (
    Parameter,
    documented,
)
from service.api.services import request_params, services
from service.domain.codec import encode
from service.domain.commands import CheckState
from service.domain.results import decode
from service.errors import BackendError

PATH = "/v1/cluster/check"
INDEX_MAX = 2**63 - 1


blueprint = Blueprint("check", __name__)


@blueprint.post(PATH)
@permission(may_write("operator"))
@documented(CheckStarted)
def start_check() -> ResponseReturnValue:
    """Start to compare the state of all nodes."""
    try:
        return {"index": decode(services().backend.propose(encode(CheckState()))).index}
    except BackendError as error:
        return problem_answer(request.environ, *failed(error))


@blueprint.get(PATH)
@permission(may_read("operator"))
@documented(Check, query=[Parameter("at", "The index of the comparison.", int, required=True)])
def show_check() -> ResponseReturnValue:
    """Show the result of a comparison."""
    given = request_params().query.get("at", ("",))[0]
    if not (
        given.isascii()
        and given.isdigit()
        and len(given) <= len(str(INDEX_MAX))
        and 1 <= int(given) <= INDEX_MAX
    ):
        return malformed(
            request.environ,
            f"?at={given!r} is not an index; expected a number from 1 to {INDEX_MAX}, as POST"
            f" {PATH} returns it",
        )
    try:
        return services().backend.check(int(given))
    except BackendError as error:
        return problem_answer(request.environ, *failed(error, reads=True))
