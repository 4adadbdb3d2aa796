"""``/v1/retention`` and ``DELETE /v1/history/KEY``: what the history keeps, and purges."""

from sqlite3 import Connection
from typing import Annotated, TypedDict

import msgspec
from flask import Blueprint, request

from service.api.acl.guard import MANAGEMENT, may_read, permission
from service.api.http.errors import RequestRefused
from service.api.http.params import parse_for_write, refuse_conflicts
from service.api.http.problem_json import text_of
from service.api.http.types import Answer
from service.api.openapi.annotations import STALE, Parameter, documented, note
from service.api.services import local_params, request_origin, services
from service.domain.acl.authorizer import Authorizer
from service.domain.codec import encode
from service.domain.history import Purge, SetRetention
from service.features.history import rows
from service.features.history.routes import common
from service.features.history.routes.common import INDEX_MAX, Moment

DAYS_MAX = 36_500
BYTES_MIN, BYTES_MAX = 64 * 1024, 2**40
PREFIX_CHARACTERS_MAX = 512


class ValueRule(msgspec.Struct, frozen=True, forbid_unknown_fields=True, rename="pascal"):
    """Whether the replaced values below a prefix are kept. The longest matching prefix counts.

    :param Keep: null removes the rule.
    """

    prefix: Annotated[str, msgspec.Meta(max_length=PREFIX_CHARACTERS_MAX)]
    keep: bool | None


class RetentionChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True, rename="pascal"):
    """The limits and the rules to change. All others stay as they are."""

    days: Annotated[int, msgspec.Meta(ge=1, le=DAYS_MAX)] | None = None
    bytes: Annotated[int, msgspec.Meta(ge=BYTES_MIN, le=BYTES_MAX)] | None = None
    values: list[ValueRule] = []


class Retention(TypedDict):
    """What the history keeps."""

    Days: Annotated[int, note("How long a revision is kept after it was replaced.")]
    Bytes: Annotated[int, note("The limit of the size.")]
    UsedBytes: int
    Values: Annotated[list[ValueRule], note("Without a matching rule, old values are kept.")]


class HistoryChanged(TypedDict):
    """The index of the change, and the number of purged values."""

    Index: int
    Count: int


blueprint = Blueprint("settings", __name__)


@blueprint.get("/v1/retention")
@permission(may_read("operator"))
@documented(Retention, query=[STALE])
def show_retention() -> Answer:
    """Show what the history keeps."""

    def query(who: Authorizer, connection: Connection) -> Retention:
        ledger = rows.read_ledger(connection)
        rules = [
            ValueRule(prefix.decode("utf-8", "replace"), keep)
            for prefix, keep in rows.read_rules(connection).items()
            if not prefix or who.may_manage() or who.ranges(prefix)
        ]
        return Retention(
            Days=ledger.days, Bytes=ledger.bytes_max, UsedBytes=ledger.bytes, Values=rules
        )

    return common.show(local_params(), (), query)


@blueprint.put("/v1/retention")
@permission(MANAGEMENT)
@documented(HistoryChanged, body=RetentionChange)
def set_retention() -> HistoryChanged:
    """Change what the history keeps."""
    local_params(parse_for_write)
    asked = common.body_as(RetentionChange)
    rules = {rule.prefix.encode(): rule.keep for rule in asked.values}
    return _propose(SetRetention(asked.days, asked.bytes, rules))


@blueprint.delete("/v1/history/<bytes:key>")
@permission(MANAGEMENT)
@documented(
    HistoryChanged,
    query=[
        Parameter("revision", "Purge only the value that was written at this index.", int),
        Parameter("recurse", "If present, the key is a prefix."),
    ],
)
def purge(key: bytes) -> HistoryChanged:
    """Remove the old values of a key or a prefix for good."""
    params = local_params()
    refuse_conflicts(params.query, "revision", "recurse")
    if not (key or params.recurse):
        raise RequestRefused(400, "the path has no key; to purge all keys, add ?recurse")
    revision = None
    if "revision" in params.query:
        moment = Moment.parse("revision", text_of(params, "revision"))
        if moment.is_time:
            raise RequestRefused(400, "revision is a time; expected the index of a revision")
        revision = min(moment.number, INDEX_MAX)
    return _propose(Purge(key, params.recurse, revision))


def _propose(command: Purge | SetRetention) -> HistoryChanged:
    shared = services()
    origin = request_origin(shared.permissions.local(request.environ).accessor)
    encoded = encode(msgspec.structs.replace(command, origin=origin))
    result = common.outcome(shared.backend.propose(encoded))
    return HistoryChanged(Index=result.index, Count=result.count)
