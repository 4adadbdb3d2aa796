"""Applies commands on sessions, locks and lock delays."""

from typing import Protocol

from service.domain.commands import (
    EndLockDelay,
    KvLock,
    SessionCreate,
    SessionDestroy,
    SessionExpire,
    SessionRenew,
)
from service.domain.entries import Session
from service.domain.results import SessionResult, WriteResult
from service.domain.txn import LockRefused, OperationFailed, PutLock, Rewrite, Workspace
from service.store.apply import txn

DELETE = "delete"
"""The ``Behavior`` of a session whose locked keys are deleted when the session ends."""


class View(txn.View, Protocol):
    """The state to which a command is applied. It includes the effects of all earlier entries, even
    of those in the same batch.
    """

    def held_keys(self, id_: str) -> list[bytes]:
        """The keys that a session holds, in byte order."""
        ...

    def release_keys(self, index: int, id_: str, keys: list[bytes]) -> None:
        """Unlock all keys that a session holds. The value, the flags and the LockIndex of each key
        stay unchanged.

        :param keys: the result of :meth:`held_keys`.
        """
        ...

    def add_session(self, index: int, session: Session) -> None:
        """Create a session."""
        ...

    def renew_session(self, index: int, session: Session) -> None:
        """Renew a session, if it has a TTL."""
        ...

    def renewed_index(self, id_: str) -> int:
        """The index at which a session was created or last renewed; 0 if the session does not
        exist.
        """
        ...

    def remove_session(self, index: int, id_: str) -> None:
        """Remove a session that holds no keys."""
        ...

    def delay_lock(self, index: int, key: bytes, duration_ns: int) -> None:
        """Begin a key's lock delay. The lock delay lasts until :meth:`end_delay` is called."""
        ...

    def end_delay(self, index: int, key: bytes, since_index: int) -> None:
        """End the lock delay that began at ``since_index``. If another lock delay of the key has
        begun since then, nothing changes.
        """
        ...


def lock(view: View, index: int, _stamp_ms: int, command: KvLock) -> WriteResult:
    """Lock or unlock a key, like a transaction with one operation. There is one difference: if
    another session holds the key, the result is False, whereas a transaction would fail with an
    error.
    """
    operation = command.operation
    if operation.verb == "lock" and view.is_delayed(operation.key):
        return WriteResult(ok=False, index=index)
    workspace = Workspace(txn.Found(view, [operation]), index)
    try:
        workspace.execute(operation)
    except LockRefused:
        return WriteResult(ok=False, index=index)
    except OperationFailed as failure:
        return WriteResult(ok=False, index=index, error=str(failure))
    for effect in workspace.effects:
        if isinstance(effect, PutLock):
            view.put_lock(index, effect.row)
        elif isinstance(effect, Rewrite):
            view.rewrite(effect.key)
    row = workspace.row(operation.key)
    return WriteResult(ok=True, index=index, modify_index=row.modify_index if row else 0)


def create(view: View, index: int, _stamp_ms: int, command: SessionCreate) -> bool:
    """Create a session, unless its id is in use."""
    if view.session(command.session.id) is not None:
        return False
    view.add_session(index, command.session)
    return True


def destroy(view: View, index: int, stamp_ms: int, command: SessionDestroy) -> bool:
    """End a session. The command also succeeds if the session does not exist."""
    _end(view, index, stamp_ms, command.id)
    return True


def expire(view: View, index: int, stamp_ms: int, command: SessionExpire) -> bool:
    """End an expired session, unless it was renewed in the meantime."""
    if view.renewed_index(command.id) != command.renewed_index:
        return False
    _end(view, index, stamp_ms, command.id)
    return True


def renew(view: View, index: int, _stamp_ms: int, command: SessionRenew) -> SessionResult:
    """Renew a session. Blocking queries do not return when a session is renewed."""
    session = view.session(command.id)
    if session is not None:
        view.renew_session(index, session)
    return SessionResult(index, session)


def end_lock_delay(view: View, index: int, _stamp_ms: int, command: EndLockDelay) -> bool:
    """End a lock delay."""
    view.end_delay(index, command.key, command.since_index)
    return True


def _end(view: View, index: int, stamp_ms: int, id_: str) -> None:
    """End a session: release or delete the keys that the session holds, begin the lock delays of
    these keys, and remove the session. All these changes have the same index.
    """
    session = view.session(id_)
    if session is None:
        return
    keys = view.held_keys(id_)
    if session.behavior == DELETE:
        for key in keys:
            view.delete(index, stamp_ms, key)
    elif keys:
        view.release_keys(index, id_, keys)
    if session.lock_delay_ns > 0:
        for key in keys:
            view.delay_lock(index, key, session.lock_delay_ns)
    view.remove_session(index, id_)
