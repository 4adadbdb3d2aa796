"""Per-writer accounting of history usage, and watermarks for trimmed keys.

Each change and its revisions are charged to one *writer*, stored in ``changes.actor``. A writer's
total is its *share*, and the largest shares are trimmed first.

A writer is normally a token's ID in the ``actors`` table. When a TTL or session expires, the
deletion is charged to the token that wrote the values. It's stored as the bitwise complement
(``~id``) so that the history doesn't show that token as the author.

New changes are counted as they're applied. After a restore, all existing changes form a *backlog*,
which is recounted in batches before trimming resumes.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from itertools import groupby
from operator import itemgetter
from sqlite3 import Connection
from typing import NamedTuple

from msgspec import json

from service.domain.keys import common_prefix
from service.features.history.rows import CHANGE_BYTES, RECORD_BYTES

FORGOTTEN_MAX, FORGOTTEN_BYTES_MAX = 512, 256
"""Limits for the ``forgotten`` table: prefixes per writer, and bytes per prefix."""
FORGOTTEN_TOTAL_MAX = 4_096
"""The prefix limit across all writers, from feature level 7."""
ADD = """ON CONFLICT (id) DO UPDATE SET record_bytes = record_bytes + excluded.record_bytes,
    value_bytes = value_bytes + excluded.value_bytes"""
INSERT = "INSERT INTO writers (id, record_bytes, value_bytes)"

NO_FLATTENING = "LIMIT -1 OFFSET 0"
"""Keeps SQLite from flattening a subquery in :func:`add`, which would sort entire values."""

NO_TOKEN, UNKNOWN, SEVERAL = 0, 1, 2
"""Reserved writer IDs that aren't tokens.

An expiration is charged to ``UNKNOWN`` if the original writer is no longer known, or to ``SEVERAL``
if there's more than one. Charging ``NO_TOKEN`` would let a token use expiring keys to evict the
history from before ACLs were enabled.
"""
_COMPACTED = 3
"""The writer ID for ``forgotten`` rows that were merged across writers. It's never charged."""
_DELETE_BELOW_FLOOR = "DELETE FROM forgotten WHERE at <= (SELECT floor FROM history)"
_BACKLOG = "SELECT coalesce(max(modify_index), 0) FROM table_indexes WHERE name = 'uncounted'"
_EXPIRATION_WRITER = f"""coalesce((
    SELECT coalesce(~actors.id, {NO_TOKEN}) FROM changes AS written
    LEFT JOIN actors ON actors.id = written.actor WHERE written.at = {{}}
), iif(EXISTS (SELECT 1 FROM actors), {UNKNOWN}, {NO_TOKEN}))"""
"""SQL template for the writer to charge when the value written at a given index expires."""
_ASSIGN = f"""
    UPDATE changes SET actor = (
        SELECT CASE WHEN min(deleted) IS NOT 1 THEN {NO_TOKEN}
            WHEN min(writer) = max(writer) THEN min(writer) ELSE {SEVERAL} END
        FROM (SELECT deleted, iif(deleted, {_EXPIRATION_WRITER.format("previous")}, NULL) AS writer
            FROM revisions WHERE revisions.at = changes.at)
    ) WHERE at BETWEEN ? AND ? AND actor IS NULL
"""
_SIZES = f"""
    SELECT actor AS writer, {CHANGE_BYTES} + coalesce(sum({RECORD_BYTES}), 0) AS record,
        sum(length(old)) AS value
    FROM changes LEFT JOIN revisions USING (at) WHERE at BETWEEN :first AND :last GROUP BY at
"""


def token_id(writer: int) -> int:
    """Map a token's two writer IDs (``id`` and ``~id``) to the same number."""
    return max(writer, ~writer)


def group_by_writer(connection: Connection, keys: Sequence[bytes]) -> list[list[bytes]]:
    """Group existing keys by the writer to charge for their expiration, preserving order."""
    if not keys:
        return [[]]
    writer = _EXPIRATION_WRITER.format("(SELECT at FROM heads WHERE key = unhex(listed.value))")
    query = f"SELECT json_group_array({writer} ORDER BY listed.key) FROM json_each(?) AS listed"
    listed = json.encode([key.hex() for key in keys]).decode()
    (writers,) = connection.execute(query, (listed,)).fetchone()
    groups: dict[int, list[bytes]] = {}
    for key, writer_id in zip(keys, json.decode(writers), strict=True):
        groups.setdefault(writer_id, []).append(key)
    return list(groups.values())


def assign(connection: Connection, first: int, last: int) -> None:
    """Assign a writer to each tokenless change from index ``first`` through ``last``."""
    connection.execute(_ASSIGN, (first, last))


def count(connection: Connection, first: int, last: int) -> None:
    """Charge the changes from index ``first`` through ``last``, and update the history size."""
    add(connection, _SIZES, {"first": first, "last": last})


def start_recount(connection: Connection) -> None:
    """Reset all shares and queue every change for recounting."""
    connection.execute("DELETE FROM writers")
    sizes = "SELECT writer, sum(record_bytes), sum(value_bytes) FROM attachments GROUP BY writer"
    connection.execute(f"{INSERT} {sizes}")
    _store_backlog(connection, before=math.inf)


def backlog(connection: Connection) -> int:
    """Return the highest index that still needs recounting, or 0 if there's no backlog."""
    return int(connection.execute(_BACKLOG).fetchone()[0])


def count_backlog(connection: Connection, limit: int) -> None:
    """Recount the newest changes in the backlog, up to about ``limit`` revisions."""
    last = backlog(connection)
    start = "coalesce((SELECT at FROM {} WHERE at <= ?1 ORDER BY at DESC LIMIT 1 OFFSET ?2), 0)"
    query = f"SELECT max({start.format('changes')}, {start.format('revisions')})"
    (first,) = connection.execute(query, (last, limit)).fetchone()
    assign(connection, first, last)
    add(connection, _SIZES, {"first": first, "last": last}, already_in_total=True)
    _store_backlog(connection, before=first)


