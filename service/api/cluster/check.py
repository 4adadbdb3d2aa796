"""``/v1/cluster/check``: compares the state of all nodes.

POST appends a check command to the log, waits until this log entry is committed, and returns the
index of the entry. Each node computes a digest of its state at this index. GET with ``?at=INDEX``
returns the progress and the digest of each member, and whether all digests are equal. Errors are
problem+json (RFC 9457).
"""

from typing import Annotated, cast

from service.api.acl.guard import may_read, may_write, permission
from service.api.cluster.documents import Check, CheckStarted
from service.api.native.requests import INDEX_MAX, between
from service.api.native.views import NativeBlueprint
from service.api.services import services
from service.domain.codec import encode
from service.domain.commands import CheckState
from service.domain.results import decode

PATH = "/v1/cluster/check"


blueprint = NativeBlueprint(__name__, any_datacenter=True)


@blueprint.post(PATH)
@permission(may_write("operator"))
def start_check() -> CheckStarted:
    """Start to compare the state of all nodes."""
    return {"index": decode(services().backend.propose(encode(CheckState()))).index}


@blueprint.get(PATH)
@permission(may_read("operator"))
def show_check(*, at: Annotated[int, between(1, INDEX_MAX)]) -> Check:
    """Show the result of a comparison.

    :param at: the index of the comparison.
    """
    return cast("Check", services().backend.check(at))
