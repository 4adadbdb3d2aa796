"""Detects that list items may have moved under a write that was planned at an earlier index.

This only says whether a plan is out of date. The web worker decides whether it was safe, so those
rules can change in any release. Changing the ones here requires a new feature level.
"""

import re
from collections import defaultdict
from collections.abc import Mapping
from sqlite3 import Connection
from typing import Any, NamedTuple

from service.domain.acl.authorizer import Range
from service.features.history import past

_POSITION = re.compile(rb"/(0|[1-9][0-9]{0,8})(?=[/\[]|\Z)|\[(0|[1-9][0-9]{0,8})\]")
_KEY_BYTES_MAX = 1024


class _Item(NamedTuple):
    path: bytes
    form: bytes
    position: int

    def name(self, offset: int = 0) -> bytes:
        return self.path + self.form % (self.position + offset)


def find_moved(
    connection: Connection, writes: Mapping[bytes, bool], since: int, seen: int, start: int = 0
) -> bytes | None:
    """Return a list item that no longer fits the writes because of a change after ``seen``.

    :param writes: whether each written key will exist.
    :param since: the index at which the writes were known to fit, up to ``seen``. A key that was
        edited in between is a busy field, which says nothing about where its item is.
    :param start: ignore positions within this many bytes of a key's start.
    """
    for item, own in _items(writes, start).items():
        moved = _find_resized(connection, item, own, seen) or _find_replaced(
            connection, item, since, seen
        )
        first = item.name(-item.position)  # without an item 0, the numbers are IDs
        if moved and (item.position == 0 or any(_existence(connection, first, seen))):
            return moved
    return None


def find_gap(connection: Connection, writes: Mapping[bytes, bool], target: bytes) -> bytes | None:
    """Return the item in a rollback's ``target`` that it would add or remove out of order."""

    def exists(name: bytes) -> bool:
        return bool(_select(connection, "1 FROM kv", name, "LIMIT 1"))

    for item, own in _items(writes, 0).items():
        if target.startswith(item.name()) and exists(item.name(-item.position)):
            existed, remains = _effect(connection, item, own)
            if existed != remains and (
                exists(item.name(1)) if existed else not exists(item.name(-1))
            ):
                return item.name()
    return None


def _items(writes: Mapping[bytes, bool], start: int) -> dict[_Item, dict[bytes, bool]]:
    items: dict[_Item, dict[bytes, bool]] = defaultdict(dict)
    for key, exists in writes.items():
        for match in _POSITION.finditer(key, start) if len(key) <= _KEY_BYTES_MAX else ():
            form = b"/%d" if match[1] else b"[%d]"
            items[_Item(key[: match.start()], form, int(match[1] or match[2]))][key] = exists
    return items


def _effect(connection: Connection, item: _Item, own: Mapping[bytes, bool]) -> tuple[bool, bool]:
    """Return whether an item exists before and after its writes."""
    stored = _select(connection, "key FROM kv", item.name(), f"LIMIT {len(own) + 1}")
    return bool(stored), any(own.values()) or any(key not in own for (key,) in stored)


def _find_resized(
    connection: Connection, item: _Item, own: Mapping[bytes, bool], seen: int
) -> bytes | None:
    """Return the neighbor that makes adding or removing an item leave a gap."""
    existed, remains = _effect(connection, item, own)
    if existed == remains:
        return None
    if _changed(connection, item.path, seen):
        return item.path
    if remains and item.position and _existence(connection, item.name(-1), seen) == (True, False):
        return item.name(-1)
    if not remains and _existence(connection, item.name(1), seen) == (False, True):
        return item.name(1)
    return None


def _find_replaced(connection: Connection, item: _Item, since: int, seen: int) -> bytes | None:
    """Return the item if it was added, removed, renamed, or rewritten together with another."""
    name = item.name()
    columns = f"key, {past.first_after(':since')} FROM heads"
    if not (edits := _select(connection, columns, name, f"AND at > {seen}", since=since)):
        return None
    label = name + b"/name"
    if len({*_existence(connection, name, seen)}) > 1 or any(k in (name, label) for k, _ in edits):
        return name
    siblings = Range.for_prefix(item.path + item.form[:1])
    query = (
        "SELECT count(*) = 1 FROM kv WHERE key >= ? AND key < ? AND substr(key, -5) = ?"
        " AND value = (SELECT value FROM kv WHERE key = ?)"
    )
    inside, parameters = past.range_condition(_ranges(name))
    for at in {at for _, at in edits if at > seen}:
        if connection.execute(
            f"SELECT 1 FROM revisions WHERE at = :at AND key >= :low AND key < :high"
            f" AND NOT {inside} LIMIT 1",
            parameters | {"at": at, "low": siblings.start, "high": siblings.end},
        ).fetchall():
            is_named = connection.execute(query, (*siblings, b"/name", label)).fetchone()[0]
            return None if is_named else name
    return None


def _ranges(name: bytes) -> list[Range]:
    return [Range.for_key(name), Range.for_prefix(name + b"/"), Range.for_prefix(name + b"[")]


def _select(connection: Connection, what: str, name: bytes, rest: str, **more: int) -> list[Any]:
    condition, parameters = past.range_condition(_ranges(name))
    query = f"SELECT {what} WHERE {condition} {rest}"
    return connection.execute(query, parameters | more).fetchall()


def _changed(connection: Connection, key: bytes, seen: int) -> bool:
    query = "SELECT 1 FROM heads WHERE key = ? AND at > ?"
    return bool(connection.execute(query, (key, seen)).fetchall())


def _existence(connection: Connection, name: bytes, seen: int) -> tuple[bool, bool]:
    """Return whether an item existed at ``seen``, and whether it does now."""
    existed = any(True for _ in past.keys_at(connection, _ranges(name), seen))
    return existed, bool(_select(connection, "1 FROM kv", name, "LIMIT 1"))
