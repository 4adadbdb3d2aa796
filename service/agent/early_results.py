"""Predicts the results of writes before the writes are applied to the state. This is possible for
unconditional puts and deletions, because they always succeed.

The Raft library (:class:`raft.runtime.server.RaftServer`) requests the predictions as soon as log
entries are committed. So the clients of these writes get their responses before the entries are
applied.

This module also records in shared memory which key each entry changes
(:mod:`service.ipc.shared_memory`). So a read of one key waits only for entries that may change this
key. See decision 30.
"""

from collections.abc import Callable, Sequence

from raft import Entry, EntryKind
from service.domain.commands import (
    AclChange,
    Command,
    KvConditional,
    KvDelete,
    KvDeleteTree,
    KvLock,
    KvPut,
    Permitted,
    ReapTokens,
    RestoreCommit,
    decode,
)
from service.domain.results import WriteResult, encode
from service.errors import CommandInvalid, CommandUnknown
from service.ipc.shared_memory import LeasePage

Seen = Callable[[], tuple[int, int]]

_MAY_CHANGE_ACL = frozenset((AclChange, ReapTokens, RestoreCommit))
_PUT_OR_DELETE = (KvPut, KvDelete)


class EarlyResults:
    """See the module's docstring. All methods run on the event loop's thread.

    :param page: the shared memory in which this object records which key each entry changes.
    :param acl_seen: returns :attr:`service.store.machine.KvMachine.acl_seen`.
    :param offset_seen: returns :attr:`service.store.machine.KvMachine.offset_seen`.
    """

    def __init__(self, page: LeasePage, acl_seen: Seen, offset_seen: Seen) -> None:
        self._page = page
        self._acl_seen = acl_seen
        self._offset_seen = offset_seen
        self._offset_unknown_until = 0
        self._last = 0
        self._acl_unknown_until = 0

    def __call__(self, entries: Sequence[Entry]) -> list[bytes | None]:
        """Predict the results of committed entries. The returned list contains None for each entry
        whose result can't be predicted.

        A predicted result does not contain the key's new ModifyIndex. This index can't be
        predicted, because a put does not change it if the key already has the same value.

        A result contains a data index. So nothing is predicted while a restore, which can change
        the index offset, may be among the entries that are not applied yet.
        """
        results: list[bytes | None] = []
        applied, offset = self._offset_seen()
        for index, _, kind, data in entries:
            command = _command(data) if kind is EntryKind.COMMAND else None
            if index != self._last + 1:
                self._acl_unknown_until = index - 1  # another node has led in the meantime
                self._offset_unknown_until = index - 1
            self._last = index
            if type(command) in _MAY_CHANGE_ACL or (command is None and kind is EntryKind.COMMAND):
                self._acl_unknown_until = index
                if command is None or (isinstance(command, RestoreCommit) and command.last_index):
                    self._offset_unknown_until = index
            self._page.note(index, None if command is None else _only_key(command))
            results.append(
                encode(WriteResult(ok=True, index=index + offset))
                if command is not None
                and applied >= self._offset_unknown_until
                and self._succeeds(command)
                else None
            )
        return results

    def _succeeds(self, command: Command) -> bool:
        """Whether it is certain that a command will succeed."""
        if type(command) is Permitted:
            as_of, seen_index = self._acl_seen()
            if as_of < self._acl_unknown_until or seen_index != command.seen_index:
                return False
            command = command.command
        if isinstance(command, _PUT_OR_DELETE):
            return command.cas is None
        return isinstance(command, KvDeleteTree)


def _only_key(command: Command) -> bytes | None:
    """The key of a command that changes a single key; None for all other commands."""
    if type(command) is Permitted:
        command = command.command
    if isinstance(command, _PUT_OR_DELETE):
        return command.key
    if isinstance(command, KvLock):
        return command.operation.key
    return command.key if isinstance(command, KvConditional) else None


def _command(data: bytes) -> Command | None:
    """Decode a command. Return None if the command is invalid or belongs to a later version. In
    both cases, the state machine reports the problem when it applies the entry.
    """
    try:
        return decode(data)[1]
    except (CommandInvalid, CommandUnknown):
        return None
