"""Applies commands on keys and prefixes. This module contains only rules: it reads and changes the
state through the protocol :class:`View`, and uses neither SQL nor a clock.
"""

from sqlite3 import Connection
from typing import Protocol

from service.domain.commands import (
    KvDelete,
    KvDeleteTree,
    KvPut,
    ReapTombstones,
)
from service.domain.results import WriteResult


class View(Protocol):
    """The state to which a command is applied. It includes the effects of all earlier entries, even
    of those in the same batch.
    """

    def modify_index(self, key: bytes) -> int:
        """The key's ModifyIndex; 0 if the key does not exist."""
        ...

    def put(self, index: int, key: bytes, value: bytes, flags: int) -> None:
        """Set a key. The ModifyIndex becomes ``index``, and the LockIndex becomes 0. The
        CreateIndex and the session of an existing key stay unchanged. If the key already has this
        value and these flags, and its LockIndex is 0, nothing changes, and the key keeps its
        ModifyIndex.
        """
        ...

    def delete(self, index: int, stamp_ms: int, key: bytes) -> None:
        """Delete a key and create a tombstone. If the key does not exist, nothing changes."""
        ...

    def delete_prefix(self, index: int, stamp_ms: int, prefix: bytes) -> None:
        """Delete all keys with the prefix, and create a tombstone for each key. If there are no
        such keys, nothing changes.
        """
        ...

    def open(self) -> Connection:
        """Return the connection, for all tables except the table of keys."""
        ...

    def reap(self, up_to: int) -> None:
        """Remove the tombstones up to and including the index ``up_to``."""
        ...


def put(view: View, index: int, _stamp_ms: int, command: KvPut) -> WriteResult:
    """Set a key if the command's condition (cas) holds; see :class:`service.domain.commands.KvPut`.

    The result contains the index of the command as the key's new ModifyIndex. If the key already
    had the same value, the key keeps its old ModifyIndex, and the caller later corrects the result.
    """
    if command.cas is not None and (found := view.modify_index(command.key)) != command.cas:
        return WriteResult(ok=False, index=index, modify_index=found)
    view.put(index, command.key, command.value, command.flags)
    return WriteResult(ok=True, index=index, modify_index=index)


def delete(view: View, index: int, stamp_ms: int, command: KvDelete) -> WriteResult:
    """Delete a key if the command's condition (cas) holds; see
    :class:`service.domain.commands.KvDelete`.
    """
    if command.cas is not None:
        found = view.modify_index(command.key)
        if found == 0:
            return WriteResult(ok=True, index=index)
        if found != command.cas:
            return WriteResult(ok=False, index=index, modify_index=found)
    view.delete(index, stamp_ms, command.key)
    return WriteResult(ok=True, index=index)


def delete_tree(view: View, index: int, stamp_ms: int, command: KvDeleteTree) -> bool:
    """Delete every key with the prefix; the empty prefix means all keys."""
    view.delete_prefix(index, stamp_ms, command.prefix)
    return True


def reap_tombstones(view: View, _index: int, _stamp_ms: int, command: ReapTombstones) -> bool:
    """Remove old tombstones (records of deleted keys). Afterwards, a listing that finds neither
    keys nor tombstones returns the index at which any key was last changed.
    """
    view.reap(command.up_to)
    return True
