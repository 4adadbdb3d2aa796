"""Removes the history that is too old or too large, a bounded part with each log entry.

Of each key, the oldest revisions always go first. So the remaining ones have no gap.

* **Age.** When a revision is older than the limit, its old value is removed, and so is the revision
  that wrote this value. The revision itself stays until it is replaced, because it says who wrote
  the next value.
* **Size.** The writer with the largest share loses values, or whole revisions if its values are
  small. A cursor passes each of its revisions once, and takes the *surplus*: those of the same key
  that are not among the newest :data:`SPARED`. Only when the cursor is at the end do the oldest go.
  Feature level 4 has no shares, and always removes whole revisions.
"""

import math
from collections.abc import Sequence
from sqlite3 import Connection
from typing import NamedTuple

from service.features.history import rows, shares
from service.features.history.rows import CHANGE_BYTES, KEYS, REVISION_BYTES, Ledger

SPARED = 10
VALUES_PER_RECORD = 3
"""A writer loses only values while they need this many times the space of its records. If all
values went first, a full history could not even undo the last change.
"""
ROWS_MAX, BYTES_MAX = 4_096, 32 * 1024 * 1024
"""About this much is removed by one entry, so that other writes don't wait long. All nodes need the
same numbers, so a change needs a new feature level.
"""
SLACK_BYTES, SLACK_MS = 512 * 1024, 1_000
DAY_MS = 24 * 3_600_000

_WINDOW = "id > :after AND id <= :last"
_IS_SURPLUS = f"number <= (SELECT number FROM heads WHERE heads.key = revisions.key) - {SPARED}"
_REPLACED = f"""id IN (
    SELECT older.id FROM (SELECT key, previous FROM revisions WHERE {_WINDOW}) AS newer
    CROSS JOIN revisions AS older ON older.at = newer.previous AND older.key = newer.key
    UNION SELECT id FROM revisions WHERE {_WINDOW} AND deleted
)"""
_WITHOUT_REVISIONS = "NOT EXISTS (SELECT 1 FROM revisions WHERE revisions.at = changes.at)"
_FIRST_OF_OTHER_KIND = (
    f"SELECT at, stamp_ms FROM changes WHERE kind != '{KEYS}' AND {_WITHOUT_REVISIONS}"
    " ORDER BY at LIMIT 1"
)
_OLD_ATTACHMENTS = (
    "SELECT at FROM (SELECT at, stamp_ms FROM attachments ORDER BY at LIMIT 32) WHERE stamp_ms < ?"
)


class _Rows(NamedTuple):
    """Some revisions, up to the id ``last``. The texts are SQL."""

    source: str = "revisions WHERE 1"
    last: float = math.inf
    change_bytes: str = "40"  # about the size of a change without a reason


_ALL_ROWS = _Rows()
_PART_OF_CHANGE = f"(SELECT ({CHANGE_BYTES}) / keys FROM changes WHERE at = revisions.at)"


def is_due(now_ms: int, connection: Connection, *, urgent: bool = False) -> bool:
    """Whether :func:`trim` would remove something.

    :param urgent: ignore what the writes of a moment can have caused.
    """
    ledger = rows.read_ledger(connection)
    before_ms = now_ms - ledger.days * DAY_MS - (SLACK_MS if urgent else 0)
    other = connection.execute(_FIRST_OF_OTHER_KIND).fetchone()
    return (
        ledger.bytes > ledger.bytes_max + (SLACK_BYTES if urgent else 0)
        or (other is not None and other[1] < before_ms)
        or _last_older(connection, ledger.aged, before_ms, 1) > 0
        or (
            rows.has_shares(connection)
            and bool(connection.execute(_OLD_ATTACHMENTS, (before_ms,)).fetchall())
        )
    )


