"""``/v1/cluster/acl``, which enables or disables ACLs cluster-wide."""

from typing import Annotated, Literal, TypedDict

import msgspec
from flask import request

from service.api.acl.guard import checked_in_view, permission, requires_read
from service.api.acl.token_routes import is_bootstrapped
from service.api.native.requests import Body
from service.api.native.views import NativeBlueprint
from service.api.services import request_origin, services
from service.domain.acl.rules import WRITE
from service.domain.codec import encode
from service.domain.commands import SetInternalValue, SwitchAcl
from service.domain.results import decode
from service.errors import NoLeader, OutcomeUnknown
from service.store.rows.acl import indexes
from service.store.rows.internal_values import ACL_MODE_CHOSEN

PATH = "/v1/cluster/acl"
BODY_BYTES_MAX = 1024


class AclSwitch(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Whether ACLs are enabled, and the policy that applies when no rule matches."""

    enabled: bool
    default_policy: Literal["allow", "deny"] | None = None


class AclSwitched(TypedDict):
    """Whether ACLs are now enabled and bootstrapped, and the index of the change."""

    enabled: bool
    bootstrapped: bool
    index: int


blueprint = NativeBlueprint(__name__, any_datacenter=True)


@blueprint.get(PATH)
@permission(requires_read("operator"))
def show_switch() -> AclSwitch:
    """Show whether ACLs are enabled."""
    permissions = services().permissions
    return AclSwitch(permissions.enabled, permissions.default_policy)


def _require_management() -> None:
    permissions = services().permissions
    permissions.require(request.environ, WRITE, "operator")
    permissions.require_management(request.environ)


def _require_management_unless_off() -> None:
    shared = services()
    try:
        shared.access.reads.barrier()
    except OutcomeUnknown as error:
        raise NoLeader(str(error)) from error  # the write itself hasn't been sent
    if not (shared.permissions.enabled and shared.permissions.is_off_in_cluster()):
        _require_management()


@blueprint.post(PATH)
@permission(
    checked_in_view(
        "Requires a management token, except to enable ACLs while the cluster has them disabled.",
        _require_management_unless_off,
    )
)
def switch(body: Annotated[AclSwitch, Body(BODY_BYTES_MAX)]) -> AclSwitched:
    """Enable or disable ACLs."""
    # If the request omits the policy, this is None, which leaves it unchanged.
    denies = body.default_policy and body.default_policy == "deny"
    permissions = services().permissions
    # A node whose settings are ahead of the cluster's mode can't issue a token yet, so anyone may
    # turn on what it already enforces.
    if not body.enabled or (denies is not False and not permissions.mode.denies):
        _require_management()
    actor = permissions.owner(request.environ) if permissions.enabled else ""
    command = SwitchAcl(body.enabled, denies, origin=request_origin(actor))
    bootstrapped = is_bootstrapped(services().access.reads.in_short_transaction(indexes))
    if not (body.enabled and denies):
        # Tell `kvorum status` that this is deliberate, even if the nodes' settings are stricter.
        services().backend.propose(encode(SetInternalValue(ACL_MODE_CHOSEN, b"")))
    result = decode(services().backend.propose(encode(command)))
    return {"enabled": body.enabled, "bootstrapped": bootstrapped, "index": result.index}
