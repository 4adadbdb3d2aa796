"""Reads and writes table rows by column name, at any feature level.

A feature level can add columns while a connection is open, so the mapper asks SQLite for the
columns of each statement instead of remembering them. Web workers use this module, so it must not
import SQLAlchemy.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from sqlite3 import Connection, Cursor
from typing import Any, Generic, TypeVar, get_origin, get_type_hints

import msgspec

from service.domain.levels import FEATURE_LEVEL
from service.store.disk import engine

Row = TypeVar("Row")
Parameters = Sequence[object] | Mapping[str, object]


class RowMapper(Generic[Row]):
    """Converts between a table's rows and a class whose fields are named after its columns.

    Until the cluster reaches the level that adds a column, reads return the field's default and
    writes skip the field.

    :param table: the table's name in SQL.
    :param row_type: a named tuple, dataclass, or struct. Its ``bool`` fields are stored as
        integers, and its struct and list fields as MessagePack.
    """

    def __init__(self, table: str, row_type: type[Row]) -> None:
        self._table = table
        self._row_type = row_type
        self._select = f"SELECT * FROM {table}"  # noqa: S608  # no user input
        self._fields = get_type_hints(row_type)
        self._decoders: dict[str, Callable[[Any], object]] = {}
        self._packed: set[str] = set()
        for name, kind in self._fields.items():
            if kind is bool:
                self._decoders[name] = bool
            elif get_origin(kind) is list or isinstance(kind, type(msgspec.Struct)):
                self._decoders[name] = msgspec.msgpack.Decoder(kind).decode
                self._packed.add(name)

    def select(
        self, connection: Connection, clauses: str = "", parameters: Parameters = ()
    ) -> list[Row]:
        """Return the rows that match SQL ``clauses``, such as ``WHERE at > ? ORDER BY at``."""
        return list(self.decode(connection.execute(f"{self._select} {clauses}", parameters)))

    def find(
        self, connection: Connection, clauses: str = "", parameters: Parameters = ()
    ) -> Row | None:
        """Return the first row that matches SQL ``clauses``, or None."""
        rows = self.select(connection, f"{clauses} LIMIT 1", parameters)
        return rows[0] if rows else None

    def decode(self, cursor: Cursor) -> Iterator[Row]:
        """Yield the results of any query, ignoring columns that have no matching field.

        :raises ValueError: if a MessagePack column doesn't match its field's type.
        """
        columns = [
            (position, name, self._decoders.get(name))
            for position, name in enumerate(_column_names(cursor))
            if name in self._fields
        ]
        for row in cursor:
            fields = {
                name: decoder(row[position]) if decoder else row[position]
                for position, name, decoder in columns
            }
            yield self._row_type(**fields)

    def insert(self, connection: Connection, *rows: Row) -> None:
        """Insert rows. SQLite raises ``IntegrityError`` if one of them already exists."""
        self._write(connection, "INSERT", rows)

    def replace(self, connection: Connection, *rows: Row) -> None:
        """Insert rows, replacing any that have the same primary key."""
        self._write(connection, "REPLACE", rows)

    def _write(self, connection: Connection, verb: str, rows: Sequence[Row]) -> None:
        names = list(self._fields)
        # At the current level, a field without a column is a bug that SQLite should report.
        if engine.level(connection) < FEATURE_LEVEL:
            columns = _column_names(connection.execute(f"{self._select} LIMIT 0"))
            names = [name for name in names if name in columns]
        quoted = ", ".join(f'"{name}"' for name in names)
        placeholders = ", ".join("?" for _ in names)
        connection.executemany(
            f"{verb} INTO {self._table} ({quoted}) VALUES ({placeholders})",
            [[self._encode(row, name) for name in names] for row in rows],
        )

    def _encode(self, row: Row, name: str) -> object:
        value = getattr(row, name)
        return msgspec.msgpack.encode(value) if name in self._packed else value


def _column_names(cursor: Cursor) -> list[str]:
    return [column[0] for column in cursor.description]
