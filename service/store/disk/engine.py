"""Opens the state file: checks the version of the SQLite library, sets the pragmas of every
connection, and verifies that SQLite has accepted these pragmas.

kvorum uses the SQLite library in the ``pysqlite3`` wheel, because the system's library can be too
old. In SQLite versions before 3.51.3, a checkpoint could corrupt the file if another connection
committed at the same time.
"""

import errno
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from sqlite3 import Connection
from tempfile import NamedTemporaryFile
from typing import Any, cast
from urllib.parse import quote

from pysqlite3 import dbapi2
from sqlalchemy import URL, Engine, NullPool, Table, create_engine, event
from sqlalchemy.dialects import sqlite
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.schema import CreateIndex, CreateTable

from service.domain.levels import FIRST
from service.errors import StateDamaged, StateUnreadable
from service.store import index_offset, statements
from service.store.disk.wal import PAGE_BYTES
from service.store.tables import (
    APPLICATION_ID,
    StateTable,
    check_version,
    format_of,
    index_triggers,
    level_of,
    meta,
)

dbapi2.register_adapter(
    bytes,
    bytes,
    # This adapter changes nothing. Without it, the driver would search for an adapter for each
    # value, which takes 0.8 µs.
)

SQLITE_MINIMUM = (3, 51, 3)
DATABASE_ERRORS = cast(
    "tuple[type[Exception], ...]", (dbapi2.Error, SQLAlchemyError, UnicodeDecodeError)
)
"""All exceptions that a failure of SQLite can raise. A UnicodeDecodeError is raised if a row or an
error message contains damaged text.
"""

_BUSY_TIMEOUT_MS = 5_000
_STATEMENTS_CACHED = 512
_JOURNAL_BYTES_KEPT = 64 * 1024 * 1024

_COMMON: dict[str, int | str] = {
    "synchronous": 1,
    "wal_autocheckpoint": 0,
    "busy_timeout": _BUSY_TIMEOUT_MS,
    "temp_store": 2,
}
_WRITER: dict[str, int | str] = {
    "page_size": PAGE_BYTES,
    "journal_mode": "wal",
    **_COMMON,
    "cache_size": -16_384,
    "journal_size_limit": _JOURNAL_BYTES_KEPT,
}
_READER: dict[str, int | str] = {**_COMMON, "cache_size": -1_024, "query_only": 1}


def open_writer(path: Path) -> Connection:
    """Open an existing file for writing.

    :raises StateUnreadable: when the file is missing or damaged, when neither this nor an earlier
        version of kvorum has created the file, or when a pragma can't be set.
    """
    return _open(path, "rw", _WRITER)


def open_reader(path: Path, *, hot: bool = False) -> Connection:
    """Open a file read-only. The connection allows only queries.

    :param hot: whether the connection reads the same pages again and again, so that a larger cache
        helps.
    :raises StateUnreadable: as :func:`open_writer`.
    """
    connection = _open(path, "ro", _READER | {"cache_size": -8_192} if hot else _READER)
    found = connection.execute("PRAGMA journal_mode").fetchone()[0]
    if found != "wal":
        connection.close()
        raise StateUnreadable(f"{path} is in journal mode {found!r}, not 'wal'")
    return connection


def open_still(path: Path) -> Connection:
    """Open a file that has no write-ahead log and that no process changes. SQLite neither locks the
    file nor creates other files beside it.

    :raises StateUnreadable: as :func:`open_writer`.
    """
    return _open(path, "ro", _READER, immutable=True)


def open_scratch(directory: Path | None, tables: Sequence[StateTable]) -> Connection:
    """Create a database without a name, which disappears when it is closed. It has some tables with
    their unique indexes, and no triggers. Any thread may use it, but only one at a time.

    :param directory: None for the system's directory of temporary files.
    """
    with NamedTemporaryFile(prefix="archive-", suffix=".tmp", dir=directory) as file:
        connection = cast("Connection", dbapi2.connect(file.name, check_same_thread=False))
        connection.executescript(
            "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA locking_mode = EXCLUSIVE;"
            " PRAGMA cache_size = -8192; PRAGMA temp_store = MEMORY; BEGIN"
        )
        for table in (one.table for one in tables):
            connection.execute(str(CreateTable(table).compile(dialect=sqlite.dialect())))
            for index in (one for one in table.indexes if one.unique):
                connection.execute(str(CreateIndex(index).compile(dialect=sqlite.dialect())))
    return connection


@contextmanager
def as_os_error() -> Iterator[None]:
    """Raise OSError instead of SQLite's error for a full or failing disk."""
    try:
        yield
    except dbapi2.OperationalError as error:
        raise OSError(errno.EIO, str(error)) from error


def create(path: Path, tables: Sequence[StateTable]) -> None:
    """Create an empty state file at the first feature level. The applied index in this file is 0.

    :raises StateUnreadable: when the file can't be written.
    """
    try:
        with _engine(path, "rwc", _WRITER).connect() as connection:
            driver_connection = cast("Connection", connection.connection.driver_connection)
            _create_first_level(driver_connection, tables)
            connection.execute(
                meta.insert().values(
                    id=1, applied_index=0, applied_term=0, kv_index=0, superseded_by=0
                )
            )
            connection.exec_driver_sql(f"PRAGMA application_id = {APPLICATION_ID}")
            connection.exec_driver_sql(f"PRAGMA user_version = {format_of(FIRST)}")
            driver_connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    except DATABASE_ERRORS as error:
        raise StateUnreadable(f"{path} can't be created: {error}") from error


