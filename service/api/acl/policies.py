"""Validation and construction of policy and role records, with Consul's error messages."""

import uuid
from typing import Any

from service.api.acl import links
from service.api.http.errors import REASON, SKIPPED, ApiError, header_text
from service.api.http.long_input import offload_large_input
from service.api.http.types import Headers
from service.domain.acl.records import MANAGEMENT_ID, ROLE_NAME, Policy, Role
from service.domain.acl.rules import InvalidRules, Rule, read, unknown_resources
from service.domain.quoting import quote
from service.store.rows.acl import AclState

_BUILTIN = "the builtin global-management policy"


@offload_large_input
def read_rules(text: str, *, strict: bool = False) -> tuple[Rule, ...]:
    """Parse a policy's HCL or JSON rules."""
    return read(text, strict=strict)


@offload_large_input
def skipped_rules_headers(text: str) -> Headers:
    """Return a warning header if the rules refer to resource types that kvorum ignores.

    These are ``identity`` rules, and any unknown ones in a stored policy's unchanged rules.
    """
    names = ", ".join(map(quote, unknown_resources(text)))
    return [(SKIPPED, header_text(f"rules for unknown resources: {names}"))] if names else []


def build_policy(id_: str, fields: dict[str, Any], acl: AclState) -> Policy:
    """Validate a request's fields and build the policy to store.

    :param id_: the ID of the policy to update, or empty to create one.
    :raises ApiError: with Consul's error message.
    """
    name = fields.get("Name", "")
    rules = fields.get("Rules", "")
    datacenters = fields.get("Datacenters", [])
    if not id_:
        links.check_name(name, "Policy")
    old = acl.policies.get(links.check_id(id_, "policy")) if id_ else None
    if id_ and old is None:
        raise ApiError(links.ERROR_STATUS, f"cannot find policy {id_}")
    if old is not None and name != old.name:  # a restored policy may keep a name with a slash
        links.check_name(name, "Policy")
    if any(other.name == name for other in acl.policies.values() if other is not old):
        raise ApiError(
            links.ERROR_STATUS, f"Invalid Policy: A Policy with Name {quote(name)} already exists"
        )
    if old is not None and old.id == MANAGEMENT_ID:
        if datacenters:
            raise ApiError(
                links.ERROR_STATUS, f"Changing the Datacenters of {_BUILTIN} is not permitted"
            )
        if rules != old.rules:
            raise ApiError(
                links.ERROR_STATUS, f"Changing the Rules for {_BUILTIN} is not permitted"
            )
    try:
        read_rules(rules, strict=old is None or rules != old.rules)
    except InvalidRules as rejection:
        reason = ((REASON, header_text(rejection.reason)),) if rejection.reason else ()
        raise ApiError(links.ERROR_STATUS, str(rejection), reason) from None
    return Policy(
        old.id if old else str(uuid.uuid4()),
        name,
        fields.get("Description", ""),
        rules,
        datacenters,
    )


def build_role(id_: str, fields: dict[str, Any], acl: AclState) -> Role:
    """Validate a request's fields and build the role to store. See :func:`build_policy`."""
    name = fields.get("Name", "")
    if not id_:
        links.check_name(name, "Role", ROLE_NAME)
    old = acl.roles.get(links.check_id(id_, "role")) if id_ else None
    if id_ and old is None:
        raise ApiError(links.ERROR_STATUS, f"cannot find role {id_}")
    links.check_name(name, "Role", ROLE_NAME)
    if any(other.name == name for other in acl.roles.values() if other is not old):
        raise ApiError(
            links.ERROR_STATUS, f"Invalid Role: A Role with Name {quote(name)} already exists"
        )
    services = links.service_identities(fields.get("ServiceIdentities", []), "role")
    nodes = links.node_identities(fields.get("NodeIdentities", []), "role")
    policies = links.resolve_ids(fields.get("Policies", []), acl.policies, "policy")
    return Role(
        old.id if old else str(uuid.uuid4()),
        name,
        fields.get("Description", ""),
        policies,
        services,
        nodes,
    )
