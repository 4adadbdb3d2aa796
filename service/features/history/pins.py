"""Keeps a change revertible while a rollout is confirming it, regardless of history trimming.

*Pinning* a change copies its revisions to a table that's neither trimmed nor counted toward the
history's size. Exempting the originals instead would let one large rollout evict everything else.
"""

from sqlite3 import Connection

from service.domain.acl.authorizer import Range
from service.domain.levels import EXACT_UNDO_LEVEL, ROLLOUT_RETENTION_LEVEL
from service.store.disk import engine

TABLE = "pinned_revisions"
_COLUMNS = "at, key, previous, old_flags, old"


def are_supported(connection: Connection) -> bool:
    """Return whether the cluster's feature level supports pinning."""
    return engine.level(connection) >= ROLLOUT_RETENTION_LEVEL


def pin(connection: Connection, index: int) -> None:
    """Pin the change at ``index``, which must still have all of its revisions."""
    columns = _COLUMNS + ", old_expires_ms" * (engine.level(connection) >= EXACT_UNDO_LEVEL)
    originals = f"SELECT {columns} FROM revisions WHERE at = ? ORDER BY key"
    connection.execute(f"INSERT INTO {TABLE} ({columns}) {originals}", (index,))


def unpin(connection: Connection, index: int) -> None:
    """Delete the copy of the change at ``index``, if there is one."""
    if are_supported(connection):
        connection.execute(f"DELETE FROM {TABLE} WHERE at = ?", (index,))


def is_pinned(connection: Connection, index: int) -> bool:
    """Return whether the change at ``index`` is pinned."""
    query = f"SELECT 1 FROM {TABLE} WHERE at = ? LIMIT 1"
    return are_supported(connection) and bool(connection.execute(query, (index,)).fetchall())


def has_deadline(connection: Connection, keys: Range) -> bool:
    """Return whether reverting a pinned change could give one of ``keys`` a TTL."""
    query = f"SELECT 1 FROM {TABLE} WHERE key >= ? AND key < ? AND old_expires_ms > 0 LIMIT 1"
    return engine.level(connection) >= EXACT_UNDO_LEVEL and bool(
        connection.execute(query, keys).fetchall()
    )


def drop_values(connection: Connection, condition: str, parameters: dict[str, object]) -> None:
    """Clear the old values of the pinned revisions that match an SQL condition."""
    if are_supported(connection):
        connection.execute(f"UPDATE {TABLE} SET old = NULL WHERE {condition}", parameters)
