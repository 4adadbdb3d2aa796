"""Request body decoders for ``/v1/acl/``, which match Consul's behavior and error messages."""

import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Any

from service.api.go import json as gojson
from service.api.go.json import JsonError, Number, Pairs
from service.api.go.numbers import parse_duration
from service.api.http.errors import ApiError
from service.api.http.long_input import offload_large_input
from service.domain.quoting import quote_short

AUTHORIZATIONS_MAX = 64
"""The maximum number of permission checks in one request to ``/v1/internal/acl/authorize``, as in
Consul.
"""

_BAD_REQUEST = 400
_PLAIN_STRUCT = "struct { Hash string; *structs.Alias }"
_TOKEN_STRUCT = "struct { ExpirationTTL interface {}; Hash string; *structs.Alias }"  # noqa: S105 - a Go type name
_TIME = re.compile(r"(\d{4})-(\d\d)-(\d\d)T(\d\d):(\d\d):(\d\d)(\.\d+)?(Z|([+-])(\d\d):(\d\d))")
_NANOSECONDS = 10**9
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_ENTERPRISE = " - Namespaces are a Consul Enterprise feature"

FieldDecoder = Callable[[Any, str], Any]
Fields = dict[str, Any]


def decode_policy(body: bytes) -> Fields:
    """Decode a policy, returning only the fields that are present in the body.

    :raises ApiError: with Consul's error message.
    """
    return _decode_record(body, "Policy", _PLAIN_STRUCT, _POLICY)


def decode_role(body: bytes) -> Fields:
    """Decode a role, returning only the fields that are present in the body."""
    return _decode_record(body, "Role", _PLAIN_STRUCT, _ROLE)


def decode_token(body: bytes) -> Fields:
    """Decode a token, returning only the fields that are present in the body.

    ``ExpirationTTL`` is converted to nanoseconds, and ``ExpirationTime`` to Unix nanoseconds.
    """
    return _decode_record(body, "Token", _TOKEN_STRUCT, _TOKEN)


def decode_bootstrap_secret(body: bytes) -> str:
    """Return the secret that a bootstrap request asks for, or an empty string if there's none."""
    decoders = {"BootstrapSecret": gojson.text}
    fields = _decode_record(body or b"{}", "Request", "api.BootstrapRequest", decoders)
    return str(fields.get("BootstrapSecret", ""))


@offload_large_input
def decode_authorizations(body: bytes) -> list[dict[str, str]]:
    """Decode the list of permission checks in a request to ``/v1/internal/acl/authorize``."""
    try:
        decoded = gojson.decode(body)
        if decoded is None:
            return []
        if not isinstance(decoded, list) or isinstance(decoded, Pairs):
            raise gojson.type_mismatch(decoded, "Go value", "[]structs.ACLAuthorizationRequest")
        if len(decoded) > AUTHORIZATIONS_MAX:
            raise ApiError(
                _BAD_REQUEST,
                f"Bad request: Refusing to process more than {AUTHORIZATIONS_MAX} authorizations at"
                " once",
            )
        return [_authorization(item) for item in decoded]
    except JsonError as rejection:
        raise ApiError(
            _BAD_REQUEST, f"Bad request: Failed to decode request body: {rejection}"
        ) from None


def _authorization(value: Any) -> dict[str, str]:
    fields = {"Resource": "", "Segment": "", "Access": ""}
    if value is not None and not isinstance(value, Pairs):
        raise gojson.type_mismatch(value, "Go value", "structs.ACLAuthorizationRequest")
    for field, _, item in gojson.fields(value or (), fields):
        if field and item is not None:
            fields[field] = gojson.text(item, f"Go struct field ACLAuthorizationRequest.{field}")
    return fields


@offload_large_input
def _decode_record(
    body: bytes, record_kind: str, go_type: str, decoders: Mapping[str, FieldDecoder]
) -> Fields:
    try:
        value = gojson.decode(body)
        if value is None:
            return {}
        if not isinstance(value, Pairs):
            raise gojson.type_mismatch(value, "Go value", go_type)
        return _fields(value, decoders, "Go struct field ")
    except (JsonError, ValueError) as rejection:
        raise ApiError(
            _BAD_REQUEST, f"Bad request: {record_kind} decoding failed: {rejection}"
        ) from None


def _fields(value: Pairs, decoders: Mapping[str, FieldDecoder], target: str) -> Fields:
    decoded: Fields = {}
    for field, name, item in gojson.fields(value, decoders):
        if not field:
            hint = _ENTERPRISE if name.casefold() == "namespace" else ""
            raise JsonError(f"json: unknown field {quote_short(name)}{hint}")
        if item is not None:
            decoded[field] = decoders[field](item, f"{target}.{field}")
    return decoded


