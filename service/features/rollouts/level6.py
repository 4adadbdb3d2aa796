"""Stores rollouts in feature level 6's format, until the cluster reaches level 7."""

from sqlite3 import Connection

import msgspec


def encode(rollout: msgspec.Struct, *, has_progress: bool, is_repair_or_drill: bool) -> bytes:
    """Encode a rollout to the same bytes as level 6, which omits unused trailing fields."""
    if is_repair_or_drill:
        last_field = "drill"
    elif has_progress:
        last_field = "version"
    else:
        last_field = "ended_ms"
    count = rollout.__struct_fields__.index(last_field) + 1
    return msgspec.msgpack.encode(msgspec.structs.astuple(rollout)[:count])


def last_emergency_ms(connection: Connection) -> int:
    """Return the time of the last emergency change in Unix milliseconds, or 0 if there was none."""
    query = "SELECT coalesce(max(modify_index), 0) FROM table_indexes WHERE name = 'emergency-ms'"
    return int(connection.execute(query).fetchone()[0])


def store_emergency(connection: Connection, stamp_ms: int) -> None:
    """Record the time of an emergency change in a column that otherwise holds indexes."""
    connection.execute("REPLACE INTO table_indexes VALUES ('emergency-ms', ?)", (stamp_ms,))


def migrate_emergency(connection: Connection) -> None:
    """Move the time of the last emergency change to its own column."""
    connection.execute(
        "INSERT INTO last_emergency (id, at_ms)"
        " SELECT 1, modify_index FROM table_indexes WHERE name = 'emergency-ms'"
    )
    connection.execute("DELETE FROM table_indexes WHERE name = 'emergency-ms'")