def _store_backlog(connection: Connection, before: float) -> None:
    newest = "SELECT 'uncounted', coalesce(max(at), 0) FROM changes WHERE at > 0 AND at < ?"
    connection.execute(f"REPLACE INTO table_indexes {newest}", (before,))


class WriterSql(NamedTuple):
    """SQL expressions for the writer that a row is charged to, or NULL if it's uncounted."""

    of_revision: str
    of_change: str


def writer_sql(connection: Connection) -> WriterSql:
    """Return the writer expressions for ``revisions`` and ``changes`` rows."""
    actor = f"iif(at > ({_BACKLOG}), actor, NULL)" if backlog(connection) else "actor"
    return WriterSql(
        of_revision=f"(SELECT {actor} FROM changes WHERE at = revisions.at)", of_change=actor
    )


def add(
    connection: Connection,
    sizes: str,
    parameters: Mapping[str, object],
    *,
    sign: int = 1,
    already_in_total: bool = False,
) -> list[int]:
    """Add bytes to writers' shares and the history size, and return the affected writers.

    :param sizes: a query with the columns ``writer``, ``record`` (metadata bytes), and ``value``
        (old value bytes). A row with a NULL writer only affects the history size.
    :param sign: -1 to subtract instead.
    :param already_in_total: whether the history size already includes these bytes.
    """
    # Aggregate into one row, because the driver releases the GIL for every row it fetches.
    sums, size = connection.execute(
        f"""SELECT json_group_array(json_array(writer, record, value))
            FILTER (WHERE writer IS NOT NULL), sum(record + value)
        FROM (
            SELECT writer, {sign} * sum(record) AS record, {sign} * coalesce(sum(value), 0) AS value
            FROM ({sizes}) GROUP BY writer
        )""",
        parameters,
    ).fetchone()
    if writers := [writer for writer, _, _ in json.decode(sums)]:
        # Without a WHERE clause, SQLite would parse ON CONFLICT as a join constraint.
        listed = "SELECT value ->> 0, value ->> 1, value ->> 2 FROM json_each(?) WHERE true"
        connection.execute(f"{INSERT} {listed} {ADD}", (sums,))
    if size and not already_in_total:
        connection.execute("UPDATE history SET bytes = bytes + ?", (size,))
    return writers


def mark_trimmed(connection: Connection, writer: int, keys: Iterable[tuple[bytes, int]]) -> None:
    """Record trim watermarks so that reads of the missing history are rejected.

    :param keys: pairs of a key and the index up to which its history was trimmed.
    """
    # The trailing zero byte marks an exact key rather than a prefix.
    if not (watermarks := [(key + b"\0", index) for key, index in keys]):
        return
    connection.execute(_DELETE_BELOW_FLOOR)
    query = "DELETE FROM forgotten WHERE writer = ? RETURNING prefix, at"
    watermarks += connection.execute(query, (writer,))
    _store_forgotten(connection, writer, watermarks, FORGOTTEN_MAX)


def compact_forgotten(connection: Connection) -> None:
    """Keep ``forgotten`` within its total limit by merging rows into shorter prefixes.

    Every key stays covered, so a read of lost history is still rejected.
    """
    connection.execute(_DELETE_BELOW_FLOOR)
    (total,) = connection.execute("SELECT count(*) FROM forgotten").fetchone()
    if total > FORGOTTEN_TOTAL_MAX:
        # Feature level 6 didn't limit this table's size, so only merge one batch per log entry.
        batch = "SELECT id FROM forgotten ORDER BY id LIMIT ?"
        query = f"DELETE FROM forgotten WHERE id IN ({batch}) RETURNING prefix, at"
        watermarks = connection.execute(query, (4 * FORGOTTEN_TOTAL_MAX,)).fetchall()
        _store_forgotten(connection, _COMPACTED, watermarks, FORGOTTEN_TOTAL_MAX // 2)


def _store_forgotten(
    connection: Connection, writer: int, watermarks: Iterable[tuple[bytes, int]], limit: int
) -> None:
    # Truncation can produce duplicate prefixes. Sorting makes the highest index win.
    newest = dict(sorted((key[:FORGOTTEN_BYTES_MAX], index) for key, index in watermarks))
    query = f"INSERT INTO forgotten (writer, prefix, at) VALUES ({writer:d}, ?, ?)"
    connection.executemany(query, _merge_prefixes(list(newest), newest, limit))
    connection.execute("UPDATE history SET trimmed = max(trimmed, ?)", (max(newest.values()),))


def _merge_prefixes(
    keys: list[bytes], indexes: Mapping[bytes, int], limit: int
) -> list[tuple[bytes, int]]:
    """Cover sorted keys with at most ``limit`` prefixes, each with the highest index of its keys.

    The limit is divided fairly among the branches of the keys' prefix tree. So very many keys in
    one folder can't force shorter, less precise prefixes on another folder.
    """
    if len(keys) <= limit:
        return [(key, indexes[key]) for key in keys]
    shared = common_prefix(keys[0], keys[-1])
    # Group the keys by the first byte after their common prefix.
    branches = [list(group) for _, group in groupby(keys, itemgetter(slice(len(shared) + 1)))]
    if len(branches) > limit:
        return [(shared, max(indexes[key] for key in keys))]
    watermarks: list[tuple[bytes, int]] = []
    for position, branch in enumerate(sorted(branches, key=len)):
        watermarks += _merge_prefixes(
            branch, indexes, (limit - len(watermarks)) // (len(branches) - position)
        )
    return watermarks
