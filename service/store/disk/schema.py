"""Creates the tables, indexes and triggers of a state file from their declarations."""

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from sqlite3 import Connection
from typing import cast

from sqlalchemy import Table

from service.domain.levels import FIRST
from service.errors import StateUnreadable
from service.store import index_offset
from service.store.dbapi import dbapi2
from service.store.disk import engine
from service.store.file_format import APPLICATION_ID, format_of
from service.store.tables import StateTable, creation, meta


def create(path: Path, tables: Sequence[StateTable]) -> None:
    """Create an empty state file at the first feature level. The applied index in this file is 0.

    :raises StateUnreadable: when the file can't be written.
    """
    try:
        with closing(engine.open_new(path)) as connection:
            _create_first_level(connection, tables)
            connection.execute("INSERT INTO meta VALUES (1, 0, 0, 0, 0)")
            connection.execute(f"PRAGMA application_id = {APPLICATION_ID}")
            connection.execute(f"PRAGMA user_version = {format_of(FIRST)}")
            connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    except engine.DATABASE_ERRORS as error:
        raise StateUnreadable(f"{path} can't be created: {error}") from error


def at_level(tables: Sequence[StateTable], at: int) -> list[StateTable]:
    """Return those tables that exist at a feature level."""
    return [table for table in tables if table.level <= at]


def raise_level(connection: Connection, tables: Sequence[StateTable], to: int) -> None:
    """Raise the feature level of the state, and create the tables that the new level adds."""
    complete(connection, tables, to)
    connection.execute(f"PRAGMA user_version = {format_of(to)}")


def complete(connection: Connection, tables: Sequence[StateTable], at: int) -> None:
    """Create the missing tables, indexes and triggers of a feature level. Even tables of the first
    level can be missing, if an early version of kvorum has created the file.
    """
    wanted = at_level(tables, at)
    _create_missing(connection, [definition.table for definition in wanted])
    _create_triggers(connection, wanted)


@contextmanager
def without_triggers(connection: Connection, tables: Sequence[StateTable]) -> Iterator[None]:
    """Remove the triggers of some tables during a ``with`` block. The caller must have begun a
    transaction, and must undo it if the block fails.
    """
    for table in tables:
        for name in table.triggers:
            connection.execute(f"DROP TRIGGER {name}")
    yield
    _create_triggers(connection, tables)


def _create_triggers(connection: Connection, tables: Sequence[StateTable]) -> None:
    for table in tables:
        for name, text in table.triggers.items():
            connection.execute(f"CREATE TRIGGER IF NOT EXISTS {name} {text}")


def _create_first_level(connection: Connection, tables: Sequence[StateTable]) -> None:
    _create_missing(
        connection, [meta, *(definition.table for definition in at_level(tables, FIRST))]
    )
    for statement in index_offset.index_triggers(0).values():
        connection.execute(statement)
    complete(connection, tables, FIRST)


def _create_missing(connection: Connection, tables: Sequence[Table]) -> None:
    present = {name for (name,) in connection.execute("SELECT name FROM sqlite_schema")}
    for table in sorted(tables, key=lambda table: table.name):
        if table.name not in present:
            connection.execute(creation(table))
        # The set's order differs between processes, and can decide which index a query uses.
        for index in sorted(table.indexes, key=lambda index: str(index.name)):
            if index.name not in present:
                connection.execute(creation(index))


def schema_text(connection: Connection) -> list[tuple[str, ...]]:
    """Return the SQL text of every table, index and trigger in the file. Two files at the same
    feature level have the same texts.
    """
    return connection.execute(
        "SELECT type, name, tbl_name, coalesce(sql, '') FROM sqlite_schema ORDER BY type, name"
    ).fetchall()


def schema_text_of(tables: Sequence[StateTable], at: int, offset: int = 0) -> list[tuple[str, ...]]:
    """Return the SQL schema that a state file must have at the feature level ``at``.

    :param offset: the number added to log indexes before clients see them. Triggers contain it.
    """
    with closing(cast("Connection", dbapi2.connect(":memory:"))) as made:
        _create_first_level(made, tables)
        complete(made, tables, at)
        index_offset.store(made, offset)
        return schema_text(made)
