"""Applies the command that fires an event: the event is stored, and the oldest event is removed if
there are too many.
"""

from service.domain.commands import FireEvent
from service.features.events import rows as event_rows
from service.features.events.model import KEPT, Event
from service.store.apply.tables import Tables


def fire(view: Tables, _index: int, _stamp_ms: int, command: FireEvent) -> bool:
    """Store an event."""
    connection = view.open()
    ltime = event_rows.newest(connection) + 1
    filters = (command.node_filter, command.service_filter, command.tag_filter)
    event_rows.add(connection, Event(ltime, command.id, command.name, command.payload, *filters))
    event_rows.forget(connection, ltime - KEPT)
    view.changed(event_rows.TABLE)
    return True
