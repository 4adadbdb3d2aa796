"""Supports feature level 6, which keeps ``checks_content`` in the ``content_checks`` table."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from sqlite3 import Connection
from typing import TYPE_CHECKING

from service.store.disk import engine

if TYPE_CHECKING:  # web workers import this module, and must not load SQLAlchemy
    from service.store.tables import Restore

_COLUMN_LEVEL = 7


def is_active(connection: Connection) -> bool:
    """Return whether the state still has the ``content_checks`` table."""
    return engine.level(connection) < _COLUMN_LEVEL


def checks_content(connection: Connection, prefix: bytes) -> bool:
    """Return whether a prefix's schema checks embedded YAML and JSON."""
    query = "SELECT 1 FROM content_checks WHERE prefix = ?"
    return connection.execute(query, (prefix,)).fetchone() is not None


def store_checks_content(connection: Connection, prefix: bytes, *, enabled: bool) -> None:
    """Record whether a prefix's schema checks embedded YAML and JSON."""
    if enabled:
        connection.execute("REPLACE INTO content_checks VALUES (?)", (prefix,))
    else:
        connection.execute("DELETE FROM content_checks WHERE prefix = ?", (prefix,))


@contextmanager
def around_restore(connection: Connection, restore: Restore) -> Iterator[None]:
    """Disable content checks when a level 6 node restores a backup that predates them."""
    yield
    if "schemas" in restore.tables and "content_checks" not in restore.tables:
        connection.execute("DELETE FROM content_checks")


def migrate(connection: Connection) -> None:
    """Copy ``content_checks`` into the column that replaces it."""
    connection.execute(
        "UPDATE schemas SET checks_content = 1 WHERE prefix IN (SELECT prefix FROM content_checks)"
    )
