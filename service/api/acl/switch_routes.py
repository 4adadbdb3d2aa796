"""``/v1/cluster/acl``: shows whether access control is on, and turns it on or off for all nodes.
Errors are problem+json (RFC 9457).
"""

from typing import Literal, TypedDict

import msgspec
from flask import Blueprint, request
from flask.typing import ResponseReturnValue

from service.api.access import read_body
from service.api.acl.guard import MANAGEMENT, may_read, may_write, permission
from service.api.http.problem_json import failed, malformed, problem_answer
from service.api.openapi.annotations import (
    documented,
)
from service.api.services import request_origin, services
from service.domain.codec import encode
from service.domain.commands import SwitchAcl
from service.domain.results import decode
from service.errors import BackendError

PATH = "/v1/cluster/acl"
BODY_BYTES_MAX = 1024


class AclSwitch(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Whether access control is on, and what happens to requests without a matching rule."""

    enabled: bool
    default_policy: Literal["allow", "deny"] | None = None


class AclSwitched(TypedDict):
    """The new state of access control, and the index of the change."""

    enabled: bool
    index: int


blueprint = Blueprint("acl_switch", __name__)


@blueprint.get(PATH)
@permission(may_read("operator"))
@documented(AclSwitch)
def show_switch() -> ResponseReturnValue:
    """Show whether access control is on."""
    permissions = services().permissions
    return {"enabled": permissions.enabled, "default_policy": permissions.default_policy}


@blueprint.post(PATH)
@permission(may_write("operator"), MANAGEMENT)
@documented(AclSwitched, body=AclSwitch)
def switch() -> ResponseReturnValue:
    """Turn access control on or off."""
    try:
        wanted = msgspec.json.decode(read_body(request.environ, BODY_BYTES_MAX), type=AclSwitch)
    except (ValueError, RecursionError) as error:
        detail = f'the body can\'t be used; expected {{"enabled": true}}: {error}'
        return malformed(request.environ, detail)
    denies = wanted.default_policy and wanted.default_policy == "deny"
    try:
        origin = request_origin(services().permissions.local(request.environ).accessor)
        command = SwitchAcl(wanted.enabled, denies, origin=origin)
        result = decode(services().backend.propose(encode(command)))
    except BackendError as error:
        return problem_answer(request.environ, *failed(error))
    return {"enabled": wanted.enabled, "index": result.index}
