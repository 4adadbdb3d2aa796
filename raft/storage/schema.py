"""The tables of ``log.db``, and the SQL statements that must be fast.

Every row has a checksum (:mod:`raft.storage.checksums`). Tables are STRICT, so SQLite refuses
values of the wrong type.

The table ``entries`` contains the log from index 1 on. Its row at index 0 is the hard state, with
the vote and the commit index in ``data``. The log and the hard state are in the same table, so one
INSERT can write both. With two tables, each batch would need four statements (BEGIN, UPDATE,
INSERT, COMMIT). The writing thread releases Python's global interpreter lock at each statement. If
another thread keeps the interpreter busy, the additional statements would double the 99th
percentile of the write time.

The row at index -1 is called the tail. Its column ``term`` contains the number of the last write
instead of a term, and ``data`` contains the last index of the log. Every write replaces this row.
If the last rows of the log are lost, the tail reveals this (:mod:`raft.storage.witness`). Files
from earlier versions have no tail.

The rows of the hard state and of the last compacted entry are written when the file is created. If
one of these rows is missing, the file is damaged.
"""

from functools import lru_cache

from sqlalchemy import Column, Integer, LargeBinary, MetaData, Table, Text

APPLICATION_ID = 0x52614C67
"""``RaLg``, the value of ``PRAGMA application_id`` in our files."""

FORMAT_VERSION = 1
"""The version of the file format, which is stored as ``PRAGMA user_version``. Files with a newer
format are refused.
"""

ROWS_A_STATEMENT = 257
"""The largest number of rows in one INSERT statement. Such a statement has 1,285 variables, far
below the limit of any SQLite build. The number is small enough to cache a prepared statement for
each possible number of rows.
"""

metadata = MetaData()

entries = Table(
    "entries",
    metadata,
    Column("log_index", Integer, primary_key=True),
    Column("term", Integer, nullable=False),
    Column("kind", Integer, nullable=False),
    Column("data", LargeBinary, nullable=False),
    Column("checksum", Integer, nullable=False),
    sqlite_strict=True,
)

boundary = Table(
    "boundary",
    metadata,
    Column("id", Integer, primary_key=True),
    Column("log_index", Integer, nullable=False),
    Column("term", Integer, nullable=False),
    Column("configuration", LargeBinary, nullable=False),
    Column("checksum", Integer, nullable=False),
    sqlite_strict=True,
)

records = Table(
    "records",
    metadata,
    Column("name", Text, primary_key=True),
    Column("value", LargeBinary, nullable=False),
    Column("checksum", Integer, nullable=False),
    sqlite_strict=True,
    sqlite_with_rowid=False,
)

HARD_STATE_ROW = 0
"""The index of the hard state's row in ``entries``."""

HARD_STATE_KIND = 255
"""The kind of the hard state's row. No entry has this kind."""

TAIL_ROW = -1
TAIL_KIND = 254
"""Index and kind of the tail's row."""

DELETE_FROM = "DELETE FROM entries WHERE log_index >= ?"
DELETE_UP_TO = "DELETE FROM entries WHERE log_index BETWEEN 1 AND ?"
FIRST_AND_LAST = (
    "SELECT (SELECT min(log_index) FROM entries WHERE log_index > 0), (SELECT max(log_index) FROM"
    " entries)"
)


@lru_cache(maxsize=ROWS_A_STATEMENT)
def insert_rows(count: int) -> str:
    """The INSERT statement for ``count`` rows. The statement replaces existing rows with the same
    index.

    All rows are in one statement, because the writing thread releases Python's global interpreter
    lock at each statement. If another thread keeps the interpreter busy, the writing thread gets
    the lock back only after 5 ms.
    """
    rows = ", ".join(("(?, ?, ?, ?, ?)",) * count)
    return f"INSERT OR REPLACE INTO entries (log_index, term, kind, data, checksum) VALUES {rows}"  # noqa: S608 - inserts only question marks
