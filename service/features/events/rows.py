"""Reads and writes user events."""

from sqlite3 import Connection

from service.features.events.model import Event

TABLE = "events"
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
        Event(
            ltime=ltime,
            id=id_,
            name=name,
            payload=payload,
            node_filter=node_filter.decode("utf-8", "surrogateescape"),
            service_filter=service_filter.decode("utf-8", "surrogateescape"),
            tag_filter=tag_filter.decode("utf-8", "surrogateescape"),
        )
        for ltime, id_, name, payload, node_filter, service_filter, tag_filter in rows
    ]
