"""Consul's ``/v1/acl/auth-method`` and ``/v1/acl/binding-rule`` endpoints."""

import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from sqlite3 import Connection
from typing import Any

import msgspec
from flask import Blueprint
from msgspec.structs import replace

from service.api.acl.documents import HIDDEN, Document
from service.api.acl.guard import permission
from service.api.acl.records import (
    REQUIRES_ACL_READ,
    REQUIRES_ACL_WRITE,
    read_change_body,
    read_records,
    require_acl_write,
    require_acls_enabled,
    write_params,
)
from service.api.acl.resolver import denied
from service.api.go.numbers import format_duration
from service.api.http.errors import ApiError
from service.api.http.params import Params
from service.api.http.responses import json, json_response
from service.api.http.types import ResponseTuple
from service.api.reads.consistency import Freshness
from service.api.reads.queries import Query, Result, Source
from service.api.services import request_origin, services
from service.domain import results
from service.domain.acl.authorizer import Authorizer
from service.domain.acl.login import ALL_SOURCES, SetAuthRecord
from service.domain.acl.rules import READ
from service.domain.codec import encode
from service.domain.quoting import quote_short
from service.features.login import binding, model, rows
from service.features.login.fetching import ProviderFailed
from service.features.login.logins import ATTEMPTS, Logins, lifetime_ms, new_provider
from service.features.login.rows import AuthRecord
from service.store.reader import Reader

blueprint = Blueprint("auth_records", __name__, url_prefix="/v1/acl")
blueprint.before_request(require_acls_enabled)


@blueprint.get("/auth-methods")
@permission(REQUIRES_ACL_READ)
def list_methods() -> ResponseTuple:
    """List the auth methods, without their configurations."""

    def view(records: list[AuthRecord], _: Params) -> list[Document]:
        omitted_fields = ("Config", "MaxTokenTTL", "TokenLocality")
        return [
            {
                field: value
                for field, value in _to_document(record).items()
                if field not in omitted_fields
            }
            for record in records
        ]

    return _read("methods", view)


@blueprint.get("/auth-method/<text:name>")
@permission(REQUIRES_ACL_READ)
def show_method(name: str) -> ResponseTuple:
    """Show an auth method, without its client secret."""
    return _read("methods", partial(_find_document, rows.record_id(name)))


@blueprint.put("/auth-method")
@blueprint.put("/auth-method/<text:name>")
@permission(REQUIRES_ACL_WRITE)
def put_method(name: str = "") -> ResponseTuple:
    """Create or replace an auth method. Fails if the provider's keys can't be fetched."""
    with _validating("auth method"):
        fields = msgspec.json.decode(read_change_body(), type=dict[str, Any])
        method = msgspec.convert({"Name": name} | fields, model.AuthMethod)
        _require_unchanged("Name", method.Name, name)
        old = _find(rows.record_id(method.Name))
        if method.MaxTokenTTL:
            method = replace(method, MaxTokenTTL=format_duration(lifetime_ms(method) * 1_000_000))
        if method.Config.OIDCClientSecret == HIDDEN:
            method = replace(method, Config=_with_old_secret(method.Config, old))
        method = replace(method, Config=_with_pem_keys(method.Config))
        provider = new_provider(method.Config)
        provider.load()
    command = SetAuthRecord(method.Name, "", msgspec.json.encode(method), bool(name))
    response = _store(command, partial(_distrusted_sources, method.Config, provider.fingerprints()))
    services().instance(Logins).providers[method.Name] = provider
    return response


@blueprint.delete("/auth-method/<text:name>")
@permission(REQUIRES_ACL_WRITE)
def delete_method(name: str) -> ResponseTuple:
    """Delete an auth method with its rules and identities, and revoke their secrets."""
    return _delete(method=name)


