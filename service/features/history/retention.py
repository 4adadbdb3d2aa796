"""Removes the history that is too old or too large, a bounded part with each log entry.

Of each key, the oldest revisions always go first. So the remaining ones have no gap.

* **Age.** When a revision is older than the limit, its old value is removed, and so is the revision
  that wrote this value. The revision itself stays until it is replaced, because it says who wrote
  the next value.
* **Size.** A cursor passes each revision once, and removes the revisions of its key that are not
  among the newest :data:`SPARED`. Only when the cursor is at the end do the oldest revisions go.
"""

from collections.abc import Sequence
from sqlite3 import Connection

from service.features.history import rows
from service.features.history.rows import CHANGE_BYTES, KEYS, REVISION_BYTES, Ledger

SPARED = 10
ROWS_MAX, BYTES_MAX = 4_096, 32 * 1024 * 1024
"""About this much is removed by one entry, so that other writes don't wait long. All nodes need the
same numbers, so a change needs a new feature level.
"""
SLACK_BYTES, SLACK_MS = 512 * 1024, 1_000
DAY_MS = 24 * 3_600_000

_WINDOW = "id > :after AND id <= :last"
_IS_SURPLUS = f"number <= (SELECT number FROM heads WHERE heads.key = revisions.key) - {SPARED}"
_BEFORE_WINDOW = """id IN (
    WITH RECURSIVE found (id, key, previous) AS (
        SELECT older.id, older.key, older.previous FROM revisions AS newer
        CROSS JOIN revisions AS older ON older.at = newer.previous AND older.key = newer.key
        WHERE newer.id > :after AND newer.id <= :last AND older.id <= :after
        UNION ALL
        SELECT older.id, older.key, older.previous FROM found
        CROSS JOIN revisions AS older ON older.at = found.previous AND older.key = found.key
    ) SELECT id FROM found
)"""
"""The revisions that the cursor has spared earlier, if their key was written again."""
_SURPLUS = (f"{_BEFORE_WINDOW} AND {_IS_SURPLUS}", f"{_WINDOW} AND {_IS_SURPLUS}")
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
    )


def trim(connection: Connection, now_ms: int) -> None:
    """Remove a part of what is over the limits.

    :param now_ms: the time in milliseconds since 1970; 0 to ignore the age.
    """
    _trim_by_age(connection, now_ms - rows.read_ledger(connection).days * DAY_MS)
    ledger = rows.read_ledger(connection)
    target, budget = max(ledger.bytes_max, ledger.bytes - BYTES_MAX), ROWS_MAX
    while budget > 0 and ledger.bytes > target:
        budget -= _trim_by_size(connection, ledger, ledger.bytes - target, budget)
        ledger = rows.read_ledger(connection)


def drop_values(connection: Connection, condition: str, parameters: dict[str, object]) -> int:
    """Remove the old values of the revisions that meet an SQL condition. Return their number."""
    where = f"WHERE old IS NOT NULL AND {condition}"
    connection.execute(
        "UPDATE history SET bytes = bytes"
        f" - (SELECT coalesce(sum(length(old)), 0) FROM revisions {where})",
        parameters,
    )
    return connection.execute(f"UPDATE revisions SET old = NULL {where}", parameters).rowcount


def _trim_by_age(connection: Connection, before_ms: int) -> None:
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


def _trim_by_size(connection: Connection, ledger: Ledger, excess: int, limit: int) -> int:
    """Remove about ``excess`` bytes at most. Return the work that this took, in rows."""
    count, last = _next_rows(connection, ledger.swept, excess, limit)
    if count:
        connection.execute("UPDATE history SET swept = ?", (last,))
        _remove(connection, _SURPLUS, ledger.swept, last)
        return count + 16
    other = connection.execute(_FIRST_OF_OTHER_KIND).fetchone()
    (oldest,) = connection.execute("SELECT min(at) FROM revisions").fetchone()
    if other is not None and (oldest is None or other[0] < oldest):
        _remove_change(connection, *other)
        return 16
    count, last = _next_rows(connection, 0, excess, limit)
    _remove(connection, [_WINDOW], 0, last)
    return count + 16


def _next_rows(connection: Connection, after: int, size_max: int, limit: int) -> tuple[int, int]:
    """Select the revisions after an id: at least one, and otherwise no more than a size.

    :returns: their number, and the last id.
    """
    while True:
        count, last, size = connection.execute(
            "SELECT count(*), max(id), total(size) FROM"
            f" (SELECT id, {REVISION_BYTES} + 40 AS size FROM revisions WHERE id > ? ORDER BY id"
            " LIMIT ?)",  # a change without a reason has about 40 bytes
            (after, limit),
        ).fetchone()
        if size <= size_max or count <= 1:
            return count, last or 0
        limit = max(1, int(count * size_max / size))


def _remove(connection: Connection, conditions: Sequence[str], after: int, last: int) -> None:
    """Remove the revisions that meet an SQL condition, and note what is unknown from now on."""
    connection.execute(
        "CREATE TEMP TABLE IF NOT EXISTS removed (id INTEGER PRIMARY KEY, at, key, deleted, size)"
    )
    for condition in conditions:
        connection.execute(
            f"INSERT INTO removed SELECT id, at, key, deleted, {REVISION_BYTES} FROM revisions"
            f" WHERE {condition}",
            {"after": after, "last": last},
        )
    for statement in _REMOVAL:
        connection.execute(statement)
    _delete_changes(
        connection,
        f"at IN (SELECT at FROM removed) AND kind = '{KEYS}'"
        f" AND (keys = 1 OR {_WITHOUT_REVISIONS})",
    )
    connection.execute("DELETE FROM removed")


_FORGOTTEN = "removed CROSS JOIN heads USING (key, at) WHERE deleted"
"""The deleted keys that have no revision left."""
_REMOVAL = (
    "DELETE FROM revisions WHERE id IN (SELECT id FROM removed)",
    # Each key has a head, so this inserts nothing. It is twice as fast as an UPDATE with a join.
    """INSERT INTO heads SELECT key, 0, 0, at FROM removed ORDER BY id
       ON CONFLICT (key) DO UPDATE SET trimmed = excluded.trimmed""",
    f"""UPDATE history SET floor = at, floor_ms = stamp_ms FROM changes
        WHERE at = (SELECT max(at) FROM {_FORGOTTEN}) AND at > floor""",
    f"DELETE FROM heads WHERE key IN (SELECT key FROM {_FORGOTTEN})",
    # SQLite gives the ids of the newest rows to later rows, so the cursors must stay before them.
    """UPDATE history SET bytes = bytes - size, trimmed = max(trimmed, at),
           swept = min(swept, last), aged = min(aged, last)
       FROM (SELECT coalesce(sum(size), 0) AS size, coalesce(max(at), 0) AS at FROM removed),
           (SELECT coalesce(max(id), 0) AS last FROM revisions)""",
)


def _remove_change(connection: Connection, index: int, stamp_ms: int) -> None:
    """Remove a change that is not a change of keys."""
    _delete_changes(connection, "at = ?", index)
    connection.execute(
        "UPDATE history SET floor = ?1, floor_ms = ?2 WHERE floor < ?1", (index, stamp_ms)
    )


def _delete_changes(connection: Connection, condition: str, *parameters: int) -> None:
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
