"""Reads and writes the values that only the nodes use."""

from functools import partial
from sqlite3 import Connection

from sqlalchemy import (
    Column,
    LargeBinary,
    MetaData,
    Table,
    Text,
)

from service.store.disk import engine
from service.store.tables import OnRestore, StateTable

INTERNAL_VALUES = StateTable(
    Table(
        "notes",
        MetaData(),
        Column("name", Text, primary_key=True),
        Column("value", LargeBinary, nullable=False),
        sqlite_with_rowid=False,
        sqlite_strict=True,
    ),
    level=2,
    on_restore=OnRestore.KEEP,
)
"""Values that only the nodes use. No client can read them."""

CACHE_SECRET = "cache-secret"  # noqa: S105 - a name, not a secret
"""The name of the secret that signs the entries of the cache in Redis."""
INVITATION = "invitation/"
"""The name of a used invitation begins with this text. The value identifies the new member."""
NODE_KEY = "node-key/"
"""The name of a :class:`service.agent.membership.node_keys.Record` is this text and a number."""


def find(name: str, connection: Connection) -> bytes | None:
    """The value with this name; None if it does not exist."""
    if not engine.has(connection, INTERNAL_VALUES):
        return None
    row = connection.execute("SELECT value FROM notes WHERE name = ?", (name,)).fetchone()
    return None if row is None else bytes(row[0])


find_cache_secret = partial(find, CACHE_SECRET)
"""Returns the secret that signs the entries of the cache."""


def numbered(prefix: str, connection: Connection) -> dict[int, bytes]:
    """The values whose names consist of a prefix and twelve digits, in the order of the numbers."""
    if not engine.has(connection, INTERNAL_VALUES):
        return {}
    rows = connection.execute(
        "SELECT name, value FROM notes WHERE name GLOB ? ORDER BY name", (prefix + "[0-9]" * 12,)
    )
    return {int(name[len(prefix) :][:12]): bytes(value) for name, value in rows}


def add(connection: Connection, name: str, value: bytes) -> bool:
    """Store a value, unless one with this name exists. At feature level 1, nothing is stored."""
    if not engine.has(connection, INTERNAL_VALUES):
        return False
    done = connection.execute("INSERT OR IGNORE INTO notes VALUES (?, ?)", (name, value))
    return done.rowcount > 0
