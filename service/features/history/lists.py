"""Detects that list items may have moved under a write that was planned at an earlier index.

This only says whether a plan is out of date. The web worker decides whether it was safe, so those
rules can change in any release. Changing the ones here requires a new feature level.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Mapping
from functools import cache, partial
from sqlite3 import Connection
from typing import Any, NamedTuple

from msgspec import json

from service.domain.acl.authorizer import Range
from service.features.history import past

_POSITION = re.compile(rb"/(0|[1-9][0-9]{0,8})(?=[/\[]|\Z)|\[(0|[1-9][0-9]{0,8})\]")
_KEY_BYTES_MAX = 1024
_INSIDE = "(key = ?1 OR key >= ?2 AND key < ?3 OR key >= ?4 AND key < ?5)"
"""SQL that matches an item's own key and those below it, given its :func:`_bounds`."""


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
    items = _items(writes, start)
    nearby = {item: (item.name(-1), item.name(), item.name(1)) for item in items}
    edits = _edits(connection, set().union(*nearby.values()), since, seen)
    changed = {path for path in {item.path for item in items} if _changed(connection, path, seen)}
    labels = cache(partial(_unique_labels, connection))
    for item, own in items.items():
        if item.path not in changed and edits.keys().isdisjoint(nearby[item]):
            continue
        moved = _find_resized(connection, item, own, seen)
        if not moved and item.name() in edits:
            moved = _find_replaced(connection, item, edits[item.name()], seen, labels)
        first = item.name(-item.position)  # without an item 0, the numbers are IDs
        if moved and (item.position == 0 or any(_existence(connection, first, seen))):
            return moved
    return None


def find_gap(
    connection: Connection, writes: Mapping[bytes, bool], target: bytes, to: int
) -> bytes | None:
    """Return the item that rolling ``target`` back to an index would add or remove out of order."""
    for item, own in _items(writes, 0).items():
        first = item.name(-item.position)
        if target.startswith(item.name()) and any(_existence(connection, first, to)):
            existed, remains = _effect(connection, item, own)
            neighbor = _select(connection, "1 FROM kv", item.name(1 if existed else -1), "LIMIT 1")
            if existed != remains and (neighbor if existed else item.position and not neighbor):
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


def _find_replaced(
    connection: Connection,
    item: _Item,
    edits: Mapping[bytes, tuple[int, int]],
    seen: int,
    labels: Callable[[Range], set[bytes]],
) -> bytes | None:
    """Return the item if it was added, removed, renamed, or rewritten together with another."""
    name = item.name()
    label = name + b"/name"
    if name in edits or label in edits or len({*_existence(connection, name, seen)}) > 1:
        return name
    siblings = Range.for_prefix(item.path + item.form[:1])
    query = f"""SELECT 1 FROM revisions WHERE at = ?6 AND key >= ?7 AND key < ?8
        AND NOT {_INSIDE} LIMIT 1"""
    # Only a key's first and last edits are examined, so that a busy key doesn't slow this down.
    for at in {at for first, last in edits.values() if first > seen for at in (first, last)}:
        if connection.execute(query, (*_bounds(name), at, *siblings)).fetchall():
            return None if label in labels(siblings) else name
    return None


def _edits(
    connection: Connection, names: set[bytes], since: int, seen: int
) -> dict[bytes, dict[bytes, tuple[int, int]]]:
    """Map items' keys that changed after ``seen`` to their first and last edits after ``since``.

    This takes one query, because writes wait for it and there can be thousands of items.
    """
    query = f"""SELECT unhex(value), heads.key, {past.first_after(":since")}, heads.at
        FROM json_each(:names)
        CROSS JOIN (VALUES ('', '00'), ('2f', '30'), ('5b', '5c')) CROSS JOIN heads ON at > :seen
        AND heads.key >= unhex(value || column1) AND heads.key < unhex(value || column2)"""
    listed = json.encode([name.hex() for name in names]).decode()
    parameters = {"names": listed, "since": since, "seen": seen}
    edits: dict[bytes, dict[bytes, tuple[int, int]]] = defaultdict(dict)
    for name, key, first, last in connection.execute(query, parameters):
        edits[name][key] = first, last
    return edits


def _unique_labels(connection: Connection, items: Range) -> set[bytes]:
    """Return a list's ``name`` keys whose values are unique."""
    query = """SELECT key FROM kv WHERE key >= ? AND key < ? AND substr(key, -5) = ?
        GROUP BY value HAVING count(*) = 1"""
    return {key for (key,) in connection.execute(query, (*items, b"/name"))}


def _bounds(name: bytes) -> list[bytes]:
    return [name + suffix for suffix in (b"", b"/", b"0", b"[", b"\\")]


def _select(connection: Connection, what: str, name: bytes, rest: str) -> list[Any]:
    return connection.execute(f"SELECT {what} WHERE {_INSIDE} {rest}", _bounds(name)).fetchall()


def _changed(connection: Connection, key: bytes, seen: int) -> bool:
    query = "SELECT 1 FROM heads WHERE key = ? AND at > ?"
    return bool(connection.execute(query, (key, seen)).fetchall())


def _existence(connection: Connection, name: bytes, seen: int) -> tuple[bool, bool]:
    """Return whether an item existed at ``seen``, and whether it does now."""
    if _select(connection, "1 FROM kv JOIN heads USING (key)", name, f"AND at <= {seen} LIMIT 1"):
        return True, True
    ranges = [Range.for_key(name), Range.for_prefix(name + b"/"), Range.for_prefix(name + b"[")]
    existed = any(True for _ in past.keys_at(connection, ranges, seen))
    return existed, bool(_select(connection, "1 FROM kv", name, "LIMIT 1"))
