"""Applies the command that stores a note."""

from service.domain.commands import KeepNote
from service.store.apply.tables import Tables
from service.store.rows import internal_values


def keep(view: Tables, _index: int, _stamp_ms: int, command: KeepNote) -> bool:
    """Store a note, unless one with this name exists."""
    return internal_values.add(view.open(), command.name, command.value)
