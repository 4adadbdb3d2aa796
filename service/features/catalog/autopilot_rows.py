"""Reads and writes the autopilot's configuration."""

from sqlite3 import Connection

import msgspec

from service.domain.autopilot import AutopilotConfiguration, Stored

TABLE = "autopilot"


def find(connection: Connection) -> Stored | None:
    """Read the configuration in effect; None if no configuration was ever set."""
    row = connection.execute(
        "SELECT configuration, create_index, modify_index FROM autopilot"
    ).fetchone()
    return (
        None
        if row is None
        else Stored(msgspec.msgpack.decode(row[0], type=AutopilotConfiguration), row[1], row[2])
    )


def put(connection: Connection, stored: Stored) -> None:
    """Store the configuration and replace the previous one."""
    row = (msgspec.msgpack.encode(stored.configuration), stored.create_index, stored.modify_index)
    connection.execute("INSERT OR REPLACE INTO autopilot VALUES (1, ?, ?, ?)", row)
