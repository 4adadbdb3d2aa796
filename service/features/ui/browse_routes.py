"""``/v1/ui/tree``, ``/v1/ui/search``, and ``/v1/ui/locks``: paginated key listings.

Results only include keys that the token can read and their parent folders. If the leader is
unreachable, the node serves its local data and sets ``stale`` to true.
"""

import codecs
import re
from collections.abc import Callable
from functools import partial
from sqlite3 import Connection
from typing import Annotated, Any, cast
from urllib.parse import quote

from flask import request

from service.api.acl.guard import checked_in_view, permission
from service.api.native.paging import Limit, Start, encode_cursor
from service.api.native.problems import Problem
from service.api.native.requests import Flag, Prefix, between
from service.api.native.views import NativeBlueprint
from service.api.reads.consistency import read_with_stale_fallback
from service.api.services import request_params, services
from service.domain.acl.authorizer import Authorizer
from service.domain.acl.rules import READ, WRITE
from service.features.ui import rows as browsing
from service.features.ui.documents import Keys, Tree

LIMIT_DEFAULT = 100
LIMIT_MAX = 500
COUNT_MAX = 10_000
SEARCH_BYTES_MAX = 256

_BINARY = re.compile(r"[\x00-\x08\x0e-\x1f]")

Document = dict[str, Any]


blueprint = NativeBlueprint(__name__)

_Limit = Annotated[Limit, between(1, LIMIT_MAX)]
_FILTERED = checked_in_view("Only returns keys that the token can read.")


@blueprint.get("/v1/ui/tree")
@permission(_FILTERED)
def tree(*, prefix: Prefix = b"", start: Start = b"", limit: _Limit = LIMIT_DEFAULT) -> Tree:
    """List a folder."""

    def query(authorizer: Authorizer, connection: Connection) -> Document:
        return {
            **_page(browsing.folder(connection, authorizer, prefix, start, limit)),
            **_count(browsing.count(connection, authorizer, prefix, COUNT_MAX + 1), COUNT_MAX),
            "filtered": not authorizer.allows_all(READ, prefix),
            "writable": authorizer.allows(WRITE, "key", prefix),
        }

    return cast("Tree", _read(query))


@blueprint.get("/v1/ui/search")
@permission(_FILTERED)
def search(
    *,
    q: bytes,
    values: Flag = False,
    prefix: Prefix = b"",
    start: Start = b"",
    limit: _Limit = LIMIT_DEFAULT,
) -> Keys:
    """Search keys by name or value.

    :param q: the substring to search for. ASCII letters match case-insensitively.
    :param values: also search values, except those that look like secrets. The preview of a
        matching value starts near the match.
    """
    if not 0 < len(q) <= SEARCH_BYTES_MAX:
        raise Problem(400, f"q has {len(q)} bytes; expected 1 to {SEARCH_BYTES_MAX}")
    find = browsing.search_with_values if values else browsing.search
    return _read(lambda authorizer, db: _page(find(db, authorizer, prefix, start, limit, part=q)))


@blueprint.get("/v1/ui/locks")
@permission(_FILTERED)
def locks(*, prefix: Prefix = b"", start: Start = b"", limit: _Limit = LIMIT_DEFAULT) -> Keys:
    """List locked keys."""
    return _read(lambda authorizer, db: _page(browsing.locks(db, authorizer, prefix, start, limit)))


def _read(read: Callable[[Authorizer, Connection], Document]) -> Keys:
    token = partial(services().permissions.token, request.environ)
    as_client = partial(services().access.reads.in_transaction_as, token, read)
    result, stale = read_with_stale_fallback(services().backend, request_params(), as_client)
    return cast("Keys", result | {"stale": stale})


def _page(page: browsing.Page) -> Document:
    return {
        "entries": [_entry(entry) for entry in page.entries],
        "next": encode_cursor(page.next),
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
        "flags": str(entry.flags),  # JavaScript would round a 64-bit number
        "modify_index": entry.modify_index,
        "session": entry.session,
        **({"secret_item": True} if entry.is_secret_item else {}),
    }


def _count(result: int, maximum: int) -> Document:
    return {"count": min(result, maximum), "more": result > maximum}


def _preview(key: browsing.Key) -> str | None:
    """Decode the value preview, dropping any truncated character. Return None for binary data."""
    decoder = codecs.getincrementaldecoder("utf-8")()
    try:
        text = decoder.decode(key.preview, final=len(key.preview) == key.size)
    except UnicodeDecodeError:
        return None
    return None if _BINARY.search(text) else text