def _boolean(value: Any, target: str) -> bool:
    if not isinstance(value, bool):
        raise gojson.type_mismatch(value, target, "bool")
    return value


def _list(value: Any, target: str, kind: str, read: FieldDecoder) -> list[Any]:
    if not isinstance(value, list) or isinstance(value, Pairs):
        raise gojson.type_mismatch(value, target, f"[]{kind}")
    return [read(item, target) for item in value]


def _strings(value: Any, target: str) -> list[str]:
    return _list(
        value,
        target,
        "string",
        lambda item, item_target: "" if item is None else gojson.text(item, item_target),
    )


def _structs(kind: str, decoders: Mapping[str, FieldDecoder]) -> FieldDecoder:
    """Return a decoder for a list of objects, given a decoder for each field."""

    def read(value: Any, target: str) -> Fields:
        if value is None:
            return {}
        if not isinstance(value, Pairs):
            raise gojson.type_mismatch(value, target, f"structs.{kind}")
        return _fields(value, decoders, f"Go struct field {kind}.{target.rpartition('.')[2]}")

    return lambda value, target: _list(value, target, f"structs.{kind}", read)


def _duration(value: Any, _target: str) -> int:
    """Convert a number or a string such as ``1h`` to nanoseconds. Other types become 0."""
    if isinstance(value, Number):
        nanoseconds = float(value)
        # On overflow, Go's float conversion yields the minimum int64 on x86-64.
        return int(nanoseconds) if abs(nanoseconds) < 2**63 else -(2**63)
    return parse_duration(value) if isinstance(value, str) else 0


def _time(value: Any, _target: str) -> int:
    """Convert an RFC 3339 timestamp to Unix nanoseconds."""
    literal = (
        f'"{value}"' if isinstance(value, str) and not isinstance(value, Number) else str(value)
    )
    # The doubled quotes are part of Go's error message.
    layout = '""2006-01-02T15:04:05Z07:00""'
    if not literal.startswith('"'):
        raise JsonError(f'parsing time "{literal}" as {layout}: cannot parse "{literal}" as """')
    match = _TIME.fullmatch(literal[1:-1])
    if match is None:
        raise JsonError(
            f'parsing time "{literal}" as {layout}: cannot parse "{literal[1:]}" as "2006"'
        )
    try:
        timestamp = datetime(*(int(part) for part in match.groups()[:6]), tzinfo=UTC)  # type: ignore[arg-type,misc]  # six numbers
    except ValueError:
        raise JsonError(f'parsing time "{literal}": out of range') from None
    # Groups 9 to 11 are the UTC offset's sign, hours, and minutes.
    offset = (
        (int(match[10]) * 3600 + int(match[11]) * 60) * (-1 if match[9] == "-" else 1)
        if match[9]
        else 0
    )
    fraction = int((match[7] or ".0")[1:10].ljust(9, "0"))
    delta = timestamp - _EPOCH
    return (delta.days * 86_400 + delta.seconds - offset) * _NANOSECONDS + fraction


_LINK = {"ID": gojson.text, "Name": gojson.text}
_SERVICE: dict[str, FieldDecoder] = {"ServiceName": gojson.text, "Datacenters": _strings}
_NODE = {"NodeName": gojson.text, "Datacenter": gojson.text}
_INDEXES = {"CreateIndex": gojson.unsigned, "ModifyIndex": gojson.unsigned}
_POLICY: dict[str, FieldDecoder] = {
    "ID": gojson.text,
    "Name": gojson.text,
    "Description": gojson.text,
    "Rules": gojson.text,
    "Datacenters": _strings,
    "Hash": gojson.text,
    **_INDEXES,
}
_COMMON_FIELDS: dict[str, FieldDecoder] = {
    "ServiceIdentities": _structs("ACLServiceIdentity", _SERVICE),
    "NodeIdentities": _structs("ACLNodeIdentity", _NODE),
    "Hash": gojson.text,
    **_INDEXES,
}
_ROLE: dict[str, FieldDecoder] = {
    "ID": gojson.text,
    "Name": gojson.text,
    "Description": gojson.text,
    "Policies": _structs("ACLRolePolicyLink", _LINK),
    **_COMMON_FIELDS,
}
_TOKEN: dict[str, FieldDecoder] = {
    "AccessorID": gojson.text,
    "SecretID": gojson.text,
    "Description": gojson.text,
    "Policies": _structs("ACLTokenPolicyLink", _LINK),
    "Roles": _structs("ACLTokenRoleLink", _LINK),
    "Rules": gojson.text,
    "Local": _boolean,
    "AuthMethod": gojson.text,
    "ExpirationTTL": _duration,
    "ExpirationTime": _time,
    "CreateTime": _time,
    **_COMMON_FIELDS,
}
