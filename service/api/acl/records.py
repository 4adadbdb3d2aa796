"""Helpers shared by the token, policy, and role views."""

from collections.abc import Callable
from typing import Any

import msgspec
from flask import request

from service.api.access import read_body
from service.api.acl.changes import ACL, Draft, change_acl
from service.api.acl.guard import checked_in_view
from service.api.acl.permissions import PLACEHOLDER_INDEX_HEADERS
from service.api.acl.resolver import FORBIDDEN, MISSING_OBJECT_HEADER, NOT_FOUND_MESSAGE
from service.api.http import params as parameters
from service.api.http.errors import TEXT, ApiError
from service.api.http.params import Params
from service.api.http.responses import JSON, OK, json, json_response, pretty
from service.api.http.types import ResponseTuple
from service.api.reads.queries import Query, Source
from service.api.services import local_params, local_permissions, request_params, services
from service.domain.acl.records import POLICIES, ROLES, TOKENS, Token, resolve_timestamps, row_id
from service.domain.acl.rules import READ, WRITE
from service.domain.results import AclResult
from service.store.rows.acl import AclState

BODY_BYTES_MAX = 512 * 1024
REQUIRES_ACL_READ = checked_in_view("Requires acl:read.")
REQUIRES_ACL_WRITE = checked_in_view("Requires acl:write.")


def require_acls_enabled() -> ResponseTuple | None:
    """Respond with Consul's 401 error if ACLs are disabled."""
    return None if services().permissions.enabled else (b"ACL support disabled", 401, [TEXT])


def required_id(id_: str, record_kind: str) -> str:
    """Return the record ID from the URL path, rejecting the request if it's empty."""
    if not id_:
        raise ApiError(400, f"Bad request: Missing {record_kind} ID")
    return id_


def require_acl_write() -> str:
    """Require ``acl:write`` and return the caller's accessor ID."""
    return services().permissions.require(request.environ, WRITE, "acl").accessor


def read_change_body() -> bytes:
    """Require ``acl:write``, then read the request body."""
    require_acl_write()
    return read_body(request.environ, BODY_BYTES_MAX)


def write_params() -> Params:
    """Parse the query parameters of an ACL write. Call this before changing anything.

    :raises ApiError: if a parameter is invalid or ``?dc`` names another datacenter.
    """
    params = local_params(parameters.parse_for_write)
    parameters.check_cache_control(request.environ)
    return params


def read_params() -> Params:
    """Parse the query parameters of a read, and validate its ``Cache-Control`` header."""
    params = request_params()
    parameters.check_cache_control(request.environ)
    return params


def read_records(
    kind: str,
    render: Callable[[Any, Params], Any],
    source: Source = ACL,
    if_missing: tuple[int, str] = (FORBIDDEN, NOT_FOUND_MESSAGE),
) -> ResponseTuple:
    """Serve a request that reads ACL records.

    :param render: builds the response data from the records, or returns None if the requested
        record doesn't exist.
    :param source: overrides how the records are read, for features with their own record kinds.
    :param if_missing: the status and body to send if ``render`` returns None.
    """
    params = read_params()
    try:
        services().access.check_datacenter(params)
        local_permissions()  # catch up if the token is unknown here, even with ?stale
        token = services().permissions.token(request.environ)
        result = services().access.read(Query(source, kind.encode(), token=token), params)
        services().permissions.require_local(request.environ, READ, "acl")
        fields = render(result.found, params)
    except ApiError as rejection:
        raise rejection.with_headers(PLACEHOLDER_INDEX_HEADERS) from None
    headers = services().access.headers(result, params)
    if fields is None:
        raise ApiError(*if_missing, (*headers, MISSING_OBJECT_HEADER))
    data = json(fields)
    return pretty(data) if params.pretty else data, OK, [JSON, *headers]


def delete_record(actor: str, kind: str, id_: str) -> ResponseTuple:
    """Delete a record, succeeding even if it doesn't exist."""
    params = write_params()

    def build(acl: AclState) -> Draft | None:
        existing_ids = {
            TOKENS: set(acl.tokens),
            POLICIES: set(acl.policies),
            ROLES: set(acl.roles),
        }[kind]
        return Draft(deletes=[row_id(kind, id_)]) if id_ in existing_ids else None

    change_acl(actor, build, accessor=id_ if kind == TOKENS else "")
    return json_response(b"true", indent=params.pretty)


def as_stored(record: Any, old: Any, result: AclResult | None) -> Any:
    """Return a copy of a record with the indexes and timestamps that it was stored with.

    :param old: the previous version, or None for a new record.
    :param result: the write's result, or None if nothing was written.
    """
    if result is None:
        return record
    stored = msgspec.structs.replace(
        record, create_index=old.create_index if old else result.index, modify_index=result.index
    )
    return resolve_timestamps(stored, result.stamp_ms) if isinstance(stored, Token) else stored