@blueprint.get("/binding-rules")
@permission(REQUIRES_ACL_READ)
def list_rules() -> ResponseTuple:
    """List binding rules, optionally filtered by auth method."""

    def view(records: list[AuthRecord], params: Params) -> list[Document]:
        method = params.query.get("authmethod", ("",))[0]
        return [_to_document(record) for record in records if method in ("", record.method)]

    return _read("rules", view)


@blueprint.get("/binding-rule/<text:id_>")
@permission(REQUIRES_ACL_READ)
def show_rule(id_: str) -> ResponseTuple:
    """Show a binding rule."""
    return _read("rules", partial(_find_document, rows.record_id(rule=id_)))


@blueprint.put("/binding-rule")
@blueprint.put("/binding-rule/<text:id_>")
@permission(REQUIRES_ACL_WRITE)
def put_rule(id_: str = "") -> ResponseTuple:
    """Create or replace a binding rule. Changing its selector or role revokes its logins."""
    with _validating("binding rule"):
        rule = model.decode_rule(read_change_body())
        _require_unchanged("ID", rule.ID, id_)
        id_ = id_ or rule.ID
        old = _find(rows.record_id(rule=id_))
        name = old.method if old else rule.AuthMethod
        _require_unchanged("AuthMethod", rule.AuthMethod, name)
        if (method := _find(rows.record_id(name))) is None:
            raise ValueError(f"the auth method {quote_short(name)} does not exist")
        binding.check_rule(rule, model.decode_method(method.document).Config)
        rule = replace(rule, ID=id_ or str(uuid.uuid4()), AuthMethod=name)
        document = msgspec.json.encode(rule)
    return _store(SetAuthRecord(name, rule.ID, document, bool(id_)), partial(_changed_rule, rule))


@blueprint.delete("/binding-rule/<text:id_>")
@permission(REQUIRES_ACL_WRITE)
def delete_rule(id_: str) -> ResponseTuple:
    """Delete a binding rule, and revoke the logins that got a role from it."""
    return _delete(rule=id_)


def _read(kind: str, render: Callable[[list[AuthRecord], Params], Any]) -> ResponseTuple:
    return read_records(kind, render, _RECORDS, if_missing=(404, ""))


def _read_kind(query: Query, state: Reader, authorizer: Authorizer) -> Result:
    if not authorizer.allows(READ, "acl"):
        raise denied(READ, "acl")

    def read(connection: Connection) -> tuple[int, list[AuthRecord]]:
        found = rows.methods(connection) if query.key == b"methods" else rows.rules(connection)
        return rows.last_index(connection), found

    (index, records), applied = state.tables(read)
    return Result(index or 1, applied, found=records)


_RECORDS = Source(_read_kind, rows.TABLE)


def _find_document(id_: str, records: list[AuthRecord], _: Params) -> Document | None:
    return next((_to_document(record) for record in records if record.id == id_), None)


def _to_document(record: AuthRecord) -> Document:
    fields: Document = msgspec.json.decode(record.document)
    if "OIDCClientSecret" in fields.get("Config", ()):
        fields["Config"]["OIDCClientSecret"] = HIDDEN
    return fields | {"CreateIndex": record.create_index, "ModifyIndex": record.modify_index}


def _find(id_: str) -> AuthRecord | None:
    if not id_.isascii():
        return None
    find = partial(rows.find, id_=id_)
    return services().access.reads.in_transaction(find, Freshness(fresh=True))


@contextmanager
def _validating(what: str) -> Iterator[None]:
    try:
        yield
    except (ValueError, RecursionError, ProviderFailed) as error:
        raise ApiError(400, f"Bad request: Invalid {what}: {error!s:.1000}") from None


def _require_unchanged(field: str, requested: str, current: str) -> None:
    if requested and current and requested != current:
        raise ValueError(
            f"{field} can't change from {quote_short(current)} to {quote_short(requested)}"
        )


