"""Queries for key expiration times, which are stored as Unix milliseconds."""

from contextlib import closing
from itertools import takewhile
from sqlite3 import Connection

from service.domain.commands import KvPut
from service.features.history.accounting import group_by_writer
from service.store.file_format import to_signed

TABLE = "deadlines"
LEVEL = 3
"""The feature level that creates the table."""
KEYS_MAX = 256
"""The most keys that one log entry expires, so that it doesn't stall other writes.

All replicas must agree on this, so changing it requires a new feature level.
"""


def add(connection: Connection, key: bytes, at_ms: int) -> None:
    """Set a key's expiration time. The key must not already have one."""
    connection.execute("INSERT INTO deadlines VALUES (?, ?)", (key, at_ms))


def take_if_renewed(connection: Connection, put: KvPut, at_ms: int) -> int | None:
    """Delete and return a key's expiration time, if a put would only move it later."""
    renewed = connection.execute(
        "DELETE FROM deadlines WHERE key = ?1 AND at_ms <= ?2 AND EXISTS"
        " (SELECT 1 FROM kv WHERE key = ?1 AND flags = ?3 AND value = ?4) RETURNING at_ms",
        (put.key, at_ms, to_signed(put.flags), put.value),
    ).fetchall()
    return renewed[0][0] if renewed else None


def under(connection: Connection, prefix: bytes) -> list[tuple[bytes, int]]:
    """Return each key that has a prefix and a TTL, with its expiration time."""
    query = "SELECT key, at_ms FROM deadlines WHERE key >= ? ORDER BY key"
    with closing(connection.execute(query, (prefix,))) as found:
        return list(takewhile(lambda row: row[0].startswith(prefix), found))


def next_expiration(connection: Connection) -> int | None:
    """Return the earliest expiration time, or None if no key has a TTL."""
    at_ms: int | None = connection.execute("SELECT min(at_ms) FROM deadlines").fetchone()[0]
    return at_ms


def expired_keys(connection: Connection, until_ms: int) -> list[list[bytes]]:
    """Return up to :data:`KEYS_MAX` keys that expire by ``until_ms``, earliest first.

    :returns: at least one list of keys, grouped by the token that wrote them. Each group needs its
        own log entry, because a change's history usage is charged to a single token.
    """
    query = "SELECT key FROM deadlines WHERE at_ms <= ? ORDER BY at_ms, key LIMIT ?"
    keys = [key for (key,) in connection.execute(query, (until_ms, KEYS_MAX))]
    return group_by_writer(connection, keys)
