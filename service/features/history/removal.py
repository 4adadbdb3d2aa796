"""Deletes rows of the history, and updates its size counters and its record of what is missing.

:mod:`service.features.history.retention` decides what is removed.
"""

import math
from collections.abc import Sequence
from sqlite3 import Connection
from typing import NamedTuple

from service.features.history import rows, shares
from service.features.history.rows import CHANGE_BYTES, KEYS, REVISION_BYTES

SPARED = 10
"""This many of a key's newest revisions go last. Its older revisions are its *surplus*."""
WINDOW = "id > :after AND id <= :last"
"""The revisions that a cursor passes in one step."""
_IS_SURPLUS = f"number <= (SELECT number FROM heads WHERE heads.key = revisions.key) - {SPARED}"
WITHOUT_REVISIONS = "NOT EXISTS (SELECT 1 FROM revisions WHERE revisions.at = changes.at)"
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


class Selection(NamedTuple):
    """The revisions that trimming may consider: those in ``source`` with ids up to ``last``.

    :ivar source: SQL for a table with a WHERE clause.
    :ivar change_bytes: SQL for the bytes that each revision is charged for its change's metadata.
    """

    source: str = "revisions WHERE 1"
    last: float = math.inf
    change_bytes: str = "40"  # about the size of a change without a reason


_ALL_ROWS = Selection()


def surplus_of(*conditions: str) -> list[str]:
    """Extend each SQL condition so that it excludes every key's newest :data:`SPARED` revisions."""
    return [f"{condition} AND {_IS_SURPLUS}" for condition in conditions]


def earlier(window: str, condition: str) -> str:
    """Return an SQL condition that matches the predecessors of some revisions of keys.

    :param window: an SQL condition that selects the revisions to start from.
    :param condition: SQL that tests a predecessor under the alias ``older``. The search through a
        key's revisions stops at the first one that fails this test.
    """
    step = f"""SELECT older.id, older.key, older.previous FROM {{}} AS newer CROSS JOIN revisions
        AS older ON older.at = newer.previous AND older.key = newer.key WHERE {condition}"""
    first = step.format(f"(SELECT key, previous FROM revisions WHERE {window})")
    found = f"found (id, key, previous) AS ({first} UNION ALL {step.format('found')})"
    return f"id IN (WITH RECURSIVE {found} SELECT id FROM found)"


def next_rows(
    connection: Connection, after: int, size_max: int, limit: int, among: Selection = _ALL_ROWS
) -> tuple[int, int]:
    """Find the next batch of revisions to trim, after the id ``after``.

    The batch has at most ``limit`` rows. Only a single row may exceed ``size_max`` bytes.

    :returns: the number of revisions in the batch, and the id of the last one.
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


def remove_revisions(
    connection: Connection,
    conditions: Sequence[str],
    after: int,
    last: int,
    writer: int | None = None,
) -> None:
    """Delete the revisions that meet any SQL condition, and mark their keys' history as incomplete.

    :param after: the value of ``:after`` in the conditions, as ``last`` is that of ``:last``.
    :param writer: the id of the token whose history is trimmed. With None, removing a deleted key's
        last revision marks the earlier history of all keys as incomplete.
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
    delete_changes(
        connection,
        f"at IN (SELECT at FROM removed) AND kind = '{KEYS}' AND (keys = 1 OR {WITHOUT_REVISIONS})",
    )
    connection.execute("DELETE FROM removed")


def remove_change(connection: Connection, index: int, stamp_ms: int) -> None:
    """Delete a non-key change, such as a restore, and mark all earlier history as incomplete."""
    delete_changes(connection, "at = :at", at=index)
    connection.execute(
        "UPDATE history SET floor = ?1, floor_ms = ?2 WHERE floor < ?1", (index, stamp_ms)
    )


def delete_changes(connection: Connection, condition: str, **parameters: int) -> None:
    """Delete the changes that meet an SQL condition, and the ``actors`` rows left unused."""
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
