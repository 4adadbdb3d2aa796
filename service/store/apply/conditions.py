"""Applies a command on a key only if a condition on this key holds."""

from service.domain.commands import KvConditional, KvDelete, KvPut
from service.domain.results import WriteResult
from service.store.apply import kv, sessions
from service.store.transaction import Transaction


def execute(view: Transaction, index: int, stamp_ms: int, command: KvConditional) -> WriteResult:
    """Apply the command if the condition holds. Otherwise the result contains the key's
    ModifyIndex, so that the client sees the current version of the key.
    """
    found = view.modify_index(command.key)
    if not command.condition.holds(found):
        return WriteResult(ok=False, index=index, modify_index=found, unmet=True)
    match command.command:
        case KvPut() as put:
            return kv.put(view, index, stamp_ms, put)
        case KvDelete() as delete:
            return kv.delete(view, index, stamp_ms, delete)
        case lock:
            return sessions.lock(view, index, stamp_ms, lock)
