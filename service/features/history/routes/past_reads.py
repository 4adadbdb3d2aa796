"""``/v1/kv/KEY?at=`` and ``/v1/diff``: point-in-time reads and diffs."""

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import groupby
from pathlib import Path
from sqlite3 import Connection
from typing import Annotated

from service.api.acl.guard import checked_in_view, permission
from service.api.acl.resolver import denied
from service.api.http import params as parameters
from service.api.http.errors import ApiError
from service.api.http.params import Params
from service.api.http.responses import (
    FILTERED,
    JSON,
    NOT_FOUND,
    OK,
    RAW_HEADERS,
    entries,
    json_strings,
)
from service.api.http.types import Environ, Headers, LongResponse
from service.api.native.paging import LIMIT_MAX, Limit, Start, encode_cursor, page
from service.api.native.problems import Problem, problem_response
from service.api.native.requests import Prefix, between
from service.api.native.views import JsonResponse, NativeBlueprint
from service.api.reads import listings
from service.api.services import Services, on_start
from service.domain.acl.authorizer import Authorizer, Range
from service.domain.acl.rules import READ
from service.domain.entries import Row
from service.domain.keys import truncate_at_separator
from service.errors import BackendError
from service.features.history import past
from service.features.history.past import Difference
from service.features.history.web import documents, queries
from service.features.history.web.documents import DifferencePage
from service.features.history.web.queries import PointInTime, PointInTimeParameter
from service.store.rows.scans import chunks
from service.worker.spool import Spool

AT = "X-Kvorum-At"
LIMIT_DEFAULT = 1_000

blueprint = NativeBlueprint(__name__)


@on_start(blueprint)
def _set_up(shared: Services) -> None:
    shared.kv.add_handler("GET", "at", partial(get_at, shared))


def get_at(shared: Services, key: bytes, params: Params, environ: Environ) -> LongResponse:
    """Handle ``GET /v1/kv/KEY?at=``: read a key or a prefix at a past index or time."""
    try:
        point = PointInTime.parse("at", params.query["at"][0])
        if params.keys or params.recurse:
            parameters.check_cache_control(environ)
            shared.access.check_datacenter(params)
        else:
            shared.kv.check_read(key, params, environ)
        query = partial(_read_at, key, params, point, directory=shared.state.data_dir)
        (body, extra_headers), headers = queries.read(shared, environ, params, query)
    except (ApiError, BackendError) as error:
        return problem_response(error, "GET", environ)
    return (
        (b"", NOT_FOUND, headers + extra_headers)
        if body is None
        else (body, OK, headers + extra_headers)
    )


def _read_at(
    key: bytes,
    params: Params,
    point: PointInTime,
    authorizer: Authorizer,
    connection: Connection,
    *,
    directory: Path,
) -> tuple[bytes | Spool | None, Headers]:
    """Run a point-in-time read, and return the body (None for a 404) and headers."""
    is_listing = params.keys or params.recurse
    if not (is_listing or authorizer.allows(READ, "key", key)):
        raise denied(READ, "key", key)
    ranges = authorizer.ranges(key) if is_listing else [Range.for_key(key)]
    # Resolving a timestamp is expensive, so skip it if the client can't read any of the keys.
    index = point.resolve(connection) if ranges else past.current_index(connection)
    headers = [(AT, str(index))]
    if is_listing and not authorizer.allows_all(READ, key):
        headers.append(FILTERED)
    past.check_readable(connection, ranges, index)
    rows = past.keys_at(connection, ranges, index)
    array = partial(listings.array, directory=directory, indent=params.pretty)
    if params.keys:
        names = (
            (name, b"")
            for name, _ in groupby(
                truncate_at_separator(row.key, key, params.separator) for row in rows
            )
        )
        encode = partial(json_strings, exact=params.exact_keys)
        body = array(encode, pages=([name for name, _ in chunk] for chunk in chunks(names)))
        body = body or (None if key else b"[]")
    elif params.raw and not is_listing:
        row = next(past.require_values(connection, ranges, rows), None)
        return (None, headers) if row is None else (row.value, [*RAW_HEADERS, *headers])
    else:
        rows = past.require_values(connection, ranges, rows)
        body = array(partial(entries, exact=params.exact_keys), pages=chunks(rows))
    return body, headers if body is None else [JSON, *headers]


@blueprint.get("/v1/diff")
@permission(checked_in_view("Only includes keys that the token can read."))
def diff(
    params: Params,
    *,
    prefix: Prefix = b"",
    from_: PointInTimeParameter = None,
    to: PointInTimeParameter = None,
    other: bytes | None = None,
    start: Start = b"",
    limit: Annotated[Limit, between(1, LIMIT_MAX)] = LIMIT_DEFAULT,
) -> JsonResponse[DifferencePage]:
    """Compare two points in time or two prefixes.

    :param from_: the point in time for Old. Defaults to now when comparing two prefixes.
    :param to: the point in time for New. Defaults to now.
    :param other: a second prefix to read New from. Key names are then relative to their prefixes.
    """
    if from_ is None and other is None:
        raise Problem(400, "either ?from (an index or timestamp) or ?other (a prefix) is required")
    prefixes = [prefix] if other is None else [prefix, other]

    def query(authorizer: Authorizer, connection: Connection) -> DifferencePage:
        if not authorizer.ranges(prefix):
            return {"Keys": [], "next": None}
        indexes = [
            point.resolve(connection) if point else past.current_index(connection)
            for point in (from_, to)
        ]
        if other is not None:
            diffs = _diff_prefixes(connection, authorizer, prefixes, indexes, start)
        else:
            diffs = _diff_indexes(connection, authorizer.ranges(prefix), indexes, start)
        items, next_diff = page(diffs, limit, lambda difference: difference.size)
        return {
            "Keys": [
                documents.difference(difference, exact=params.exact_keys) for difference in items
            ],
            "next": encode_cursor(next_diff and next_diff.key),
        }

    return queries.respond(params, prefixes, query)


def _diff_indexes(
    connection: Connection, ranges: Sequence[Range], indexes: Sequence[int], start: bytes
) -> Iterator[Difference]:
    for index in sorted(indexes):
        past.check_readable(connection, ranges, index)
    for window in past.windows(connection, past.starting_at(ranges, start)):
        sides = (past.keys_at(connection, [window], index, min(indexes)) for index in indexes)
        for old, new in past.join_by_key(*sides):
            # Skip keys with the same revision on both sides, even if the value has been purged.
            if not (old and new and old.modify_index == new.modify_index):
                # Consume the iterator so that it raises if either value is missing.
                list(past.require_values(connection, ranges, filter(None, (old, new))))
                yield from past.differences([(old, new)])


def _diff_prefixes(
    connection: Connection,
    authorizer: Authorizer,
    prefixes: Sequence[bytes],
    indexes: Sequence[int],
    start: bytes,
) -> Iterator[Difference]:
    """Diff the keys that the client can read under both prefixes.

    A key that's only readable on one side is skipped, since it would appear added or deleted.
    """

    def read_side(prefix: bytes, index: int) -> Iterator[Row]:
        ranges = authorizer.ranges(prefix)
        past.check_readable(connection, ranges, index)
        rows = past.keys_at(connection, past.starting_at(ranges, prefix + start), index)
        for row in past.require_values(connection, ranges, rows):
            name = row.key.removeprefix(prefix)
            if all(authorizer.allows(READ, "key", folder + name) for folder in prefixes):
                yield row._replace(key=name)

    return past.differences(past.join_by_key(*map(read_side, prefixes, indexes)))
