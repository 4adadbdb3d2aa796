"""Queries that stage a snapshot during a restore and then swap it in.

Keys are copied to ``kv`` in batches, because SQLite buffers all rows of such a statement in memory.
This keeps memory use independent of the snapshot size.
"""

from collections.abc import Sequence
from functools import cache
from sqlite3 import Connection
from typing import NamedTuple

from service.domain.entries import Row
from service.errors import CommandInvalid
from service.features.backup import record_kinds, table_rows
from service.store import statements
from service.store.disk import engine, schema
from service.store.file_format import to_signed
from service.store.rows import sessions as session_rows
from service.store.tables import OnRestore, Restore, RestoreEntry, StateTable

ROWS_MAX = 128
COPY_BATCH_BYTES = 1024 * 1024
_COLUMNS = "key, flags, lock_index, session, create_index, modify_index, value"
_COPY_KEYS = f"""
    INSERT INTO kv ({_COLUMNS})
    SELECT key, flags, lock_index, session, min(create_index, ?1), min(modify_index, ?1), value
    FROM restoring_kv WHERE key BETWEEN ?2 AND ?3 ORDER BY key
"""  # noqa: S608  # no user input
# The extra 100 bytes approximate a row's other columns.
_SIZES = "SELECT key, length(key) + length(value) + 100 FROM restoring_kv ORDER BY key"
_ORPHANED_LOCKS = """
    SELECT key FROM kv WHERE session IS NOT NULL AND lower(session) NOT IN (SELECT id FROM sessions)
"""
_APPEND_TO_LAST_ROW = (
    "UPDATE {0} SET {1} = CAST({1} || ? AS BLOB) WHERE rowid = (SELECT max(rowid) FROM {0})"
)
_APPEND = {
    record_kinds.VALUE_CONTINUATION: _APPEND_TO_LAST_ROW.format("restoring_kv", "value"),
    record_kinds.RECORD_CONTINUATION: _APPEND_TO_LAST_ROW.format("restoring_records", "body"),
}
_STORE_PROGRESS = (
    "INSERT OR REPLACE INTO restoring (id, restore, parts, touched_at_ms, committed) VALUES (1, ?,"
    " ?, ?, ?)"
)


class RestoreProgress(NamedTuple):
    """The progress of a restore.

    :param restore: the id of the restore in progress; empty if there is none.
    :param committed: the id of the last completed restore.
    """

    restore: str = ""
    parts: int = 0
    touched_at_ms: int = 0
    committed: str = ""


def read_progress(connection: Connection) -> RestoreProgress:
    row = connection.execute(
        "SELECT restore, parts, touched_at_ms, committed FROM restoring"
    ).fetchone()
    return RestoreProgress(*row) if row else RestoreProgress()


def store_progress(connection: Connection, progress: RestoreProgress) -> None:
    connection.execute(_STORE_PROGRESS, progress)


def clear(connection: Connection) -> None:
    """Delete the keys and records that a restore has staged."""
    connection.execute("DELETE FROM restoring_kv")
    connection.execute("DELETE FROM restoring_records")


def stage(
    connection: Connection, rows: Sequence[Row], records: Sequence[tuple[str, bytes]]
) -> None:
    """Add snapshot keys and records to the staging tables."""
    for start in range(0, len(rows), ROWS_MAX):
        chunk = rows[start : start + ROWS_MAX]
        parameters = [
            value
            for row in chunk
            for value in (
                row.key,
                to_signed(row.flags),
                row.lock_index,
                row.session,
                row.create_index,
                row.modify_index,
                row.value,
            )
        ]
        connection.execute(_insert_sql(len(chunk)), parameters)
        statements.unbind(
            connection, _insert_sql(len(chunk)), len(parameters), [row.value for row in chunk]
        )
    for name, body in records:
        if name in _APPEND:
            connection.execute(_APPEND[name], (body,))
        else:
            connection.execute(
                "INSERT INTO restoring_records (name, body) VALUES (?, ?)", (name, body)
            )


def swap_in(
    connection: Connection,
    tables: Sequence[StateTable],
    restore: Restore,
    kv_index: int,
    sessions_index: int,
) -> None:
    """Replace the state with the staged snapshot, releasing locks held by missing sessions.

    :param tables: all declared tables. Their ``on_restore`` determines whether they're cleared.
    :raises CommandInvalid: if a staged record is invalid.
    """
    kinds = {kind.name: kind for table in tables for kind in table.records}
    snapshot_tables = {
        table_rows.RECORD_PREFIX + table.name: table
        for table in tables
        if table.backup and table.exists_at(restore.level) and table.name in restore.tables
    }
    entry = RestoreEntry(restore.index, restore.stamp_ms)
    for table in schema.at_level(tables, engine.level(connection)):
        if (
            table.on_restore is OnRestore.EMPTY
            or table_rows.RECORD_PREFIX + table.name in snapshot_tables
        ):
            connection.execute(f"DELETE FROM {table.name}")  # noqa: S608  # no user input
    for (name,) in connection.execute("SELECT DISTINCT name FROM restoring_records").fetchall():
        if name in kinds and kinds[name].clear:
            connection.execute(kinds[name].clear)
    _copy_staged_keys(connection, entry.index)
    for name, body in connection.execute(
        "SELECT name, body FROM restoring_records ORDER BY position"
    ):
        if name in kinds:
            kinds[name].put(connection, entry, record_kinds.decode(kinds[name], body))
        elif name in snapshot_tables:
            table_rows.insert(connection, snapshot_tables[name], restore.level, body)
        elif name not in record_kinds.NAMES:  # skip known records for features not in this build
            raise CommandInvalid(f"an archive can't have a record with the name {name!r}")
    # A single statement would keep every value that it rewrites in memory.
    release = "UPDATE kv SET session = NULL WHERE key = ?"
    connection.executemany(release, connection.execute(_ORPHANED_LOCKS))
    session_rows.set_table_index(connection, min(sessions_index, entry.index))
    connection.execute("UPDATE meta SET kv_index = ? WHERE id = 1", (min(kv_index, entry.index),))


def _copy_staged_keys(connection: Connection, index: int) -> None:
    """Copy the staged keys to ``kv``, about :data:`COPY_BATCH_BYTES` at a time."""
    first_key = None
    batch_bytes = 0
    for key, size in connection.execute(_SIZES):
        first_key = key if first_key is None else first_key
        batch_bytes = batch_bytes + size
        if batch_bytes >= COPY_BATCH_BYTES:
            connection.execute(_COPY_KEYS, (index, first_key, key))
            first_key = None
            batch_bytes = 0
    if first_key is not None:
        connection.execute(_COPY_KEYS, (index, first_key, key))


@cache
def _insert_sql(rows: int) -> str:
    values = ", ".join(["(?, ?, ?, ?, ?, ?, ?)"] * rows)
    return f"INSERT OR REPLACE INTO restoring_kv ({_COLUMNS}) VALUES {values}"  # noqa: S608  # placeholders
