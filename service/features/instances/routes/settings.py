"""``GET /v1/settings``: reads all keys under several prefixes at a single index."""

from functools import partial
from sqlite3 import Connection
from typing import Annotated, NotRequired, TypedDict, cast

from flask import request

from service.api.acl.guard import checked_in_view, permission
from service.api.acl.resolver import denied
from service.api.http import cluster_id
from service.api.http.errors import ApiError
from service.api.http.params import Params
from service.api.http.types import Environ, ResponseTuple
from service.api.native.problems import Problem, problem_response
from service.api.native.requests import Prefixes
from service.api.native.views import JsonResponse, NativeBlueprint, NativeView
from service.api.openapi.annotations import note
from service.api.services import Services, on_start, services
from service.domain.acl.authorizer import Authorizer, Range
from service.domain.acl.rules import READ
from service.errors import BackendError
from service.features.history import past
from service.features.history.web import queries
from service.features.history.web.documents import encode_key
from service.features.history.web.queries import PointInTime, PointInTimeParameter

BYTES_MAX = 4 * 1024 * 1024
KEY_BYTES = 32
"""The per-key overhead that counts toward ``BYTES_MAX``."""
_PATH = "/v1/settings"

blueprint = NativeBlueprint(__name__)


class Setting(TypedDict):
    """A key and its value. Flags is omitted if it's 0."""

    Key: str
    Value: bytes
    Flags: NotRequired[int]


class SettingsAtMoment(TypedDict):
    """All keys under the prefixes, in byte order."""

    Cluster: Annotated[str, note("The cluster ID.")]
    Index: Annotated[int, note("The index that the keys were read at. Start watching from here.")]
    Revision: Annotated[int, note("The index of the last change to the prefixes, as of Index.")]
    Keys: list[Setting]


@blueprint.get(_PATH)
@permission(checked_in_view("Requires read permission on every key under the prefixes."))
def read_settings(
    params: Params, *, prefix: Prefixes, at: PointInTimeParameter = None
) -> JsonResponse[SettingsAtMoment]:
    """Read an application's settings.

    :param at: read the keys as of this index or time.
    """
    # The fast path bypasses this view, so add new checks to _read.
    return _read(services(), request.environ, params, prefix, at)


@on_start(blueprint)
def _set_up(shared: Services) -> None:
    shared.fast_gets[_PATH] = partial(_handle_fast_path, shared)


def _handle_fast_path(shared: Services, params: Params, environ: Environ) -> ResponseTuple:
    """Handle the request on the fast path, because thousands of instances can start together."""
    try:
        shared.access.check_datacenter(params)
        shared.access.reads.await_acl_mode()
        arguments = cast("NativeView", read_settings).parse_query(params)
        response = _read(shared, environ, params, **arguments)
    except (ApiError, BackendError) as error:
        return problem_response(error, "GET", environ)
    cluster = cluster_id.HEADER, shared.backend.node_state.cluster_id
    return response.with_headers([cluster]).response(indent=params.pretty)


def _read(
    shared: Services,
    environ: Environ,
    params: Params,
    prefix: Prefixes,
    at: PointInTime | None = None,
) -> JsonResponse[SettingsAtMoment]:
    def query(authorizer: Authorizer, connection: Connection) -> JsonResponse[SettingsAtMoment]:
        ranges = [Range.for_prefix(key_prefix) for key_prefix in prefix]
        for key_prefix in prefix:
            # Deny instead of filtering, since a hidden key would look like a deleted one.
            if not authorizer.allows_all(READ, key_prefix):
                raise denied(READ, "key_prefix", key_prefix)
        index = past.current_index(connection) if at is None else at.resolve(connection)
        past.check_readable(connection, ranges, index)
        keys = _read_keys(connection, ranges, index, exact=params.exact_keys)
        document: SettingsAtMoment = {
            "Cluster": shared.backend.node_state.cluster_id,
            "Index": index,
            "Revision": max(past.last_change(connection, key_range, index) for key_range in ranges),
            "Keys": keys,
        }
        return JsonResponse(document)

    query_key = "settings", prefix, at, params.exact_keys
    response, headers = queries.read(shared, environ, params, query, query_key)
    return response.with_headers(headers)


def _read_keys(
    connection: Connection, ranges: list[Range], index: int, *, exact: bool
) -> list[Setting]:
    settings: list[Setting] = []
    size = 0
    for row in past.require_values(connection, ranges, past.keys_at(connection, ranges, index)):
        size += KEY_BYTES + len(row.key) + len(row.value)
        if size > BYTES_MAX:
            problem = f"the keys under these prefixes exceed the limit of {BYTES_MAX} bytes"
            raise Problem(413, f"{problem}; use more specific prefixes")
        settings.append({"Key": encode_key(row.key, exact=exact), "Value": row.value})
        if row.flags:
            settings[-1]["Flags"] = row.flags
    return settings
