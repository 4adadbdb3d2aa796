"""The tables beside that of the keys: events, servers, the autopilot's configuration."""

from __future__ import annotations

import sqlite3
from typing import TYPE_CHECKING

from service.domain.commands import (
    FireEvent,
    KvPut,
)
from service.features.state import REGISTRY
from service.store.disk import engine, files, schema
from service.store.disk.page_checksums import seal

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.support.state_node import Node


def id_of(number: int) -> str:
    """The id of an event."""
    return f"00000000-0000-0000-0000-{number:012}"


def test_older_file_gets_missing_tables_when_opened(make_node: Callable[[str], Node]) -> None:
    """A file that lacks these tables gets them when it is opened, exactly as a new file has
    them.
    """
    old = make_node("old")
    old.apply(KvPut(b"k", b"v"))
    old.close()
    path = files.state_path(old.directory, 1)
    with sqlite3.connect(path) as connection:
        for table in ("events", "servers", "autopilot", "table_indexes", "sessions", "lock_delays"):
            connection.execute(f"DROP TABLE {table}")
        connection.execute("DROP INDEX kv_sessions")
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    connection.close()
    seal(path, 1)
    old.machine = type(old.machine)(old.directory, REGISTRY)
    assert old.apply(FireEvent(id_of(0), b"e")) == [True]
    with_reader = engine.open_reader(path)
    fresh = engine.open_reader(files.state_path(make_node("new").directory, 1))
    assert schema.schema_text(with_reader) == schema.schema_text(fresh)
    with_reader.close()
    fresh.close()
