"""``/v1/retention`` and ``DELETE /v1/history/KEY``: retention settings and purges."""

from functools import partial
from sqlite3 import Connection
from typing import Annotated, TypedDict

import msgspec
from flask import request

from service.api.access import reject_delete_body
from service.api.acl.guard import MANAGEMENT, permission, requires_read
from service.api.acl.recheck import recheck_permissions
from service.api.http.params import Params, reject_conflicts, reject_unknown
from service.api.native.problems import Problem
from service.api.native.requests import INDEX_MAX, Flag, Parser
from service.api.native.views import JsonResponse, NativeBlueprint
from service.api.openapi.annotations import note
from service.api.reads.consistency import Freshness
from service.api.services import local_permissions, request_origin, request_params, services
from service.domain.acl.authorizer import Authorizer
from service.domain.codec import encode
from service.domain.history import Purge, SetRetention
from service.features.history import rows
from service.features.history.errors import HistoryError
from service.features.history.web import queries
from service.features.history.web.queries import PointInTime

DAYS_MAX = 36_500
BYTES_MIN = 64 * 1024
BYTES_MAX = 2**40
PREFIX_CHARACTERS_MAX = 512


class ValueRule(msgspec.Struct, frozen=True, forbid_unknown_fields=True, rename="pascal"):
    """Whether to retain old values under a prefix. The longest matching prefix wins.

    :param Keep: null removes the rule.
    """

    prefix: Annotated[str, msgspec.Meta(max_length=PREFIX_CHARACTERS_MAX)]
    keep: bool | None


class RetentionChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True, rename="pascal"):
    """The limits and rules to update. Omitted ones are unchanged."""

    days: Annotated[int, msgspec.Meta(ge=1, le=DAYS_MAX)] | None = None
    bytes: Annotated[int, msgspec.Meta(ge=BYTES_MIN, le=BYTES_MAX)] | None = None
    values: list[ValueRule] = []


class Retention(TypedDict):
    """History retention settings and current usage."""

    Days: Annotated[int, note("How long a revision is kept after it was replaced.")]
    Bytes: Annotated[int, note("The history size limit, in bytes.")]
    UsedBytes: int
    Values: Annotated[list[ValueRule], note("Without a matching rule, old values are kept.")]


class HistoryChanged(TypedDict):
    """The index of the change, and the number of purged values."""

    Index: int
    Count: int


def _parse_revision(name: str, value: bytes) -> int:
    point = PointInTime.parse(name, value.decode(errors="replace"))
    if point.is_time:
        raise Problem(400, f"{name} must be an index, not a timestamp")
    return min(point.number, INDEX_MAX)


_Revision = Annotated[int | None, Parser(_parse_revision, type="integer", minimum=0)]

blueprint = NativeBlueprint(__name__)


@blueprint.get("/v1/retention")
@permission(requires_read("operator"))
def show_retention(params: Params) -> JsonResponse[Retention]:
    """Read the history retention settings."""

    def query(authorizer: Authorizer, connection: Connection) -> Retention:
        meta = rows.read_meta(connection)
        rules = [
            ValueRule(prefix.decode("utf-8", "replace"), keep)
            for prefix, keep in rows.read_rules(connection).items()
            if not prefix or authorizer.can_manage() or authorizer.ranges(prefix)
        ]
        return Retention(Days=meta.days, Bytes=meta.bytes_max, UsedBytes=meta.bytes, Values=rules)

    return queries.respond(params, (), query)


@blueprint.put("/v1/retention")
@permission(MANAGEMENT)
def set_retention(body: RetentionChange) -> HistoryChanged:
    """Update the history retention settings."""
    rules = {rule.prefix.encode(): rule.keep for rule in body.values}
    return _propose(SetRetention(body.days, body.bytes, rules))


@blueprint.delete("/v1/history/<bytes:key>")
@permission(MANAGEMENT)
def purge(key: bytes, *, revision: _Revision = None, recurse: Flag = False) -> HistoryChanged:
    """Permanently delete old values for a key or prefix.

    :param revision: only purge the value that was written at this index.
    :param recurse: treat the key as a prefix.
    """
    query = request_params().query
    reject_unknown(query, ("revision", "recurse"))
    if recurse:
        reject_conflicts(query, "revision", "recurse")
    if not (key or recurse):
        raise Problem(400, "missing key name; to purge all keys, add ?recurse")
    reject_delete_body(request.environ)
    command = Purge(key, recurse, revision)
    for check in services().instance(queries.purge_checks):
        services().access.reads.in_transaction(partial(check, command), Freshness(fresh=True))
    recheck_permissions(request.environ)
    return _propose(command)


def _propose(command: Purge | SetRetention) -> HistoryChanged:
    attributed = msgspec.structs.replace(
        command, origin=request_origin(local_permissions().accessor)
    )
    try:
        result = queries.decode_result(services().backend.propose(encode(attributed)))
    except HistoryError as error:
        raise queries.to_problem(error) from None
    return HistoryChanged(Index=result.index, Count=result.count)
