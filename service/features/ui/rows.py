"""Paginated queries for browsing folders, searching keys, and listing locks.

The cost of a page doesn't depend on the size of the store: skipping a folder takes one index
lookup, counts are capped, and searches scan a bounded number of keys. Keys that the client can't
read never affect a result. All functions require an open read transaction.
"""

from collections.abc import Iterator
from contextlib import closing
from sqlite3 import Connection
from typing import NamedTuple

from kvorum.formats.secrets import are_booleans, is_secret_item, item_name_keys, looks_secret
from service.domain.acl.authorizer import Authorizer
from service.domain.acl.rules import READ
from service.domain.keys import truncate_at_separator, upper_bound
from service.store.file_format import to_unsigned
from service.store.rows.scans import PAGE_BYTES

PREVIEW_BYTES = 120
FOLDER_COUNT_MAX = 1_000
SEARCHED_KEYS_MAX = 100_000
SEARCHED_BYTES_MAX = 2 * 1024 * 1024
_ROW_BYTES = 100
"""Fixed cost per row, so that tiny keys also count against the search budget."""
_BYTES_BEFORE_MATCH = 24

_SELECT_SUMMARY = (
    "SELECT flags, substr(value, 1, ?), length(value), modify_index, session FROM kv WHERE key = ?"
)
_SELECT_LOCKED = (
    "SELECT key FROM kv INDEXED BY kv_sessions WHERE session IS NOT NULL AND key >= ? ORDER BY key"
)


class Key(NamedTuple):
    """A key with the first :data:`PREVIEW_BYTES` bytes of its value. ``size`` is in bytes.

    :ivar is_secret_item: whether the key is the value of a list item that's named like a secret.
    """

    name: bytes
    flags: int
    preview: bytes
    size: int
    modify_index: int
    session: str | None
    is_secret_item: bool


class Folder(NamedTuple):
    """A prefix that ends with a slash. ``keys`` counts its keys, up to ``FOLDER_COUNT_MAX + 1``."""

    name: bytes
    keys: int


class Page:
    """One page of a listing of keys and folders, in byte order.

    :param limit: the maximum number of entries. Very long names make a page shorter.
    :ivar next: the key at which the next page starts; None if this is the last page.
    """

    def __init__(self, limit: int) -> None:
        self.entries: list[Key | Folder] = []
        self.next: bytes | None = None
        self._limit = limit
        self._bytes = 0

    def add(self, entry: Key | Folder) -> bool:
        """Add an entry. If the page is full, set ``next`` instead, and return False."""
        if len(self.entries) >= self._limit or self._bytes >= PAGE_BYTES:
            self.next = entry.name
            return False
        self.entries.append(entry)
        self._bytes += len(entry.name)
        return True


def folder(
    connection: Connection, authorizer: Authorizer, prefix: bytes, start: bytes, limit: int
) -> Page:
    """List the keys and folders directly under ``prefix``, starting at the key ``start``."""
    page = Page(limit)
    for entry in _children(connection, authorizer, prefix, start):
        if not page.add(entry):
            break
    return page


def count(connection: Connection, authorizer: Authorizer, prefix: bytes, limit: int) -> int:
    """Count the readable keys under ``prefix``, up to ``limit``."""
    result = 0
    for first, end in authorizer.ranges(prefix):
        result += _count(connection, first, end, limit - result)
    return result


def search(
    connection: Connection,
    authorizer: Authorizer,
    prefix: bytes,
    start: bytes,
    limit: int,
    *,
    part: bytes,
) -> Page:
    """Find keys under ``prefix`` whose names contain ``part``, ignoring ASCII case.

    Each page scans at most :data:`SEARCHED_KEYS_MAX` keys, so an empty page may not be the last.
    """
    page = Page(limit)
    budget = SEARCHED_KEYS_MAX
    for range_start, end in authorizer.ranges(prefix):
        first = max(range_start, start)
        # Stop the scan at the first key beyond the budget, if the range has that many.
        page.next = _key_at(connection, first, end, budget)
        select_sql, bounds = _keys(first, page.next or end)
        statement = f"{select_sql} AND instr(CAST(lower(key) AS BLOB), ?) ORDER BY key"
        with closing(connection.execute(statement, (*bounds, part.lower()))) as matches:
            for (key,) in matches:
                if not page.add(_summary(connection, authorizer, key)):
                    break
        if page.next is not None:
            break
        budget -= _count(connection, first, end, budget)
    return page


