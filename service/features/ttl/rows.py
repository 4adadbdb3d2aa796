"""Reads and writes deadlines. All times are milliseconds since 1970."""

from sqlite3 import Connection

from service.features.history.shares import group_by_writer

TABLE = "deadlines"
LEVEL = 3
"""The feature level that creates the table."""
KEYS_MAX = 256
"""The number of keys that one entry deletes at most, so that other writes don't wait long. All
nodes need the same number, so a change needs a new feature level.
"""


def add(connection: Connection, key: bytes, at_ms: int) -> None:
    """Store when a key expires. The key must not have a deadline yet."""
    connection.execute("INSERT INTO deadlines VALUES (?, ?)", (key, at_ms))


def earliest(connection: Connection) -> int | None:
    """The earliest deadline; None if no key has one."""
    at_ms: int | None = connection.execute("SELECT min(at_ms) FROM deadlines").fetchone()[0]
    return at_ms


def due(connection: Connection, until_ms: int) -> list[list[bytes]]:
    """Return up to :data:`KEYS_MAX` keys that expire at or before ``until_ms``, the earliest first.

    :returns: at least one group of keys. Each group needs an entry of its own, because only one
        token's share of the history pays for a change.
    """
    query = "SELECT key FROM deadlines WHERE at_ms <= ? ORDER BY at_ms, key LIMIT ?"
    keys = [key for (key,) in connection.execute(query, (until_ms, KEYS_MAX))]
    return group_by_writer(connection, keys)


def has_deadline(connection: Connection, key: bytes) -> bool:
    """Whether a key will expire."""
    return bool(connection.execute("SELECT 1 FROM deadlines WHERE key = ?", (key,)).fetchall())
