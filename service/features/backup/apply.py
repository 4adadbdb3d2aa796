"""Applies the commands of a restore. The first commands store the parts of the archive in separate
tables. The last command replaces the whole state with these parts, so the state changes at the same
log entry on every node.

A part that belongs to another restore is refused. If the response to a command is lost, the worker
sends the same command again. This is harmless, because a repeated command has no effect.
"""

from collections.abc import Sequence
from typing import Protocol

from service.domain.commands import (
    RestoreAbandon,
    RestoreBegin,
    RestoreCommit,
    RestorePart,
    SessionDestroy,
)
from service.domain.results import WriteResult
from service.features.backup import staging_rows
from service.features.backup.record_kinds import Now
from service.features.backup.staging_rows import Position
from service.store.apply import sessions
from service.store.apply.tables import Tables
from service.store.changes import Timer
from service.store.index_offset import JUMP_INDEX_MAX
from service.store.rows import sessions as session_rows

FORGOTTEN_AFTER_MS = 60 * 60 * 1000
"""The stored parts are removed if no further part has arrived for this time."""
OVERTAKEN = "another restore has replaced this one, or this one took too long; nothing was changed"


class View(sessions.View, Tables, Protocol):
    """The methods of the state that this module uses."""

    def skip_indexes(self, count: int) -> None:
        """Add ``count`` to the data indexes of all later entries."""
        ...

    def replace_all(self, timers: Sequence[Timer]) -> None:
        """Record that the whole state was replaced.

        :param timers: the timers that ended or began because of the replacement.
        """
        ...


def begin(view: Tables, _index: int, stamp_ms: int, command: RestoreBegin) -> bool:
    """Begin a restore. If this restore has already begun, nothing changes."""
    connection = view.open()
    found = staging_rows.position(connection)
    if command.id not in (found.restore, found.committed):
        staging_rows.forget(connection)
        staging_rows.note(connection, Position(command.id, 0, stamp_ms, found.committed))
    return True


def stage(view: Tables, index: int, stamp_ms: int, command: RestorePart) -> WriteResult:
    """Store the next part of the archive."""
    connection = view.open()
    found = staging_rows.position(connection)
    if found.restore != command.id or command.number > found.parts:
        return WriteResult(ok=False, index=index, error=OVERTAKEN)
    if command.number == found.parts:
        staging_rows.stage(connection, command.rows, command.records)
        staging_rows.note(connection, found._replace(parts=found.parts + 1, touched_at_ms=stamp_ms))
    return WriteResult(ok=True, index=index)


def commit(view: View, index: int, stamp_ms: int, command: RestoreCommit) -> WriteResult:
    """If all parts are stored, replace the state with these parts."""
    connection = view.open()
    found = staging_rows.position(connection)
    if found.committed == command.id:
        return WriteResult(ok=True, index=index)
    if (found.restore, found.parts) != (command.id, command.parts):
        return WriteResult(ok=False, index=index, error=OVERTAKEN)
    if (skipped := min(command.last_index, JUMP_INDEX_MAX) + 1 - index) > 0:
        view.skip_indexes(skipped)
        index += skipped
    ended = [Timer(timer.name, index, 0) for timer in session_rows.timers(connection)]
    staging_rows.swap_in(connection, Now(index, stamp_ms), command.kv_index, command.sessions_index)
    staging_rows.forget(connection)
    staging_rows.note(connection, Position("", 0, stamp_ms, command.id))
    view.replace_all(ended + session_rows.timers(connection))
    if command.members:
        members = {name.lower() for name in command.members}
        for session in session_rows.find_all(connection, None):
            if session.node.lower() not in members:
                sessions.destroy(view, index, stamp_ms, SessionDestroy(session.id))
    return WriteResult(ok=True, index=index)


def abandon(view: Tables, _index: int, stamp_ms: int, command: RestoreAbandon) -> bool:
    """Remove the stored parts of a failed restore."""
    connection = view.open()
    found = staging_rows.position(connection)
    if found.restore == command.id:
        staging_rows.forget(connection)
        staging_rows.note(connection, Position("", 0, stamp_ms, found.committed))
    return True


def forget_old(view: Tables, stamp_ms: int) -> None:
    """Remove the stored parts of an abandoned restore. A restore counts as abandoned if no part has
    arrived for :data:`FORGOTTEN_AFTER_MS`, for example because the worker has stopped.
    """
    connection = view.open()
    found = staging_rows.position(connection)
    if found.restore and stamp_ms - found.touched_at_ms > FORGOTTEN_AFTER_MS:
        staging_rows.forget(connection)
        staging_rows.note(connection, Position("", 0, stamp_ms, found.committed))
