"""Stores the results of requests with idempotency keys.

The primary key of a row is the index of its log entry. Two limits apply: the age of a row, and the
total size of all rows. If a limit is exceeded, the oldest rows are removed. To find these rows
quickly, each row contains the total size of all rows up to and including this row. The index of the
newest removed row is stored in the table of indexes.

The id of a row is the idempotency key, followed by a line feed and the owner, which is the accessor
id of a token. The owner comes last, so that keys that rise with time are neighbours in the index,
whichever tokens send them. A row from before feature level 3, or from a time without access
control, has no owner. Its id is only the idempotency key.
"""

from sqlite3 import Connection
from typing import NamedTuple

import msgspec
from sqlalchemy import (
    Column,
    Integer,
    LargeBinary,
    MetaData,
    Table,
    Text,
)

from service.domain.entries import Row
from service.domain.redaction import summary
from service.domain.results import decode_txn
from service.store.tables import OnRestore, StateTable

PURGED = b""
"""Replaces a result that contained a purged value."""
_OF_TRANSACTIONS = (
    "SELECT first_index, result FROM requests WHERE substr(result, 1, 1) = x'93'"
    " AND (?1 = x'' OR instr(result, ?1))"
)
"""Finds the results that have three fields, like that of a transaction, and may name a key."""


def _rows_in(result: bytes) -> list[Row]:
    try:
        return decode_txn(result).rows
    except msgspec.ValidationError:  # the result of another command
        return []


def _purge(connection: Connection, name: bytes, tree: bool) -> None:
    """Remove the results that contain an old value of some keys. Their requests stay known."""

    def is_old(row: Row) -> bool:
        if not row.value or not (row.key.startswith(name) if tree else row.key == name):
            return False
        query = "SELECT 1 FROM kv WHERE key = ? AND value = ?"
        return not connection.execute(query, (row.key, row.value)).fetchall()

    found = [
        (PURGED, index)
        for index, result in connection.execute(_OF_TRANSACTIONS, (name,))
        if any(map(is_old, _rows_in(result)))
    ]
    connection.executemany("UPDATE requests SET result = ? WHERE first_index = ?", found)


REQUESTS = StateTable(
    Table(
        "requests",
        MetaData(),
        Column("first_index", Integer, primary_key=True),  # the index of the entry that was applied
        Column("id", Text, nullable=False, unique=True),  # the client's idempotency key
        Column("digest", LargeBinary, nullable=False),  # the digest of the request
        Column("result", LargeBinary, nullable=False),  # encoded by service.domain.results
        Column("memo", LargeBinary, nullable=False),
        Column("end_bytes", Integer, nullable=False),  # the total size of all rows up to this one
        sqlite_strict=True,
    ),
    level=1,
    on_restore=OnRestore.KEEP,
    position=12,
    purge=_purge,
)
TABLE = REQUESTS.name
ROW_BYTES = 128
"""The assumed size of a row without its idempotency key, result and memo."""

_FIND = "SELECT first_index, digest, result, memo FROM requests WHERE "
_FIRST_FITTING = (
    "SELECT first_index FROM requests WHERE end_bytes - length(id) - length(result) - length(memo)"
    " - ? >= ? ORDER BY first_index LIMIT 1"
)
_CUT = (
    "INSERT INTO table_indexes VALUES (?, ?) ON CONFLICT (name) DO UPDATE SET modify_index ="
    " excluded.modify_index"
)


class Remembered(NamedTuple):
    """A request that was applied, with its result."""

    first_index: int
    digest: bytes
    result: bytes
    memo: bytes

    def __repr__(self) -> str:
        return summary(self)


def find(connection: Connection, key: str, owner: str = "") -> Remembered | None:
    """Find the request with an idempotency key; None if there is no such request.

    A row or a request without an owner matches every owner. So a write is not applied twice if the
    cluster is upgraded, or access control is turned on or off, between two attempts.

    :param owner: the accessor id of the client's token; empty if there is none.
    """
    if owner:
        condition, parameters = "id IN (?, ?)", (key, _id(key, owner))
    else:  # an idempotency key has only printable characters, which all follow the line feed
        condition, parameters = "id >= ? AND id < ?", (key, key + "\v")
    found = connection.execute(f"{_FIND}{condition} ORDER BY id LIMIT 1", parameters).fetchone()
    return Remembered(*found) if found else None


def remember(connection: Connection, key: str, request: Remembered, owner: str = "") -> None:
    """Store a request with a new idempotency key. For ``owner`` see :func:`find`."""
    id_ = _id(key, owner)
    found = connection.execute(
        "SELECT end_bytes FROM requests ORDER BY first_index DESC LIMIT 1"
    ).fetchone()
    end_bytes = (
        (found[0] if found else 0) + ROW_BYTES + len(id_) + len(request.result) + len(request.memo)
    )
    columns = (request.first_index, id_, request.digest, request.result, request.memo, end_bytes)
    connection.execute(
        "INSERT INTO requests (first_index, id, digest, result, memo, end_bytes) VALUES (?, ?, ?,"
        " ?, ?, ?)",
        columns,
    )


def _id(key: str, owner: str) -> str:
    return f"{key}\n{owner}" if owner else key


def forget(connection: Connection, before: int, bytes_max: int) -> None:
    """Remove all requests with an index below ``before``. If the total size of the remaining
    requests exceeds ``bytes_max``, also remove the oldest ones until the size is low enough. The
    newest request always stays.
    """
    newest = connection.execute(
        "SELECT end_bytes, first_index FROM requests ORDER BY first_index DESC LIMIT 1"
    ).fetchone()
    if newest is None:
        return
    fitting = connection.execute(_FIRST_FITTING, (ROW_BYTES, newest[0] - bytes_max)).fetchone()
    cut = max(before, fitting[0] if fitting else newest[1])
    last = connection.execute(
        "SELECT max(first_index) FROM requests WHERE first_index < ?", (cut,)
    ).fetchone()[0]
    if last is not None:
        connection.execute("DELETE FROM requests WHERE first_index < ?", (cut,))
        connection.execute(_CUT, (TABLE, last))


def shift(connection: Connection, count: int) -> None:
    """Add ``count`` to the index of each request, because a restore skips so many indexes.
    Otherwise the requests would seem old, and would be removed too early.
    """
    # The negative numbers prevent two rows from having the same primary key in between.
    connection.execute("UPDATE requests SET first_index = -first_index")
    connection.execute("UPDATE requests SET first_index = ? - first_index", (count,))


def forgotten_up_to(connection: Connection) -> int:
    """Return the index of the newest removed request; 0 if none was removed."""
    found = connection.execute(
        "SELECT modify_index FROM table_indexes WHERE name = ?", (TABLE,)
    ).fetchone()
    return found[0] if found else 0
