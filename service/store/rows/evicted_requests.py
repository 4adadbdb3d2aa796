"""Remembers each token's last idempotency keys whose results were removed for lack of space.

All tokens share the space for results. Without this table, a token that fills the space could make
the repeated write of another token take effect twice.
"""

from sqlite3 import Connection

from service.domain.acl.records import TOKENS, row_id

TABLE = "evicted_requests"
KEYS_MAX = 1_000
"""For each token. A change needs a new feature level."""
REAPED_MAX = 20_000
"""The most rows that one cleanup deletes. A change needs a new feature level."""

_ADD = f"""
    INSERT INTO {TABLE} SELECT first_index, id, substr(id, instr(id, char(10)) + 1) FROM requests
    WHERE first_index <= ? AND instr(id, char(10)) RETURNING owner
"""
_TRIM = f"""
    DELETE FROM {TABLE} WHERE owner = ?1 AND first_index <=
        (SELECT first_index FROM {TABLE} WHERE owner = ?1 ORDER BY 1 DESC LIMIT 1 OFFSET ?2)
"""
# The recursion jumps from owner to owner in the index instead of reading each owner's rows.
_REAP = f"""
    DELETE FROM {TABLE} WHERE first_index IN (
        WITH RECURSIVE owners (accessor) AS (
            SELECT min(owner) FROM {TABLE} UNION ALL
            SELECT (SELECT min(owner) FROM {TABLE} WHERE owner > accessor)
            FROM owners WHERE accessor IS NOT NULL
        )
        SELECT first_index FROM owners CROSS JOIN {TABLE} ON owner = accessor AND first_index <= ?
        WHERE NOT EXISTS (SELECT 1 FROM acl_records WHERE acl_records.id = ? || accessor)
        ORDER BY first_index LIMIT ?
    )
"""


def add(connection: Connection, up_to: int) -> None:
    """Remember the idempotency keys that tokens have used up to the index ``up_to``. Call this
    before the stored results of these requests are evicted.
    """
    for (owner,) in set(connection.execute(_ADD, (up_to,))):
        connection.execute(_TRIM, (owner, KEYS_MAX))


def reap(connection: Connection, up_to: int) -> None:
    """Forget a batch of the keys that deleted tokens used up to the index ``up_to``."""
    connection.execute(_REAP, (up_to, row_id(TOKENS, ""), REAPED_MAX))


def expire(connection: Connection, before: int) -> None:
    """Forget the evicted idempotency keys that were first used below the index ``before``."""
    connection.execute(f"DELETE FROM {TABLE} WHERE first_index < ?", (before,))