def trim(connection: Connection, now_ms: int) -> None:
    """Remove a part of what is over the limits.

    :param now_ms: the time in milliseconds since 1970; 0 to ignore the age.
    """
    _trim_by_age(connection, now_ms - rows.read_ledger(connection).days * DAY_MS)
    ledger = rows.read_ledger(connection)
    if ledger.bytes > ledger.bytes_max and rows.has_shares(connection):
        _trim_shares(connection, ledger.bytes_max)
        return
    target, budget = max(ledger.bytes_max, ledger.bytes - BYTES_MAX), ROWS_MAX
    while budget > 0 and ledger.bytes > target:
        budget -= _trim_by_size(connection, ledger, ledger.bytes - target, budget)
        ledger = rows.read_ledger(connection)


def drop_values(connection: Connection, condition: str, parameters: dict[str, object]) -> int:
    """Remove the old values of the revisions that meet an SQL condition. Return their number."""
    where = f"WHERE old IS NOT NULL AND {condition}"
    shares.add_revisions(connection, f"revisions {where}", parameters, "0", "-length(old)")
    connection.execute(
        "UPDATE history SET bytes = bytes"
        f" - (SELECT coalesce(sum(length(old)), 0) FROM revisions {where})",
        parameters,
    )
    return connection.execute(f"UPDATE revisions SET old = NULL {where}", parameters).rowcount


