"""``/v1/ui/tree``, ``/v1/ui/search`` and ``/v1/ui/locks``: pages of keys for people to look at.

A page contains only the keys that the token may read, and the folders that lead to them. If the
leader can't be reached, the page comes from this node's own state, and ``stale`` is true.
"""

import codecs
import re
from collections.abc import Callable
from functools import partial
from sqlite3 import Connection
from typing import Any
from urllib.parse import quote

from flask import Blueprint, request

from service.api.acl.guard import permission, view_checks
from service.api.http.errors import RequestRefused
from service.api.http.params import Params
from service.api.http.problem_json import bytes_of, errors_as_problems, limit_of
from service.api.openapi.annotations import (
    Parameter,
    documented,
    paging,
)
from service.api.reads.consistency import as_available
from service.api.services import local_params, request_params, services
from service.domain.acl.authorizer import Authorizer
from service.domain.acl.rules import READ, WRITE
from service.features.ui import documents
from service.features.ui import rows as browsing

LIMIT_DEFAULT = 100
LIMIT_MAX = 500
COUNT_MAX = 10_000
SEARCH_BYTES_MAX = 256

_BINARY = re.compile(r"[\x00-\x08\x0e-\x1f]")

Document = dict[str, Any]
Read = Callable[[Authorizer, Connection], Document]
Place = tuple[bytes, bytes, int]
"""The parameters ``prefix``, ``start`` and ``limit``."""


blueprint = Blueprint("browse", __name__)

_PAGING = paging(LIMIT_DEFAULT, 1, LIMIT_MAX)
_PART = Parameter("q", "A part of the name. The case of ASCII letters is ignored.", required=True)
_FILTERED = view_checks("Shows only keys that the token may read.")


@blueprint.get("/v1/ui/tree")
@permission(_FILTERED)
@documented(documents.Tree, query=_PAGING)
@errors_as_problems
def tree() -> Document:
    """List a folder."""
    return _read(partial(_tree, _place(request_params())))


@blueprint.get("/v1/ui/search")
@permission(_FILTERED)
@documented(documents.Keys, query=[_PART, *_PAGING])
@errors_as_problems
def search() -> Document:
    """Search keys by name."""
    params = request_params()
    part = bytes_of(params, "q")
    if not 0 < len(part) <= SEARCH_BYTES_MAX:
        raise RequestRefused(400, f"q has {len(part)} bytes; expected 1 to {SEARCH_BYTES_MAX}")
    return _read(partial(_search, _place(params), part))


@blueprint.get("/v1/ui/locks")
@permission(_FILTERED)
@documented(documents.Keys, query=_PAGING)
@errors_as_problems
def locks() -> Document:
    """List locked keys."""
    return _read(partial(_locks, _place(request_params())))


def _read(read: Read) -> Document:
    token = partial(services().permissions.token, request.environ)
    as_client = partial(services().access.reads.in_transaction_as, token, read)
    found, stale = as_available(services().backend, local_params(), as_client)
    return found | {"stale": stale}


def _place(params: Params) -> Place:
    limit = limit_of(params, LIMIT_DEFAULT, 1, LIMIT_MAX)
    return bytes_of(params, "prefix"), bytes_of(params, "start"), limit


def _tree(place: Place, who: Authorizer, connection: Connection) -> Document:
    prefix = place[0]
    return {
        **_page(browsing.folder(connection, who, *place)),
        **_count(browsing.count(connection, who, prefix, COUNT_MAX + 1), COUNT_MAX),
        "filtered": not who.may_on_all(READ, prefix),
        "writable": who.may(WRITE, "key", prefix),
    }


def _search(place: Place, part: bytes, who: Authorizer, connection: Connection) -> Document:
    return _page(browsing.search(connection, who, *place, part=part))


def _locks(place: Place, who: Authorizer, connection: Connection) -> Document:
    return _page(browsing.locks(connection, who, *place))


def _page(page: browsing.Page) -> Document:
    return {
        "entries": [_entry(entry) for entry in page.entries],
        "next": None if page.next is None else quote(page.next, safe=""),
    }


def _entry(entry: browsing.Key | browsing.Folder) -> Document:
    names = {"key": entry.name.decode(errors="replace"), "path": quote(entry.name)}
    if isinstance(entry, browsing.Folder):
        return {**names, "folder": True, **_count(entry.keys, browsing.FOLDER_COUNT_MAX)}
    return {
        **names,
        "folder": False,
        "size": entry.size,
        "preview": _preview(entry),
        "flags": str(entry.flags),  # JavaScript would round a number with 64 bits
        "modify_index": entry.modify_index,
        "session": entry.session,
    }


def _count(found: int, maximum: int) -> Document:
    return {"count": min(found, maximum), "more": found > maximum}


def _preview(key: browsing.Key) -> str | None:
    """The beginning of a value, without a character that was cut in two; None for binary data."""
    decoder = codecs.getincrementaldecoder("utf-8")()
    try:
        text = decoder.decode(key.preview, final=len(key.preview) == key.size)
    except UnicodeDecodeError:
        return None
    return None if _BINARY.search(text) else text
