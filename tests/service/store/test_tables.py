"""The tables beside that of the keys: events, servers, the autopilot's configuration."""

from __future__ import annotations


def id_of(number: int) -> str:
    """The id of an event."""
    return f"00000000-0000-0000-0000-{number:012}"
