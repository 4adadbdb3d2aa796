"""Reads and writes deadlines. All times are milliseconds since 1970."""

from sqlite3 import Connection

TABLE = "deadlines"
LEVEL = 3
"""The feature level that creates the table."""


def add(connection: Connection, key: bytes, at_ms: int) -> None:
    """Store when a key expires. The key must not have a deadline yet."""
    connection.execute("INSERT INTO deadlines VALUES (?, ?)", (key, at_ms))


def earliest(connection: Connection) -> int | None:
    """The earliest deadline; None if no key has one."""
    at_ms: int | None = connection.execute("SELECT min(at_ms) FROM deadlines").fetchone()[0]
    return at_ms


def due(connection: Connection, until_ms: int, limit: int) -> list[bytes]:
    """Return up to ``limit`` keys that expire at or before ``until_ms``, the earliest first."""
    query = "SELECT key FROM deadlines WHERE at_ms <= ? ORDER BY at_ms, key LIMIT ?"
    return [key for (key,) in connection.execute(query, (until_ms, limit))]


def has_deadline(connection: Connection, key: bytes) -> bool:
    """Whether a key will expire."""
    return bool(connection.execute("SELECT 1 FROM deadlines WHERE key = ?", (key,)).fetchall())