def _with_pem_keys(config: model.MethodConfig) -> model.MethodConfig:
    """Convert any JWKS in ``JWTValidationPubKeys`` to PEM, which is the stored format."""
    from service.features.login import signatures  # noqa: PLC0415 - loads PyJWT; see new_provider

    keys = signatures.expand_key_sets(config.JWTValidationPubKeys)
    return replace(config, JWTValidationPubKeys=keys)


def _with_old_secret(config: model.MethodConfig, old: AuthRecord | None) -> model.MethodConfig:
    """Reuse the stored client secret, unless that would send it to a different provider."""
    before = model.decode_method(old.document).Config if old else None
    if before is None or before.OIDCDiscoveryURL != config.OIDCDiscoveryURL:
        raise ValueError(
            f"OIDCClientSecret is {HIDDEN}, but a new provider requires the actual secret"
        )
    return replace(config, OIDCClientSecret=before.OIDCClientSecret)


def _distrusted_sources(
    config: model.MethodConfig, trusted_keys: set[str], old: AuthRecord
) -> list[str]:
    """Return the fingerprints of the signing keys that an auth method update stops trusting.

    If the update invalidates every login, return ``[ALL_SOURCES]`` instead.

    :param trusted_keys: the fingerprints of the keys that the new ``config`` trusts.
    """
    try:
        before = new_provider(model.decode_method(old.document).Config)
    except ValueError:  # a restored key was invalid, so nobody could log in
        return []
    if _revokes_trust(before.config, config):
        return [ALL_SOURCES]
    return sorted(before.fingerprints() - trusted_keys)


def _revokes_trust(before: model.MethodConfig, after: model.MethodConfig) -> bool:
    """Return whether an update drops a setting that any existing login may have relied on."""
    return (
        before.issuer != after.issuer
        or before.OIDCClientID != after.OIDCClientID
        or before.JWKSURL not in ("", after.JWKSURL)
        or before.OIDCDiscoveryURL not in ("", after.OIDCDiscoveryURL)
        or not set(before.BoundAudiences) <= {*after.BoundAudiences, after.OIDCClientID}
        or not before.variables.items() <= after.variables.items()
    )


def _changed_rule(rule: model.BindingRule, old: AuthRecord) -> list[str]:
    """Return the rule's ID in a list if its selector or role is about to change."""
    before = model.decode_rule(old.document)
    return [] if (before.Selector, before.BindName) == (rule.Selector, rule.BindName) else [rule.ID]


def _store(
    command: SetAuthRecord, revoked_sources: Callable[[AuthRecord], list[str]]
) -> ResponseTuple:
    """Store a record with compare-and-swap, retrying if it's updated concurrently.

    :param revoked_sources: takes the old record, and returns the key fingerprints or rule IDs whose
        logins must be revoked.
    """
    params = write_params()
    id_ = rows.record_id(command.method, command.rule)
    for _ in range(ATTEMPTS):
        old = _find(id_)
        revokes = revoked_sources(old) if old else []
        seen_index = old.modify_index if old else 0
        result = _propose(replace(command, revokes=revokes, seen_index=seen_index))
        if result.ok:
            break
        if _find(id_) == old:
            raise ApiError(404, "The auth method or the binding rule does not exist.")
    else:
        raise ApiError(409, f"The record changed {ATTEMPTS} times during this update.")
    create_index = old.create_index if old else result.index
    stored = AuthRecord("", command.method, command.document or b"", create_index, result.index)
    return json_response(json(_to_document(stored)), indent=params.pretty)


def _delete(method: str = "", rule: str = "") -> ResponseTuple:
    params = write_params()
    require_acl_write()
    if old := _find(rows.record_id(method, rule)):
        _propose(SetAuthRecord(old.method, rule, None, revokes=[rule] if rule else []))
    return json_response(b"true", indent=params.pretty)


def _propose(command: SetAuthRecord) -> results.WriteResult:
    """Propose a change, rechecking permissions in case they changed during a provider request."""
    with_origin = replace(command, origin=request_origin(require_acl_write()))
    return results.decode(services().backend.propose(encode(with_origin)))
