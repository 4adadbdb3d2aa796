"""Records key expiration times in the history, from feature level 9.

A revision holds the deadline of the content that it replaced. Adding, clearing, or shortening a TTL
is a change even if the value stays the same. A *renewal*, which only moves it later, isn't.
"""

from sqlite3 import Connection

from service.domain.levels import EXACT_UNDO_LEVEL
from service.domain.stored_texts.changes import TTL_ENDED
from service.features.history import pins
from service.store.disk import engine

UNKNOWN = 0
"""The deadline of a value that was replaced before level 9, and that may have had a TTL."""
TTL_MARK = " (TTL)"
"""What release 3.0 appended to the address of a change that set a TTL."""

_IS_MARKED = f"address GLOB '*{TTL_MARK}'"
_IS_EXPIRATION = f"reason = '{TTL_ENDED}' AND address = ''"
_MAY_HAVE_HAD_TTL = f"""
    SELECT 1 FROM revisions JOIN heads USING (key) WHERE id = ? AND (
        key IN (SELECT key FROM deadlines)
        OR (SELECT {_IS_MARKED} FROM changes WHERE at = previous)
        OR (SELECT max({_IS_EXPIRATION}) FROM changes WHERE at IN (revisions.at, heads.at))
    )
"""


def is_unknown(connection: Connection, revision: int | None) -> bool:
    """Return whether the old value in the revision with this row id may have lost its TTL."""
    query = f"SELECT 1 FROM revisions WHERE id = ? AND old_expires_ms = {UNKNOWN}"
    if engine.level(connection) < EXACT_UNDO_LEVEL:
        query = _MAY_HAVE_HAD_TTL
    return bool(connection.execute(query, (revision,)).fetchall())


def migrate(connection: Connection) -> None:
    """Store what :func:`is_unknown` inferred until now.

    Not every TTL left a mark, so no old value of a key that's still temporary counts as permanent.
    The marks stay in their rows, because removing them could double the pause in writes.
    """
    expirations = f"SELECT at FROM changes WHERE {_IS_EXPIRATION}"
    connection.execute(
        "UPDATE revisions SET old_expires_ms = (SELECT stamp_ms FROM changes WHERE at ="
        f" revisions.at) WHERE at IN ({expirations}) AND old_flags IS NOT NULL"
    )
    for table in ("revisions", pins.TABLE):
        connection.execute(
            f"""UPDATE {table} SET old_expires_ms = {UNKNOWN}
            WHERE old_flags IS NOT NULL AND old_expires_ms IS NULL AND (
                key IN (SELECT key FROM deadlines)
                OR previous IN (SELECT at FROM changes WHERE {_IS_MARKED})
                OR key IN (SELECT key FROM heads WHERE at IN ({expirations}))
            )"""
        )
