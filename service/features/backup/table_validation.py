"""Discovery and validation of the feature tables in kvorum-format snapshots.

Rows refer to each other, and a restore's commit must not fail (see docs/design/storage.md).
The web worker therefore validates the tables in a temporary database before proposing anything.
"""

from __future__ import annotations

import importlib
import pkgutil
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from sqlite3 import Connection, Cursor
from typing import TYPE_CHECKING

from kvorum.snapshots.errors import SnapshotInvalid, unreadable
from kvorum.snapshots.state_bin import Header, TableChunk
from service import features
from service.domain.levels import BASELINE, BASELINE_COMMIT, FEATURE_LEVEL
from service.features.backup import table_rows
from service.store.dbapi import dbapi2
from service.store.disk import engine

if TYPE_CHECKING:  # web workers import this module, and must not load SQLAlchemy
    from service.store.tables import StateTable

_CONSUL_FORMAT_HINT = "to restore only its keys, sessions, and ACLs, use --format consul"


@cache
def by_feature() -> list[list[StateTable]]:
    """Return the tables to include in a snapshot, grouped by feature.

    Each feature's ``tables`` module is imported lazily, so that a web worker doesn't load
    SQLAlchemy until it handles a snapshot.
    """
    groups = []
    for feature in pkgutil.iter_modules(features.__path__, f"{features.__name__}."):
        if feature.ispkg and find_spec(f"{feature.name}.tables"):
            declared = importlib.import_module(f"{feature.name}.tables").TABLES
            groups.append([table for table in declared if table.backup])
    return groups


def at_level(level: int) -> list[StateTable]:
    """Return the feature tables in a snapshot saved at the given feature level."""
    return [table for group in by_feature() for table in group if table.exists_at(level)]


class TableValidator:
    """Validator that loads a snapshot's tables into a temporary database.

    Disk failures are reported as ``OSError``.

    :param directory: where to create the database, or None for the system default.
    :ivar loaded: the tables loaded so far, by name.
    :raises SnapshotInvalid: if this version doesn't support the snapshot's feature level.
    """

    def __init__(self, header: Header, directory: Path | None) -> None:
        _check_level(header.level)
        self.loaded: dict[str, StateTable] = {}
        self._header = header
        self._known_tables = {table.name: table for table in at_level(header.level)}
        self._directory = directory
        self._stack = ExitStack()
        self._connection: Connection | None = None

    def close(self) -> None:
        """Remove the temporary database."""
        self._stack.close()

    def add_keys(self, keys: Iterable[bytes]) -> None:
        """Load the snapshot's key names, so that rows that refer to keys can be validated."""
        if self._known_tables:
            with engine.as_os_error():
                self._open().executemany("INSERT OR IGNORE INTO kv VALUES (?)", zip(keys))

    def add(self, chunk: TableChunk) -> bool:
        """Load a batch of a table's rows. Return False if this build does not know the table.

        :raises SnapshotInvalid: when a row is invalid.
        """
        if (table := self._known_tables.get(chunk.table)) is None:
            return False
        self.loaded[table.name] = table
        with engine.as_os_error():
            try:
                count = table_rows.insert(self._open(), table, self._header.level, chunk.rows)
            except (ValueError, dbapi2.IntegrityError) as error:
                raise _invalid(table, f"has an invalid row: {error}") from error
        if count != chunk.count:
            raise _invalid(table, f"has a record with {count} rows instead of {chunk.count}")
        return True

    def check(self) -> Exception | None:
        """Check all rows. Return the error instead of raising it, because this runs in a thread."""
        for tables in by_feature():
            expected = [table for table in tables if table.name in self._known_tables]
            missing = [table for table in expected if table.name not in self.loaded]
            # A feature's tables refer to each other, so a snapshot must have all of them or none.
            if 0 < len(missing) < len(expected):
                return _invalid(missing[0], "is missing")
        try:
            with engine.as_os_error():
                return self._first_problem()
        except OSError as error:
            return error

    def _first_problem(self) -> SnapshotInvalid | None:
        last_index = self._header.last_index
        for table in self._known_tables.values():
            if table.backup is None or table.name not in self.loaded:
                continue
            if table.backup.has_rows and not self._has_row(table, "1"):
                return _invalid(table, "is empty")
            query = f"SELECT * FROM {table.name}"  # noqa: S608  # no user input
            decodes = table.backup.decodes
            if decodes and not _is_valid(decodes, self._open().execute(query)):
                return _invalid(table, "has a row that can't be decoded")
            out_of_range = (
                f"{column} NOT BETWEEN 0 AND {last_index:d}" for column in table.backup.indexes
            )
            checks = {
                f"with an index outside the range 0 to {last_index}": " OR ".join(out_of_range)
                or "0"
            }
            for problem, condition in (checks | dict(table.backup.invalid_rows)).items():
                if self._has_row(table, condition):
                    return _invalid(table, f"has a row {problem}")
        return None

    def _has_row(self, table: StateTable, condition: str) -> bool:
        query = f"SELECT 1 FROM {table.name} WHERE {condition} LIMIT 1"  # noqa: S608  # no user input
        return bool(self._open().execute(query).fetchall())

    def _open(self) -> Connection:
        if self._connection is None:
            schema = [text for table in self._known_tables.values() for text in table.bare_schema()]
            connection = engine.open_scratch(self._directory, schema)
            self._connection = self._stack.enter_context(closing(connection))
            connection.execute("CREATE TABLE kv (key BLOB PRIMARY KEY) WITHOUT ROWID")
        return self._connection


def _check_level(level: int) -> None:
    """Reject an unsupported feature level. Level 0 is Consul's format, which has no tables."""
    if level > FEATURE_LEVEL:
        raise SnapshotInvalid(
            f"this snapshot needs feature level {level}, but this version supports only levels up"
            f" to {FEATURE_LEVEL}. Upgrade kvorum first. Or, {_CONSUL_FORMAT_HINT}"
        )
    if 0 < level < BASELINE:
        raise SnapshotInvalid(
            f"this snapshot was saved at feature level {level}, but this version needs level"
            f" {BASELINE} or later. Restore it on a temporary kvorum 1.3 node (git checkout"
            f" {BASELINE_COMMIT}), save a new snapshot there, and restore that one. Or,"
            f" {_CONSUL_FORMAT_HINT}"
        )


def _invalid(table: StateTable, problem: str) -> SnapshotInvalid:
    return unreadable(f"the table {table.name} {problem}; {_CONSUL_FORMAT_HINT}")


def _is_valid(decodes: Callable[[Cursor], bool], cursor: Cursor) -> bool:
    try:
        return decodes(cursor)
    except ValueError:
        return False
