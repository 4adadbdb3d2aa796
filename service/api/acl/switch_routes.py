"""``/v1/cluster/acl``, which enables or disables ACLs cluster-wide."""

from typing import Annotated, Literal, TypedDict

import msgspec

from service.api.acl.guard import MANAGEMENT, permission, requires_read, requires_write
from service.api.native.requests import Body
from service.api.native.views import NativeBlueprint
from service.api.services import local_permissions, request_origin, services
from service.domain.codec import encode
from service.domain.commands import SetInternalValue, SwitchAcl
from service.domain.results import decode
from service.store.rows.internal_values import ACL_MODE_CHOSEN

PATH = "/v1/cluster/acl"
BODY_BYTES_MAX = 1024


class AclSwitch(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Whether ACLs are enabled, and the policy that applies when no rule matches."""

    enabled: bool
    default_policy: Literal["allow", "deny"] | None = None


class AclSwitched(TypedDict):
    """Whether ACLs are now enabled, and the index of the change."""

    enabled: bool
    index: int


blueprint = NativeBlueprint(__name__, any_datacenter=True)


@blueprint.get(PATH)
@permission(requires_read("operator"))
def show_switch() -> AclSwitch:
    """Show whether ACLs are enabled."""
    permissions = services().permissions
    return AclSwitch(permissions.enabled, permissions.default_policy)


@blueprint.post(PATH)
@permission(requires_write("operator"), MANAGEMENT)
def switch(body: Annotated[AclSwitch, Body(BODY_BYTES_MAX)]) -> AclSwitched:
    """Enable or disable ACLs."""
    # If the request omits the policy, this is None, which leaves it unchanged.
    denies = body.default_policy and body.default_policy == "deny"
    command = SwitchAcl(body.enabled, denies, origin=request_origin(local_permissions().accessor))
    if not (body.enabled and denies):
        # Tell `kvorum status` that this is deliberate, even if the nodes' settings are stricter.
        services().backend.propose(encode(SetInternalValue(ACL_MODE_CHOSEN, b"")))
    result = decode(services().backend.propose(encode(command)))
    return {"enabled": body.enabled, "index": result.index}
