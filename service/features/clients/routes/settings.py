"""``GET /v1/settings``: all keys below some prefixes, from one moment."""

from sqlite3 import Connection
from typing import Annotated, NotRequired, TypedDict

from service.api.acl.guard import permission, view_checks
from service.api.acl.resolver import denied
from service.api.http.params import Params
from service.api.native.problems import Problem
from service.api.native.requests import Prefixes
from service.api.native.views import JsonResponse, NativeBlueprint
from service.api.openapi.annotations import note
from service.api.services import services
from service.domain.acl.authorizer import Authorizer, Range
from service.domain.acl.rules import READ
from service.features.history import past
from service.features.history.web import queries
from service.features.history.web.documents import key_text
from service.features.history.web.queries import MomentParameter

BYTES_MAX = 4 * 1024 * 1024
KEY_BYTES = 32
"""What a key counts in addition to its name and its value."""

blueprint = NativeBlueprint(__name__)


class Setting(TypedDict):
    """A key with its value. The flags are left out if they are 0."""

    Key: str
    Value: bytes
    Flags: NotRequired[int]


class SettingsAtMoment(TypedDict):
    """All keys below the prefixes, in byte order."""

    Cluster: Annotated[str, note("The id of the cluster.")]
    Index: Annotated[int, note("The moment of the read. A watch continues from here.")]
    Revision: Annotated[int, note("The last change of the prefixes up to this moment.")]
    Keys: list[Setting]


@blueprint.get("/v1/settings")
@permission(view_checks("Needs the right to read every key below every prefix."))
def read_settings(
    params: Params, *, prefix: Prefixes, at: MomentParameter = None
) -> JsonResponse[SettingsAtMoment]:
    """Read the settings of an application.

    :param at: read the keys as they were.
    """
    backend, ranges = services().backend, [Range.below(one) for one in prefix]

    def query(who: Authorizer, connection: Connection) -> SettingsAtMoment:
        for one in prefix:
            if not who.may_on_all(READ, one):  # a hidden key would look like a deleted one
                raise denied(READ, "key_prefix", one)
        index = past.now(connection) if at is None else at.resolve(connection)
        past.check_readable(connection, ranges, index)
        keys = _keys(connection, ranges, index, exact=params.exact_keys)
        return {
            "Cluster": backend.node_state.cluster_id,
            "Index": index,
            "Revision": max(past.last_change(connection, one, index) for one in ranges),
            "Keys": keys,
        }

    return queries.show(params, (), query, ("settings", prefix, at, params.exact_keys))


def _keys(connection: Connection, ranges: list[Range], index: int, *, exact: bool) -> list[Setting]:
    found: list[Setting] = []
    size = 0
    for row in past.with_values(connection, ranges, past.keys_at(connection, ranges, index)):
        size += KEY_BYTES + len(row.key) + len(row.value)
        if size > BYTES_MAX:
            problem = f"the keys below the prefixes have more than {BYTES_MAX} bytes"
            raise Problem(413, f"{problem}; name longer prefixes")
        found.append({"Key": key_text(row.key, exact=exact), "Value": row.value})
        if row.flags:
            found[-1]["Flags"] = row.flags
    return found
