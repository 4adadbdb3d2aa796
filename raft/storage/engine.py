"""Opens the only connection to ``log.db``. Checks the version of the SQLite library, sets the
pragmas and verifies them.

* ``locking_mode=EXCLUSIVE``: SQLite allows only one connection, and needs no shared-memory file.
* ``journal_mode=WAL`` with ``synchronous=FULL``: a commit is one sequential write and one sync, and
  is durable when it returns.
* ``auto_vacuum=INCREMENTAL``: the store can return the space of compacted entries to the file
  system in small steps. This must be set before the first page is written.
* ``wal_autocheckpoint=0``: turns off SQLite's automatic checkpoints, because they ignore a failed
  sync and try again. The store makes its own checkpoints, so that it notices a failed sync
  (:data:`raft.storage.sqlite.CHECKPOINT_PAGES`).
* ``journal_size_limit``: if a huge batch has made the file of the write-ahead log very long, SQLite
  shortens the file again.
* ``cache_size``: 2,000 KiB with both drivers, whose defaults differ.
* ``cell_size_check=ON``: SQLite notices damage early.
* ``trusted_schema=OFF``: if somebody has manipulated the schema, SQLite does not run functions that
  the schema contains.

The automatic transactions of the database driver are turned off, because they begin late and are
committed at unexpected times. Instead, the store executes BEGIN IMMEDIATE and COMMIT itself. A
single statement needs neither, because SQLite runs it as a transaction of its own.
"""

from pathlib import Path
from typing import Any

from sqlalchemy import Engine, create_engine, event
from sqlalchemy.pool import QueuePool

from raft.errors import StorageFailed, StorageVersion
from raft.storage.dbapi import dbapi2
from raft.storage.schema import ROWS_A_STATEMENT

dbapi2.register_adapter(
    bytes,
    bytes,
    # This adapter changes nothing. Without it, the driver would search for an adapter each time it
    # gets a value of this type, which takes 0.8 µs.
)

LIBRARY_VERSION_MIN = (3, 51, 3)
"""The first SQLite version without the WAL-reset bug. With that bug, a checkpoint during a commit
can corrupt the file.
"""

MIB = 1024 * 1024

PRAGMAS: tuple[tuple[str, str, str | int], ...] = (
    ("locking_mode", "EXCLUSIVE", "exclusive"),
    ("auto_vacuum", "INCREMENTAL", 2),
    ("journal_mode", "WAL", "wal"),
    ("synchronous", "FULL", 2),
    ("wal_autocheckpoint", "0", 0),
    ("journal_size_limit", str(16 * MIB), 16 * MIB),
    ("cache_size", "-2000", -2000),
    ("cell_size_check", "ON", 1),
    ("trusted_schema", "OFF", 0),
)
"""The pragmas in the order in which they are set. Each has a name, the value to set, and the value
that SQLite must then report.
"""


def require_library(found: tuple[int, int, int]) -> None:
    """Refuse versions of the SQLite library that have the WAL-reset bug, which can corrupt the
    file.

    :raises StorageVersion: when the library is older than :data:`LIBRARY_VERSION_MIN`.
    """
    if found < LIBRARY_VERSION_MIN:
        raise StorageVersion(
            "opening the log",
            f"the SQLite library is {_dotted(found)}; at least {_dotted(LIBRARY_VERSION_MIN)} is"
            " needed",
            "install the pysqlite3 wheel (on arm64: sqlcipher3), which brings its own library",
        )


def open_engine(path: Path) -> Engine:
    """Create an SQLAlchemy engine that opens at most one connection to the file. The engine sets
    every pragma on this connection, and checks that SQLite has accepted it.

    :raises StorageVersion: when the SQLite library is too old. All other errors occur only when the
        connection is opened.
    """
    require_library(dbapi2.sqlite_version_info)
    engine = create_engine(
        f"sqlite+pysqlite:///{path}",
        module=dbapi2,
        isolation_level="AUTOCOMMIT",
        poolclass=QueuePool,
        pool_size=1,
        max_overflow=0,
        pool_timeout=0,
        pool_reset_on_return=None,
        hide_parameters=True,  # otherwise errors would contain the data
        connect_args={
            "check_same_thread": False,
            "timeout": 0,
            "cached_statements": ROWS_A_STATEMENT + 32,
        },
    )
    event.listen(engine, "connect", _set_pragmas)
    return engine


def _set_pragmas(connection: Any, _record: object) -> None:
    try:
        for name, value, expected in PRAGMAS:
            connection.execute(f"PRAGMA {name} = {value}").fetchall()
            _require_pragma(name, expected, connection.execute(f"PRAGMA {name}").fetchone())
    except BaseException:
        connection.close()
        raise


def _require_pragma(name: str, expected: str | int, found: tuple[str | int] | None) -> None:
    if found is None or found[0] != expected:
        shown = "nothing" if found is None else repr(found[0])
        raise StorageFailed(
            "opening the log",
            f"PRAGMA {name} is {shown} after it was set to {expected!r}",
            "the file or its file system does not support this setting",
        )


def _dotted(version: tuple[int, int, int]) -> str:
    return ".".join(map(str, version))
