"""Enforces :mod:`service.domain.key_guard` on the leader, which decides the order of writes."""

import sys
from collections.abc import Callable

from raft.core.log import RaftLog
from raft.core.model import EntryKind
from service.domain import codec, commands, key_guard
from service.domain.effects import effects
from service.domain.key_guard import KeyGuard

_WRAPPERS = commands.IfAclUnchanged | commands.IfSchemaUnchanged | commands.Idempotent
_EXPIRATIONS = commands.ExpireKeys | commands.SessionExpire | commands.SessionDestroy
"""These can be frequent, and they only delete temporary keys that a check can't rely on anyway."""


class KeyGuards:
    """The last step of Raft's ``stamp`` hook. Use it only on the event loop.

    :param read_log: returns the leader's log, including its uncommitted entries.
    """

    def __init__(self, read_log: Callable[[], RaftLog | None]) -> None:
        self._read_log = read_log
        self._batch: list[bytes] = []

    def admit(self, proposal: bytes, stamp_ms: int) -> bytes:
        """Return a proposal's log entry, which changes nothing if its guard doesn't hold."""
        if (guard := key_guard.find(proposal)) and not self._holds(guard):
            proposal = key_guard.failing(proposal)
        self._batch.append(entry := codec.admit(proposal, stamp_ms))
        return entry

    def end_batch(self) -> None:
        """Forget the entries stamped so far, which are about to be appended to the log."""
        self._batch.clear()

    def _holds(self, guard: KeyGuard) -> bool:
        log = self._read_log()
        if log is None or not log.first_index - 1 <= guard.seen <= log.last_index:
            return False
        entries = log.entries_from(guard.seen + 1, sys.maxsize)
        later = [entry.data for entry in entries if entry.kind is EntryKind.COMMAND]
        prefixes = tuple(guard.prefixes)
        return not any(_may_write(entry, prefixes) for entry in (*later, *self._batch))


def _may_write(entry: bytes, prefixes: tuple[bytes, ...]) -> bool:
    _, command = codec.decode(entry)
    while isinstance(command, _WRAPPERS):
        if isinstance(command, commands.IfAclUnchanged) and command.seen_index < 0:
            return False  # its own guard failed, and two reverts mustn't keep blocking each other
        command = command.command
    if isinstance(command, _EXPIRATIONS):
        return False
    keys = effects(command).keys
    return keys is None or any(key.startswith(prefixes) for key in keys)
