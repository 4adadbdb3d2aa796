"""Detects keys that lose attached data, such as a TTL, without changing themselves.

Writing a key's current value leaves its row alone but clears its TTL, which caches must notice.
SQLite's change counters can't attribute that to one key in a batch, so a trigger reports it. The
trigger is temporary: it belongs to the writer's connection and isn't part of the replicated schema.
"""

from collections.abc import Callable, Iterable
from sqlite3 import Connection

from service.store.tables import StateTable


def subscribe(connection: Connection, on_cleared: Callable[[bytes], None]) -> None:
    """Call ``on_cleared`` with each existing key whose row is deleted from a watched table."""
    connection.create_function("report_cleared_key", 1, on_cleared)


def watch(connection: Connection, tables: Iterable[StateTable]) -> None:
    """Watch the tables that are declared ``cleared_by_writes``. They must already exist."""
    for table in tables:
        if table.cleared_by_writes:
            connection.execute(
                f"CREATE TEMP TRIGGER IF NOT EXISTS {table.name}_cleared"  # noqa: S608 - no user input
                f" AFTER DELETE ON main.{table.name}"
                " BEGIN SELECT report_cleared_key(key) FROM kv WHERE key = OLD.key; END"
            )
