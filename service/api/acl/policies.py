"""Validates a request to create or change a policy or a role, and creates the record to store. An
invalid request is refused with Consul's error text.
"""

import uuid
from typing import Any

from service.api.acl import links
from service.api.http.errors import REASON, SKIPPED, RequestRefused, header_text
from service.api.http.long_input import in_thread_when_long
from service.api.http.types import Headers
from service.domain.acl.records import MANAGEMENT_ID, ROLE_NAME, Policy, Role
from service.domain.acl.rules import Rule, RulesRefused, read, unknown_resources
from service.domain.quoting import quote
from service.store.rows.acl import Everything

_BUILTIN = "the builtin global-management policy"


@in_thread_when_long
def read_rules(text: str, *, strict: bool = False) -> tuple[Rule, ...]:
    """Parse the rules of a policy from HCL or JSON, with :func:`service.domain.acl.rules.read`."""
    return read(text, strict=strict)


@in_thread_when_long
def skipped(text: str) -> Headers:
    """Create a header that lists the unknown resources in a policy's rules, if there are any.

    Consul accepts and ignores such rules, and so does kvorum. The header warns the client, because
    a misspelled ``deny`` rule protects nothing.
    """
    names = ", ".join(map(quote, unknown_resources(text)))
    return [(SKIPPED, header_text(f"rules for unknown resources: {names}"))] if names else []


def policy(id_: str, given: dict[str, Any], acl: Everything) -> Policy:
    """Create the record of a new or changed policy.

    :param id_: the id of the policy to change; empty for a new policy.
    :raises RequestRefused: with Consul's error text.
    """
    name = given.get("Name", "")
    rules = given.get("Rules", "")
    datacenters = given.get("Datacenters", [])
    if not id_:
        links.check_name(name, "Policy")
    old = acl.policies.get(links.check_id(id_, "policy")) if id_ else None
    if id_ and old is None:
        raise RequestRefused(links.FAILED, f"cannot find policy {id_}")
    if old is not None and name != old.name:  # a restored policy may keep a name with a slash
        links.check_name(name, "Policy")
    if any(other.name == name for other in acl.policies.values() if other is not old):
        raise RequestRefused(
            links.FAILED, f"Invalid Policy: A Policy with Name {quote(name)} already exists"
        )
    if old is not None and old.id == MANAGEMENT_ID:
        if datacenters:
            raise RequestRefused(
                links.FAILED, f"Changing the Datacenters of {_BUILTIN} is not permitted"
            )
        if rules != old.rules:
            raise RequestRefused(
                links.FAILED, f"Changing the Rules for {_BUILTIN} is not permitted"
            )
    try:
        read_rules(rules, strict=True)
    except RulesRefused as refused:
        reason = ((REASON, header_text(refused.reason)),) if refused.reason else ()
        raise RequestRefused(links.FAILED, str(refused), reason) from None
    return Policy(
        old.id if old else str(uuid.uuid4()), name, given.get("Description", ""), rules, datacenters
    )


def role(id_: str, given: dict[str, Any], acl: Everything) -> Role:
    """Create the record of a new or changed role. The parameters and errors are the same as for
    :func:`policy`.
    """
    name = given.get("Name", "")
    if not id_:
        links.check_name(name, "Role", ROLE_NAME)
    old = acl.roles.get(links.check_id(id_, "role")) if id_ else None
    if id_ and old is None:
        raise RequestRefused(links.FAILED, f"cannot find role {id_}")
    links.check_name(name, "Role", ROLE_NAME)
    if any(other.name == name for other in acl.roles.values() if other is not old):
        raise RequestRefused(
            links.FAILED, f"Invalid Role: A Role with Name {quote(name)} already exists"
        )
    services = links.service_identities(given.get("ServiceIdentities", []), "role")
    nodes = links.node_identities(given.get("NodeIdentities", []), "role")
    policies = links.ids(given.get("Policies", []), acl.policies, "policy")
    return Role(
        old.id if old else str(uuid.uuid4()),
        name,
        given.get("Description", ""),
        policies,
        services,
        nodes,
    )