def search_with_values(
    connection: Connection,
    authorizer: Authorizer,
    prefix: bytes,
    start: bytes,
    limit: int,
    *,
    part: bytes,
) -> Page:
    """Search key names and values, skipping values that look like secrets.

    Each page scans about :data:`SEARCHED_BYTES_MAX` bytes, so an empty page may not be the last.
    """
    page = Page(limit)
    budget = SEARCHED_BYTES_MAX
    part = part.lower()
    for first, end in authorizer.ranges(prefix):
        select_sql, bounds = _keys(max(first, start), end, "key, coalesce(value, x'')")
        with closing(connection.execute(f"{select_sql} ORDER BY key", bounds)) as result:
            for key, value in result:
                if budget <= 0:
                    page.next = key
                    return page
                budget -= _ROW_BYTES + len(key) + len(value)
                if (match := _match(connection, authorizer, key, value, part)) and not page.add(
                    match
                ):
                    return page
    return page


def _match(
    connection: Connection, authorizer: Authorizer, key: bytes, value: bytes, part: bytes
) -> Key | None:
    if part in key.lower():
        return _summary(connection, authorizer, key)
    if (offset := value.lower().find(part)) < 0:
        return None
    text = value.decode(errors="replace")
    if not are_booleans([text]) and (
        looks_secret(key.decode(errors="replace"), text)
        or _is_secret_item(connection, authorizer, key)
    ):
        return None
    first = max(0, offset - _BYTES_BEFORE_MATCH)
    excerpt = ("…" if first else "") + value[first : first + PREVIEW_BYTES].decode(errors="ignore")
    return _summary(connection, authorizer, key)._replace(preview=excerpt.encode())


def locks(
    connection: Connection, authorizer: Authorizer, prefix: bytes, start: bytes, limit: int
) -> Page:
    """List the locked keys under ``prefix``. The cost grows with the number of locks."""
    page = Page(limit)
    ranges = authorizer.ranges(prefix)
    if not ranges:
        return page
    end = ranges[-1].end
    with closing(connection.execute(_SELECT_LOCKED, (max(ranges[0].start, start),))) as locked:
        for (key,) in locked:
            if end is not None and key >= end:
                break
            if authorizer.allows(READ, "key", key) and not page.add(
                _summary(connection, authorizer, key)
            ):
                break
    return page


def _children(
    connection: Connection, authorizer: Authorizer, prefix: bytes, start: bytes
) -> Iterator[Key | Folder]:
    next_key: bytes | None = start
    for first, end in authorizer.ranges(prefix):
        while (
            next_key is not None
            and (key := _key_at(connection, max(first, next_key), end, 0)) is not None
        ):
            if b"/" in key[len(prefix) :]:
                name = truncate_at_separator(key, prefix, b"/")
                yield Folder(name, count(connection, authorizer, name, FOLDER_COUNT_MAX + 1))
                next_key = upper_bound(name)
            else:
                yield _summary(connection, authorizer, key)
                next_key = key + b"\0"


def _keys(first: bytes, end: bytes | None, columns: str = "key") -> tuple[str, tuple[bytes, ...]]:
    """Return the SQL and parameters that select keys in the range ``[first, end)``."""
    select = f"SELECT {columns} FROM kv WHERE key >= ?"  # noqa: S608  # no user input
    if end is None:
        return select, (first,)
    return f"{select} AND key < ?", (first, end)


def _key_at(connection: Connection, first: bytes, end: bytes | None, offset: int) -> bytes | None:
    select_sql, bounds = _keys(first, end)
    row = connection.execute(
        f"{select_sql} ORDER BY key LIMIT 1 OFFSET ?", (*bounds, offset)
    ).fetchone()
    return row[0] if row else None


def _count(connection: Connection, first: bytes, end: bytes | None, limit: int) -> int:
    select_sql, bounds = _keys(first, end)
    statement = f"SELECT count(*) FROM ({select_sql} LIMIT ?)"  # noqa: S608  # no user input
    return int(connection.execute(statement, (*bounds, limit)).fetchone()[0])


def _summary(connection: Connection, authorizer: Authorizer, key: bytes) -> Key:
    row = connection.execute(_SELECT_SUMMARY, (PREVIEW_BYTES, key)).fetchone()
    flags, preview, size, modify_index, session = row
    return Key(
        name=key,
        flags=to_unsigned(flags),
        preview=preview or b"",
        size=size,
        modify_index=modify_index,
        session=session,
        is_secret_item=_is_secret_item(connection, authorizer, key),
    )


def _is_secret_item(connection: Connection, authorizer: Authorizer, key: bytes) -> bool:
    # Latin-1 preserves every byte.
    name_keys = [name.encode("latin-1") for name in item_name_keys(key.decode("latin-1"))]
    return bool(name_keys) and is_secret_item(
        value
        for name in name_keys
        if authorizer.allows(READ, "key", name)
        for (value,) in connection.execute("SELECT value FROM kv WHERE key = ?", (name,)).fetchall()
    )
