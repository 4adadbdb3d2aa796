"""Converts tokens, policies and roles to Consul's JSON, with Consul's fields in Consul's order."""

from base64 import b64encode
from datetime import UTC, datetime
from typing import Any

from service.domain.acl.records import (
    ANONYMOUS_ID,
    ANONYMOUS_SECRET,
    NodeIdentity,
    Policy,
    Role,
    ServiceIdentity,
    Token,
)
from service.store.rows.acl import Everything

Document = dict[str, Any]

HIDDEN = "<hidden>"
_NANOSECONDS = 10**9


def token(found: Token, acl: Everything, secret: str) -> Document:
    """Convert a token to its JSON object in Consul's API.

    :param acl: contains the current names of the token's policies and roles. Deleted policies and
        roles are omitted.
    :param secret: the text for the field ``SecretID``.
    """
    return {"AccessorID": found.accessor, "SecretID": secret} | listed_token(found, acl)


def shown_secret(found: Token) -> str:
    """Return the secret of a token, or a placeholder if the secret is not stored."""
    return ANONYMOUS_SECRET if found.accessor == ANONYMOUS_ID else found.secret or HIDDEN


def listed_token(found: Token, acl: Everything) -> Document:
    """Convert a token for a list of tokens, without its secret."""
    links = {
        "Policies": _links(found.policies, acl.policies),
        "Roles": _links(found.roles, acl.roles),
    }
    links |= _identities(found.service_identities, found.node_identities)
    times = {"ExpirationTime": _time(found.expires_ns)} if found.expires_ns else {}
    rest = {"CreateTime": _time(found.created_ns), "Hash": _base64(found.hash), **_indexes(found)}
    shown = {name: value for name, value in links.items() if value}
    return {
        "AccessorID": found.accessor,
        "Description": found.description,
        **shown,
        "Local": found.local,
        **({"AuthMethod": found.auth_method} if found.auth_method else {}),
        **times,
        **rest,
    }


def policy(found: Policy) -> Document:
    """Convert a policy to its JSON object in Consul's API."""
    datacenters = {"Datacenters": found.datacenters} if found.datacenters else {}
    fields = {
        "ID": found.id,
        "Name": found.name,
        "Description": found.description,
        "Rules": found.rules,
    }
    return fields | datacenters | {"Hash": _base64(found.hash), **_indexes(found)}


def listed_policy(found: Policy) -> Document:
    """Convert a policy for a list of policies, without its rules."""
    fields = {
        "ID": found.id,
        "Name": found.name,
        "Description": found.description,
        "Datacenters": found.datacenters or None,
    }
    return fields | {"Hash": _base64(found.hash), **_indexes(found)}


def role(found: Role, acl: Everything) -> Document:
    """Convert a role to its JSON object in Consul's API."""
    links = {"Policies": _links(found.policies, acl.policies)} | _identities(
        found.service_identities, found.node_identities
    )
    fields = {"ID": found.id, "Name": found.name, "Description": found.description}
    return (
        fields
        | {name: value for name, value in links.items() if value}
        | {"Hash": _base64(found.hash), **_indexes(found)}
    )


def _links(ids: list[str], known: dict[str, Policy] | dict[str, Role]) -> list[Document]:
    return [{"ID": id_, "Name": known[id_].name} for id_ in ids if id_ in known]


def _identities(services: list[ServiceIdentity], nodes: list[NodeIdentity]) -> Document:
    return {
        "ServiceIdentities": [
            {"ServiceName": identity.service_name}
            | ({"Datacenters": identity.datacenters} if identity.datacenters else {})
            for identity in services
        ],
        "NodeIdentities": [
            {"NodeName": identity.node_name, "Datacenter": identity.datacenter}
            for identity in nodes
        ],
    }


def _indexes(found: Token | Policy | Role) -> Document:
    return {"CreateIndex": found.create_index, "ModifyIndex": found.modify_index}


def _time(nanoseconds: int) -> str:
    """Format a time as Go does."""
    seconds, rest = divmod(nanoseconds, _NANOSECONDS)
    fraction = f".{rest:09}".rstrip("0") if rest else ""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S") + fraction + "Z"


def _base64(data: bytes) -> str:
    return b64encode(data).decode("ascii")
