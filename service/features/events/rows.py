"""Reads and writes user events."""

from sqlite3 import Connection

from sqlalchemy import Column, Integer, LargeBinary, MetaData, Table, Text

from service.features.events.model import Event
from service.store.tables import OnRestore, StateTable

EVENTS = StateTable(
    Table(
        "events",
        MetaData(),
        Column("ltime", Integer, primary_key=True),
        Column("id", Text, nullable=False),
        Column("name", LargeBinary, nullable=False),
        Column("payload", LargeBinary, nullable=False),
        Column("node_filter", LargeBinary, nullable=False),
        Column("service_filter", LargeBinary, nullable=False),
        Column("tag_filter", LargeBinary, nullable=False),
        sqlite_strict=True,
    ),
    level=1,
    on_restore=OnRestore.KEEP,  # as in Consul, events are not part of an archive
    position=3,
)
TABLE = EVENTS.name
FIRST_LTIME = 2  # the LTime of Consul's first event


def newest(connection: Connection) -> int:
    """Return the LTime (Consul's event number) of the newest event. If there are no events, return
    1, because the first event gets the LTime 2, as in Consul.
    """
    found: int | None = connection.execute("SELECT max(ltime) FROM events").fetchone()[0]
    return FIRST_LTIME - 1 if found is None else found


def add(connection: Connection, event: Event) -> None:
    """Store an event."""
    filters = [text.encode("utf-8", "surrogateescape") for text in event[4:]]
    connection.execute("INSERT INTO events VALUES (?, ?, ?, ?, ?, ?, ?)", (*event[:4], *filters))


def forget(connection: Connection, up_to: int) -> None:
    """Remove the events up to and including the LTime ``up_to``."""
    connection.execute("DELETE FROM events WHERE ltime <= ?", (up_to,))


def every(connection: Connection) -> list[Event]:
    """All events, the oldest first."""
    rows = connection.execute("SELECT * FROM events ORDER BY ltime").fetchall()
    return [
        Event(*row[:4], *(text.decode("utf-8", "surrogateescape") for text in row[4:]))
        for row in rows
    ]
