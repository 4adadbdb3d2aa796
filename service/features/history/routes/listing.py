"""``/v1/history/KEY`` and ``/v1/changes``: who has changed what, newest first."""

import re
from sqlite3 import Connection

from flask import Blueprint

from service.api.acl.guard import permission, view_checks
from service.api.acl.resolver import denied
from service.api.http.errors import RequestRefused
from service.api.http.params import Params
from service.api.http.problem_json import bytes_of, limit_of, text_of
from service.api.http.types import Answer
from service.api.openapi.annotations import STALE, Parameter, documented
from service.api.services import local_params
from service.domain.acl.authorizer import Authorizer
from service.domain.acl.rules import READ
from service.domain.quoting import quote_start
from service.features.history import changes, past
from service.features.history.changes import Part, Revision, Selection
from service.features.history.routes import common, documents
from service.features.history.routes.common import (
    FOLDER_BYTES_MAX,
    INDEX_MAX,
    LIMIT_MAX,
    MOMENT,
    PREFIX,
)

LIMIT_DEFAULT = 100
_START = re.compile(rb"([0-9]{1,19})(?::(.*))?", re.DOTALL)
_PAGING = [
    Parameter("start", "The value of next in the previous page."),
    Parameter("limit", f"The maximum number of entries; {LIMIT_DEFAULT} by default.", int),
    STALE,
]

blueprint = Blueprint("listing", __name__)


@blueprint.get("/v1/history/<bytes:key>")
@permission(view_checks("Needs the right to read the key."))
@documented(documents.RevisionPage, query=_PAGING)
def list_revisions(key: bytes) -> Answer:
    """List the revisions of a key."""
    params = local_params()
    limit, (start, _) = limit_of(params, LIMIT_DEFAULT, 1, LIMIT_MAX), _start(params)
    if not key:
        raise RequestRefused(400, "the path has no key; /v1/changes lists the changes of all keys")

    def query(who: Authorizer, connection: Connection) -> documents.RevisionPage:
        if not who.may(READ, "key", key):
            raise denied(READ, "key", key)
        found, following = common.page(changes.revisions(connection, key, start), limit, _size)
        return {
            "revisions": [documents.revision(one) for one in found],
            "next": None if following is None else str(following.index),
        }

    return common.show(params, (), query)


@blueprint.get("/v1/changes")
@permission(view_checks("Shows what the token may read. Kinds without a prefix need management."))
@documented(
    documents.ChangePage,
    query=[
        PREFIX,
        Parameter("author", "Only changes with this X-Change-Author."),
        Parameter("since", f"Only later changes. {MOMENT}"),
        *_PAGING,
    ],
)
def list_changes() -> Answer:
    """List changes."""
    params = local_params()
    prefix, since = bytes_of(params, "prefix"), common.moment_of(params, "since")
    limit, (start, start_key) = limit_of(params, LIMIT_DEFAULT, 1, LIMIT_MAX), _start(params)

    def query(who: Authorizer, connection: Connection) -> documents.ChangePage:
        selection = select(who, prefix)._replace(author=text_of(params, "author"))
        after = 0
        if since is not None and (selection.ranges or selection.other_kinds):
            after = since.resolve(connection)
            past.check_complete(connection, selection.ranges, after)
        parts = changes.parts(
            connection, selection, (after + 1, start), start_key, newest_first=True
        )
        found, following = common.page(parts, limit, _size)
        return {
            "changes": [documents.part(one, exact=params.exact_keys) for one in found],
            "next": None if following is None else _start_of(following, found[-1]),
        }

    return common.show(params, [prefix], query)


def select(who: Authorizer, prefix: bytes) -> Selection:
    """The changes below a prefix that a client may see. The schemas and the rollouts of the folders
    around the prefix belong to it. Changes without keys and folder belong only to the empty prefix.
    """
    around = (prefix[: slash.end()] for slash in re.finditer(b"/", prefix[:FOLDER_BYTES_MAX]))
    folders = tuple(one for one in around if who.may_on_all(READ, one))
    return Selection(who.ranges(prefix), not prefix and who.may_manage(), folders=folders)


def _size(item: Part | Revision) -> int:
    if isinstance(item, Revision):
        return 256 + (len(item.content.value or b"") if item.content else 0)
    if item.next is not None:
        return common.PAGE_BYTES  # a page has only one part of a change
    return 256 + len(item.change.reason) + sum(one.size for one in item.differences)


def _start_of(part: Part, before: Part) -> str | None:
    key = b"" if before.next is None else b":" + before.next
    return common.next_text(b"%d%b" % (part.change.index, key))


def _start(params: Params) -> tuple[int, bytes]:
    """Parse ``start``: the index at which a page begins, and the first key of this change."""
    text = bytes_of(params, "start") or b"%d" % INDEX_MAX
    if (found := _START.fullmatch(text)) is None:
        raise RequestRefused(400, f"start is {quote_start(text)}; expected the value of next")
    return min(int(found[1]), INDEX_MAX), found[2] or b""