def _trim_by_age(connection: Connection, before_ms: int) -> None:
    if rows.has_shares(connection):
        query = f"DELETE FROM attachments WHERE at IN ({_OLD_ATTACHMENTS})"
        connection.execute(query, (before_ms,))
    aged = rows.read_ledger(connection).aged
    if _last_older(connection, aged, before_ms, 1):
        last = _last_older(connection, aged, before_ms, ROWS_MAX)
        connection.execute("UPDATE history SET aged = ?", (last,))
        _remove(connection, [_REPLACED], aged, last)
        drop_values(connection, _WINDOW, {"after": aged, "last": last})
    for _ in range(ROWS_MAX // 16):
        other = connection.execute(_FIRST_OF_OTHER_KIND).fetchone()
        if other is None or other[1] >= before_ms:
            return
        _remove_change(connection, *other)


def _last_older(connection: Connection, after: int, before_ms: int, limit: int) -> int:
    """Of the next revisions, find the last one up to which all are older than a time; 0 if
    there is none. So a leader whose clock was late can't make revisions expire before earlier ones.
    """
    last, newer = connection.execute(
        "SELECT max(id), min(id) FILTER (WHERE stamp_ms >= ?) FROM"
        " (SELECT id, at FROM revisions WHERE id > ? ORDER BY id LIMIT ?) JOIN changes USING (at)",
        (before_ms, after, limit),
    ).fetchone()
    if newer is not None:
        query = "SELECT max(id) FROM revisions WHERE id > ? AND id < ?"
        (last,) = connection.execute(query, (after, newer)).fetchone()
    return int(last or 0)


def _trim_shares(connection: Connection, bytes_max: int) -> None:
    end, budget, target = shares.count(connection, 4 * ROWS_MAX), ROWS_MAX, bytes_max
    connection.execute("DELETE FROM writers WHERE id AND NOT record_bytes")
    while budget > 0:
        found = connection.execute(
            "SELECT id, record_bytes + value_bytes AS size,"
            f" value_bytes - {VALUES_PER_RECORD} * record_bytes FROM writers ORDER BY size DESC, id"
        ).fetchall()
        sizes = [size for _, size, _ in found] + [0]
        target = max(target, sum(sizes) - BYTES_MAX)
        # The largest share must not fall far below the second one.
        excess = min(sum(sizes) - target, sizes[0] - sizes[1] * 15 // 16)
        if excess <= 0:
            return
        for writer, _, values in found:
            share = _Share(connection, writer, end, budget, is_alone=not sizes[1])
            work = share.trim_values(min(excess, values)) if values > 0 else 0
            if work := work or share.trim_records(excess):
                break
        budget -= work + 16


class _Share:
    """One step at the expense of a writer. Its methods remove about ``excess`` bytes at most, and
    return their work in rows; 0 if there was nothing to remove.

    :param end: the id of the last counted revision.
    :param limit: the most revisions to look at.
    """

    def __init__(
        self, connection: Connection, writer: int, end: int, limit: int, *, is_alone: bool
    ) -> None:
        self._connection, self._writer, self._end, self._limit = connection, writer, end, limit
        self._is_alone = is_alone
        self._is_own = f"coalesce((SELECT writer FROM charges WHERE id = older.id), 0) = {writer:d}"
        self._own = f"charges CROSS JOIN revisions USING (id) WHERE writer = {writer:d}"
        self._window = f"id IN (SELECT id FROM charges WHERE writer = {writer:d} AND {_WINDOW})"
        if is_alone:
            self._is_own, self._own, self._window = "1", "revisions WHERE 1", _WINDOW
        elif not writer:
            free = "id NOT IN (SELECT id FROM charges)"
            self._own, self._window = f"revisions WHERE {free}", f"{_WINDOW} AND {free}"

    def trim_values(self, excess: int) -> int:
        """Remove old values, and keep who has changed which key."""
        count, after, last = self._advance("surplus_values", excess)
        is_kept = "(older.old IS NOT NULL OR older.old_flags IS NULL)"
        spared = _earlier(self._window, f"older.id <= :after AND {self._is_own} AND {is_kept}")
        conditions = [f"{one} AND {_IS_SURPLUS}" for one in (spared, self._window)]
        if not count:
            change = "UPDATE attachments SET value_bytes = 0"
            if self._trim_attachment(change, "value_bytes", self._next_index("oldest_values")):
                return 1
            count, after, last = self._advance("oldest_values", excess)
            conditions = [self._window]
        for condition in conditions:
            drop_values(self._connection, condition, {"after": after, "last": last})
        return count

    def trim_records(self, excess: int) -> int:
        """Remove revisions. They take the earlier ones of their keys along, to leave no gap."""
        count, after, last = self._advance("surplus_records", excess)
        earlier = _earlier(self._window, f"(older.id <= :after OR NOT {self._is_own})")
        conditions = [f"{one} AND {_IS_SURPLUS}" for one in (earlier, self._window)]
        if not count:
            if self._trim_other_kind(self._next_index("oldest_records")):
                return 1
            count, after, last = self._advance("oldest_records", excess)
            conditions = [self._window] if self._is_alone else [earlier, self._window]
        _remove(self._connection, conditions, after, last, self._writer)
        return count

    def _trim_other_kind(self, before: float) -> bool:
        """Remove the oldest attachment or change without revisions, if it is before an index."""
        found = self._connection.execute(
            "SELECT at, stamp_ms, kind, prefix FROM changes INDEXED BY changes_of_other_kinds"
            f" WHERE kind != '{KEYS}' AND at < ? AND coalesce(actor, 0) = ?"
            f" AND {_WITHOUT_REVISIONS} ORDER BY at LIMIT 1",
            (before, self._writer),
        ).fetchone()
        if self._trim_attachment(
            "DELETE FROM attachments", "record_bytes", found[0] if found else before
        ):
            return True
        if found is None:
            return False
        index, stamp_ms, kind, prefix = found
        if kind == "restore":
            _remove_change(self._connection, index, stamp_ms)
        else:  # only the lists that have shown the change become incomplete
            _delete_changes(self._connection, "at = :at", at=index)
            shares.forget(self._connection, self._writer, [(prefix or b"", index)])
        return True

    def _trim_attachment(self, change: str, column: str, before: float) -> int:
        oldest = f"SELECT min(at) FROM attachments WHERE writer = ? AND at < ? AND {column}"
        statement = f"{change} WHERE at = ({oldest})"
        return self._connection.execute(statement, (self._writer, before)).rowcount

    def _next_index(self, cursor: str) -> float:
        after = f"SELECT {cursor} FROM writers WHERE id = ?"
        query = f"SELECT at FROM {self._own} AND id > ({after}) ORDER BY id LIMIT 1"
        found = self._connection.execute(query, (self._writer,)).fetchone()
        return int(found[0]) if found else math.inf

    def _advance(self, cursor: str, excess: int) -> tuple[int, int, int]:
        """Move a cursor. Return the number of passed revisions, and its old and new position."""
        connection, where = self._connection, f"WHERE id = {self._writer:d}"
        after, end = connection.execute(
            f"SELECT {cursor}, min(?, (SELECT coalesce(max(id), 0) FROM revisions))"
            f" FROM writers {where}",
            (self._end,),
        ).fetchone()
        among = _Rows(self._own, end)
        if cursor == "oldest_records":  # only here is the exact size worth its time
            among = among._replace(change_bytes=_PART_OF_CHANGE)
        count, last = _next_rows(connection, after, excess, self._limit, among)
        connection.execute(f"UPDATE writers SET {cursor} = ? {where}", (last or end,))
        return count, after, last


def _trim_by_size(connection: Connection, ledger: Ledger, excess: int, limit: int) -> int:
    """At level 4, remove about ``excess`` bytes at most. Return the work, in rows."""
    count, last = _next_rows(connection, ledger.swept, excess, limit)
    if count:
        connection.execute("UPDATE history SET swept = ?", (last,))
        spared = _earlier(_WINDOW, "older.id <= :after")
        surplus = [f"{one} AND {_IS_SURPLUS}" for one in (spared, _WINDOW)]
        _remove(connection, surplus, ledger.swept, last)
        return count + 16
    other = connection.execute(_FIRST_OF_OTHER_KIND).fetchone()
    (oldest,) = connection.execute("SELECT min(at) FROM revisions").fetchone()
    if other is not None and (oldest is None or other[0] < oldest):
        _remove_change(connection, *other)
        return 16
    count, last = _next_rows(connection, 0, excess, limit)
    _remove(connection, [_WINDOW], 0, last)
    return count + 16


def _earlier(window: str, condition: str) -> str:
    """SQL for the revisions that precede some others, as long as ``older`` meets a condition."""
    step = f"""SELECT older.id, older.key, older.previous FROM {{}} AS newer CROSS JOIN revisions
        AS older ON older.at = newer.previous AND older.key = newer.key WHERE {condition}"""
    first = step.format(f"(SELECT key, previous FROM revisions WHERE {window})")
    found = f"found (id, key, previous) AS ({first} UNION ALL {step.format('found')})"
    return f"id IN (WITH RECURSIVE {found} SELECT id FROM found)"


def _next_rows(
    connection: Connection,
    after: int,
    size_max: int,
    limit: int,
    among: _Rows = _ALL_ROWS,
) -> tuple[int, int]:
    """Select the revisions after an id: at least one, and otherwise no more than a size.

    :returns: their number, and the last id.
    """
    while True:
        count, last, size = connection.execute(
            "SELECT count(*), max(id), total(size) FROM"
            f" (SELECT id, {REVISION_BYTES} + {among.change_bytes} AS size FROM {among.source}"
            " AND id > ? AND id <= ? ORDER BY id LIMIT ?)",
            (after, among.last, limit),
        ).fetchone()
        if size <= size_max or count <= 1:
            return count, last or 0
        limit = max(1, int(count * size_max / size))


def _remove(
    connection: Connection,
    conditions: Sequence[str],
    after: int,
    last: int,
    writer: int | None = None,
) -> None:
    """Remove the revisions that meet an SQL condition, and note what is unknown from now on.

    :param writer: who makes room; None if the floor may rise for all keys.
    """
    connection.execute(
        "CREATE TEMP TABLE IF NOT EXISTS removed"
        " (id INTEGER PRIMARY KEY, at, key, deleted, size, record)"
    )
    for condition in conditions:
        connection.execute(
            f"INSERT INTO removed SELECT id, at, key, deleted, {REVISION_BYTES},"
            f" {rows.RECORD_BYTES} FROM revisions WHERE {condition}",
            {"after": after, "last": last},
        )
    if writer is None:
        connection.execute(_RAISE_FLOOR)
    else:
        shares.forget(connection, writer, connection.execute(f"SELECT key, at FROM {_FORGOTTEN}"))
    shares.add_revisions(connection, "removed WHERE 1", {}, "-record", "record - size")
    for statement in _REMOVAL + (_REMOVAL_FROM_SHARES if rows.has_shares(connection) else ()):
        connection.execute(statement)
    _delete_changes(
        connection,
        f"at IN (SELECT at FROM removed) AND kind = '{KEYS}'"
        f" AND (keys = 1 OR {_WITHOUT_REVISIONS})",
    )
    connection.execute("DELETE FROM removed")


_FORGOTTEN = "removed CROSS JOIN heads USING (key, at) WHERE deleted"
"""The deleted keys that have no revision left."""
_RAISE_FLOOR = f"""UPDATE history SET floor = at, floor_ms = stamp_ms FROM changes
    WHERE at = (SELECT max(at) FROM {_FORGOTTEN}) AND at > floor"""
_REMOVAL = (
    "DELETE FROM revisions WHERE id IN (SELECT id FROM removed)",
    # Each key has a head, so this inserts nothing. It is twice as fast as an UPDATE with a join.
    """INSERT INTO heads SELECT key, 0, 0, at FROM removed ORDER BY id
       ON CONFLICT (key) DO UPDATE SET trimmed = excluded.trimmed""",
    f"DELETE FROM heads WHERE key IN (SELECT key FROM {_FORGOTTEN})",
    # SQLite gives the ids of the newest rows to later rows, so the cursors must stay before them.
    """UPDATE history SET bytes = bytes - size, trimmed = max(trimmed, at),
           swept = min(swept, last), aged = min(aged, last)
       FROM (SELECT coalesce(sum(size), 0) AS size, coalesce(max(at), 0) AS at FROM removed),
           (SELECT coalesce(max(id), 0) AS last FROM revisions)""",
)
_REMOVAL_FROM_SHARES = (
    "DELETE FROM charges WHERE EXISTS (SELECT 1 FROM charges) AND id IN (SELECT id FROM removed)",
    """UPDATE writers SET surplus_values = min(surplus_values, last),
           oldest_values = min(oldest_values, last), surplus_records = min(surplus_records, last),
           oldest_records = min(oldest_records, last)
       FROM (SELECT coalesce((SELECT max(id) FROM revisions), 0) AS last)
       WHERE last < (SELECT max(id) FROM removed)""",
)


def _remove_change(connection: Connection, index: int, stamp_ms: int) -> None:
    """Remove a change that is not a change of keys."""
    _delete_changes(connection, "at = :at", at=index)
    connection.execute(
        "UPDATE history SET floor = ?1, floor_ms = ?2 WHERE floor < ?1", (index, stamp_ms)
    )


def _delete_changes(connection: Connection, condition: str, **parameters: int) -> None:
    shares.add_changes(connection, condition, parameters, -1)
    size, actors = connection.execute(
        f"SELECT coalesce(sum({CHANGE_BYTES}), 0), json_group_array(DISTINCT actor) FROM changes"
        f" WHERE {condition}",
        parameters,
    ).fetchone()
    connection.execute(f"DELETE FROM changes WHERE {condition}", parameters)
    connection.execute("UPDATE history SET bytes = bytes - ?", (size,))
    connection.execute(
        "DELETE FROM actors WHERE id IN (SELECT value FROM json_each(?))"
        " AND NOT EXISTS (SELECT 1 FROM changes WHERE actor = actors.id)",
        (actors,),
    )
