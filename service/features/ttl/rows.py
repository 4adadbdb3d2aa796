"""The table of deadlines, and its queries. All times are milliseconds since 1970."""

from sqlite3 import Connection

from sqlalchemy import Column, Integer, LargeBinary, MetaData, Table, bindparam, func, select

from service.store.statements import sql
from service.store.tables import TIME_MS_MAX, Archived, OnRestore, StateTable

deadlines = Table(
    "deadlines",
    MetaData(),
    Column("key", LargeBinary, primary_key=True),
    Column("at_ms", Integer, nullable=False, index=True),
    sqlite_with_rowid=False,
    sqlite_strict=True,
)
DEADLINES = StateTable(
    deadlines,
    level=3,
    on_restore=OnRestore.EMPTY,
    archived=Archived(
        refused={
            "for a key that does not exist": "key NOT IN (SELECT key FROM kv)",
            "with an invalid time": f"at_ms NOT BETWEEN 0 AND {TIME_MS_MAX}",
        }
    ),
    # Triggers remove a deadline, so that no other command has to know about deadlines.
    triggers={
        "deadline_ends_on_write": (
            "BEFORE INSERT ON kv BEGIN DELETE FROM deadlines WHERE key = NEW.key; END"
        ),
        "deadline_ends_on_delete": (
            "AFTER DELETE ON kv BEGIN DELETE FROM deadlines WHERE key = OLD.key; END"
        ),
    },
)

_ADD = sql(deadlines.insert())
_EARLIEST = sql(select(func.min(deadlines.c.at_ms)))
_DUE = sql(
    select(deadlines.c.key)
    .where(deadlines.c.at_ms <= bindparam("until_ms"))
    .order_by(deadlines.c.at_ms, deadlines.c.key)
    .limit(bindparam("limit"))
    .offset(bindparam("offset"))
)


def add(connection: Connection, key: bytes, at_ms: int) -> None:
    """Store the deadline of a key that was just written, and so has none."""
    connection.execute(_ADD, (key, at_ms))


def earliest(connection: Connection) -> int | None:
    """The earliest deadline; None if no key has one."""
    at_ms: int | None = connection.execute(_EARLIEST).fetchone()[0]
    return at_ms


def due(connection: Connection, until_ms: int, limit: int) -> list[bytes]:
    """The first keys whose deadlines are not later than ``until_ms``."""
    return [key for (key,) in connection.execute(_DUE, (until_ms, limit, 0))]