def position(connection: Connection) -> tuple[int, int]:
    """Read the index and the term of the last applied entry."""
    found = connection.execute(statements.META).fetchone()
    if found is None:
        raise StateUnreadable("the state is incomplete: it has no applied index")
    return found[0], found[1]


def level(connection: Connection) -> int:
    """The feature level of the state."""
    return level_of(connection.execute("PRAGMA user_version").fetchone()[0])


def has(connection: Connection, table: StateTable) -> bool:
    """Whether the state has reached the feature level that creates a table."""
    return level(connection) >= table.level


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
    _create_missing(connection, [one.table for one in wanted])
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
    _create_missing(connection, [meta, *(one.table for one in at_level(tables, FIRST))])
    for statement in index_triggers(0).values():
        connection.execute(statement)
    complete(connection, tables, FIRST)


def _create_missing(connection: Connection, tables: Sequence[Table]) -> None:
    present = {name for (name,) in connection.execute("SELECT name FROM sqlite_schema")}
    for table in sorted(tables, key=lambda table: table.name):
        if table.name not in present:
            connection.execute(str(CreateTable(table).compile(dialect=sqlite.dialect())))
        for index in table.indexes:
            if index.name not in present:
                connection.execute(str(CreateIndex(index).compile(dialect=sqlite.dialect())))


def is_damage(error: Exception) -> bool:
    """Whether an SQLite error means that the file is damaged. Other errors, such as a lock or a
    full disk, can be temporary.
    """
    # Only DatabaseError itself means damage. Its subclasses have other causes.
    return isinstance(error, UnicodeDecodeError) or type(error) is dbapi2.DatabaseError


def failure(text: str, error: Exception) -> StateUnreadable:
    """Convert an SQLite error into :class:`StateUnreadable`, or into its subclass
    :class:`StateDamaged` if the file is damaged.
    """
    return (
        StateDamaged if isinstance(error, StateDamaged) or is_damage(error) else StateUnreadable
    )(f"{text}: {error}")


def schema_text(connection: Connection) -> list[tuple[str, ...]]:
    """Return the SQL text of every table, index and trigger in the file. Two files at the same
    feature level have the same texts.
    """
    return connection.execute(
        "SELECT type, name, tbl_name, coalesce(sql, '') FROM sqlite_schema ORDER BY type, name"
    ).fetchall()


def schema_text_of(tables: Sequence[StateTable], at: int, offset: int = 0) -> list[tuple[str, ...]]:
    """Return the SQL schema of a valid state database with a feature level and an index offset."""
    with closing(cast("Connection", dbapi2.connect(":memory:"))) as made:
        _create_first_level(made, tables)
        complete(made, tables, at)
        index_offset.store(made, offset)
        return schema_text(made)


def _open(
    path: Path, mode: str, pragmas: dict[str, int | str], *, immutable: bool = False
) -> Connection:
    if not path.exists():
        raise StateDamaged(f"{path} is missing")
    try:
        pooled = _engine(path, mode, pragmas, immutable=immutable).raw_connection()
        connection = cast("Connection", pooled.driver_connection)
        pooled.detach()
        application_id = connection.execute("PRAGMA application_id").fetchone()[0]
        version = connection.execute("PRAGMA user_version").fetchone()[0]
    except DATABASE_ERRORS as error:
        raise failure(f"{path} can't be opened", error) from error
    try:
        check_version(str(path), application_id, version)
    except StateUnreadable:
        connection.close()
        raise
    return connection


def _engine(
    path: Path, mode: str, pragmas: dict[str, int | str], *, immutable: bool = False
) -> Engine:
    if dbapi2.sqlite_version_info < SQLITE_MINIMUM:
        needed = ".".join(map(str, SQLITE_MINIMUM))
        raise StateUnreadable(
            f"SQLite {dbapi2.sqlite_version} can lose data; {needed} or newer is needed: install"
            " the pysqlite3 wheel"
        )
    engine = create_engine(
        URL.create(
            "sqlite+pysqlite",
            database=f"file:{quote(str(path.absolute()))}",
            query={"uri": "true", "mode": mode} | ({"immutable": "1"} if immutable else {}),
        ),
        module=dbapi2,
        poolclass=NullPool,
        hide_parameters=True,  # otherwise errors would contain the data
        connect_args={
            "isolation_level": None,
            "check_same_thread": False,
            "cached_statements": _STATEMENTS_CACHED,
        },
    )

    @event.listens_for(engine, "connect")
    def configure(connection: Any, _record: object) -> None:
        for name, wanted in pragmas.items():
            connection.execute(f"PRAGMA {name} = {wanted}").fetchall()
            found = connection.execute(f"PRAGMA {name}").fetchone()[0]
            if found != wanted:
                connection.close()
                raise StateUnreadable(
                    f"{path}: PRAGMA {name} is {found!r} after it was set to {wanted!r}"
                )

    return engine
