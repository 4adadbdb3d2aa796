"""``/v1/acl/``: reads and changes policies and roles."""

from collections.abc import Callable
from typing import Any, TypeVar

from flask import Blueprint

from service.api.acl import body, documents, links, policies
from service.api.acl.changes import Draft, change_acl
from service.api.acl.guard import permission
from service.api.acl.records import (
    READS,
    WRITES,
    actor_of_change,
    as_stored,
    change_body,
    delete_record,
    read_records,
    refuse_while_off,
    required_id,
    write_params,
)
from service.api.acl.resolver import MISSING_OBJECT
from service.api.http.errors import RequestRefused
from service.api.http.params import Params
from service.api.http.responses import json, json_response
from service.api.http.types import ResponseTuple
from service.domain.acl.records import MANAGEMENT_ID, POLICIES, ROLES, Policy, Role
from service.store.rows.acl import Everything

Document = dict[str, Any]
_Named = TypeVar("_Named", Policy, Role)

blueprint = Blueprint("acl_policies", __name__, url_prefix="/v1/acl")
blueprint.before_request(refuse_while_off)


@blueprint.get("/policies")
@permission(READS)
def list_policies() -> ResponseTuple:
    """List all policies."""
    return read_records(
        POLICIES,
        lambda acl, _: [documents.listed_policy(policy) for policy in acl.policies.values()],
    )


@blueprint.get("/policy/<text:id_>")
@permission(READS)
def show_policy(id_: str) -> ResponseTuple:
    """Show a policy."""
    required_id(id_, "policy")
    return read_records(
        POLICIES, lambda acl, _: _shown(acl.policies.get(links.check_id(id_, "policy")))
    )


@blueprint.get("/policy/name/<text:name>")
@permission(READS)
def find_policy(name: str) -> ResponseTuple:
    """Find a policy by its name."""
    return read_records(POLICIES, lambda acl, _: _shown(_named(acl.policies, name)))


@blueprint.put("/policy")
@permission(WRITES)
def create_policy() -> ResponseTuple:
    """Create a policy."""
    return _put_policy("")


@blueprint.put("/policy/<text:id_>")
@permission(WRITES)
def change_policy(id_: str) -> ResponseTuple:
    """Change a policy."""
    return _put_policy(required_id(id_, "policy"))


@blueprint.delete("/policy/<text:id_>")
@permission(WRITES)
def delete_policy(id_: str) -> ResponseTuple:
    """Delete a policy."""
    required_id(id_, "policy")
    actor = actor_of_change()
    if links.check_id(id_, "policy") == MANAGEMENT_ID:
        raise RequestRefused(
            500, "Delete operation not permitted on the builtin global-management policy"
        )
    return delete_record(actor, POLICIES, links.check_id(id_, "policy"))


@blueprint.get("/roles")
@permission(READS)
def list_roles() -> ResponseTuple:
    """List all roles, or only the roles with a given policy."""

    def view(acl: Everything, params: Params) -> Any:
        policy = params.query.get("policy", ("",))[0]
        return [
            documents.role(role, acl)
            for role in acl.roles.values()
            if not policy or policy in role.policies
        ]

    return read_records(ROLES, view)


@blueprint.get("/role/<text:id_>")
@permission(READS)
def show_role(id_: str) -> ResponseTuple:
    """Show a role."""
    required_id(id_, "role")
    return _read_role(lambda acl: acl.roles.get(links.check_id(id_, "role")))


@blueprint.get("/role/name/<text:name>")
@permission(READS)
def find_role(name: str) -> ResponseTuple:
    """Find a role by its name."""
    return _read_role(lambda acl: _named(acl.roles, name))


@blueprint.put("/role")
@permission(WRITES)
def create_role() -> ResponseTuple:
    """Create a role."""
    return _put_role("")


@blueprint.put("/role/<text:id_>")
@permission(WRITES)
def change_role(id_: str) -> ResponseTuple:
    """Change a role."""
    return _put_role(required_id(id_, "role"))


@blueprint.delete("/role/<text:id_>")
@permission(WRITES)
def delete_role(id_: str) -> ResponseTuple:
    """Delete a role."""
    required_id(id_, "role")
    return delete_record(actor_of_change(), ROLES, links.check_id(id_, "role"))


def _put_policy(id_: str) -> ResponseTuple:
    given = body.policy(change_body())
    if id_ and given.get("ID", id_) not in ("", id_):
        raise RequestRefused(400, "Bad request: Policy ID in URL and payload do not match")
    if not id_ and given.get("ID"):
        raise RequestRefused(400, "Bad request: Cannot specify the ID when creating a new policy")
    data, status, headers = _put(
        lambda acl: policies.policy(id_, given, acl),
        lambda policy, _: documents.policy(policy),
    )
    return data, status, [*headers, *policies.skipped(given.get("Rules", ""))]


def _read_role(find: Callable[[Everything], Role | None]) -> ResponseTuple:
    try:
        return read_records(
            ROLES,
            lambda acl, _: documents.role(role, acl) if (role := find(acl)) else None,
        )
    except RequestRefused as refused:
        if MISSING_OBJECT not in refused.headers:
            raise
        return b"", 404, []


def _put_role(id_: str) -> ResponseTuple:
    given = body.role(change_body())
    if given.get("ID", id_) not in ("", id_):
        raise RequestRefused(400, "Bad request: Role ID in URL and payload do not match")
    return _put(lambda acl: policies.role(id_, given, acl), documents.role)


def _put(
    build: Callable[[Everything], Policy | Role],
    document: Callable[[Any, Everything], Document],
) -> ResponseTuple:
    params = write_params()
    actor = actor_of_change()
    wanted: list[Policy | Role] = []

    def draft(acl: Everything) -> Draft:
        wanted[:] = [build(acl)]
        return Draft([wanted[0]])

    acl, done = change_acl(actor, draft)
    record = wanted[0]
    old: Policy | Role | None = (
        acl.policies.get(record.id) if isinstance(record, Policy) else acl.roles.get(record.id)
    )
    return json_response(json(document(as_stored(record, old, done), acl)), indent=params.pretty)


def _named(records: dict[str, _Named], name: str) -> _Named | None:
    return next((record for record in records.values() if record.name == name), None)


def _shown(found: Policy | None) -> Document | None:
    return documents.policy(found) if found else None
