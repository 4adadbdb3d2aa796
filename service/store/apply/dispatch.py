"""Selects the function that applies a command, by the class of the command."""

from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from service.domain.commands import (
    AclChange,
    BoundedTxn,
    CheckState,
    Command,
    EndLockDelay,
    FireEvent,
    KeepNote,
    KvConditional,
    KvDelete,
    KvDeleteTree,
    KvLock,
    KvPut,
    Once,
    Permitted,
    RaiseLevel,
    ReapTokens,
    ReapTombstones,
    RecordServers,
    RestoreAbandon,
    RestoreBegin,
    RestoreCommit,
    RestorePart,
    SessionCreate,
    SessionDestroy,
    SessionExpire,
    SessionRenew,
    SetAutopilot,
    SwitchAcl,
    Txn,
)
from service.domain.results import Result, WriteResult
from service.errors import CommandInvalid
from service.features.backup import apply as archive
from service.features.catalog import apply_autopilot, apply_servers
from service.features.events import apply as events
from service.store.apply import (
    acl,
    conditions,
    idempotency,
    internal_values,
    kv,
    levels,
    sessions,
    txn,
)
from service.store.apply.tables import Tables


class View(archive.View, acl.View, levels.View, Tables, Protocol):
    """All methods of the state that the commands need."""

    offset: int


def _reap(view: View, index: int, stamp_ms: int, command: ReapTombstones) -> bool:
    """Remove old tombstones and the parts of an abandoned restore. The leader proposes this command
    from time to time.
    """
    archive.forget_old(view, stamp_ms)
    return kv.reap_tombstones(view, index, stamp_ms, command)


def _check_state(view: View, index: int, _stamp_ms: int, _command: CheckState) -> WriteResult:
    """Change nothing. After this entry, the caller computes the digest of the state. The result
    contains the log index, because the nodes store their digests under this index.
    """
    return WriteResult(ok=True, index=index - view.offset)


def _refuse(_view: View, _index: int, _stamp_ms: int, problem: CommandInvalid) -> bool:
    """Raise the error that was found when an entry was decoded. The entry then fails in the same
    way as a valid command that can't be applied.
    """
    raise problem


_HANDLERS: dict[type[Command | CommandInvalid], Callable[[Any, int, int, Any], bool | Result]] = {
    KvPut: kv.put,
    KvDelete: kv.delete,
    KvDeleteTree: kv.delete_tree,
    KvConditional: conditions.execute,
    ReapTombstones: _reap,
    CheckState: _check_state,
    Txn: txn.execute,
    BoundedTxn: txn.execute,
    KvLock: sessions.lock,
    SessionCreate: sessions.create,
    SessionDestroy: sessions.destroy,
    SessionRenew: sessions.renew,
    SessionExpire: sessions.expire,
    EndLockDelay: sessions.end_lock_delay,
    FireEvent: events.fire,
    RecordServers: apply_servers.record,
    SetAutopilot: apply_autopilot.configure,
    KeepNote: internal_values.keep,
    RaiseLevel: levels.rise,
    RestoreBegin: archive.begin,
    RestorePart: archive.stage,
    RestoreCommit: archive.commit,
    RestoreAbandon: archive.abandon,
    Once: lambda view, index, stamp_ms, command: idempotency.execute(
        view, index, command, partial(apply, view, index, stamp_ms)
    ),
    AclChange: acl.change,
    ReapTokens: acl.reap,
    SwitchAcl: acl.switch,
    CommandInvalid: _refuse,
    Permitted: lambda view, index, stamp_ms, command: acl.execute(
        view, command, partial(apply, view, index, stamp_ms)
    ),
}


def apply(view: View, index: int, stamp_ms: int, command: Command | CommandInvalid) -> Result:
    """Apply a command.

    :param index: the data index of the command's entry (:mod:`service.store.index_offset`).
    :param stamp_ms: the time at which the leader appended the entry, in milliseconds since 1970.
    :param command: the command. If the entry contains no valid command, ``command`` is the error
        that was found when the entry was decoded. This function then raises the error.
    :returns: the result for the sender of the command.
    """
    done = _HANDLERS[type(command)](view, index, stamp_ms, command)
    return WriteResult(done, index) if isinstance(done, bool) else done
