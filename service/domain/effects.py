"""Static analysis of what a command may change and whether it can fail.

Nodes use :func:`effects` to decide which writes they can acknowledge before applying them, and
which entries they can defer and batch (see docs/design/raft.md). A wrong prediction could
acknowledge a write that later fails, so ``tests/service/agent/test_early_results.py`` checks the
predictions against the real state machine.
"""

from collections.abc import Sequence
from hashlib import blake2b
from typing import NamedTuple, assert_never

import msgspec

from service.domain import commands, history, rollouts
from service.domain.acl import login
from service.domain.commands import Command, TxnOperation
from service.domain.keys import Prefixes
from service.domain.redaction import Redacted
from service.domain.rollouts import StartRollout
from service.domain.txn import WRITE_VERBS


class Effects(Redacted, msgspec.Struct, frozen=True, gc=False):
    """What's known about a command's effects before it's applied.

    :param keys: every key it can change, or None if that depends on the state.
    :param changes_acl: whether it can advance the ACL index.
    :param changes_write_rules: whether it can change schemas or protection rules.
    :param always_succeeds: whether it returns a successful ``WriteResult`` in every state.
    :param plain_put: whether it only sets ``keys``, unconditionally.
    :param compares: whether it's conditional on the ModifyIndex of ``keys``.
    :param locks: the keys it tries to lock.
    """

    keys: Sequence[bytes] | None
    changes_acl: bool = False
    changes_write_rules: bool = False
    always_succeeds: bool = False
    plain_put: bool = False
    compares: bool = False
    locks: Sequence[bytes] = ()

    @property
    def has_distinct_keys(self) -> bool:
        """Whether the command is a write whose keys are known, and that writes no key twice."""
        keys = self.keys
        return keys is not None and (len(keys) == 1 or 0 < len(keys) == len(set(keys)))


def effects(command: Command) -> Effects:  # noqa: C901, PLR0911, PLR0912 - a case for each command
    """Predict what a command may change, without reading the state.

    The match is exhaustive, so mypy reports any command that's missing.
    """
    match command:
        case commands.KvPut() if command.cas is None:
            return Effects((command.key,), always_succeeds=True, plain_put=True)
        case commands.KvDelete() if command.cas is None:
            return Effects((command.key,), always_succeeds=True)
        case commands.KvPut() | commands.KvDelete():
            return Effects((command.key,), compares=True)
        case (
            commands.IfAclUnchanged()
            | commands.IfSchemaUnchanged()
            | commands.Idempotent()
            | commands.KvExpiring()
        ):
            inner = effects(command.command)
            return msgspec.structs.replace(inner, always_succeeds=False, plain_put=False)
        case commands.KvConditional():
            return Effects((command.key,), compares=True, locks=effects(command.command).locks)
        case commands.Txn():
            return _txn_effects(command.operations)
        case commands.KvLock(operation):
            locks = (operation.key,) if operation.verb == "lock" else ()
            return Effects((operation.key,), locks=locks)
        case commands.KvDeleteTree():
            return Effects(None, always_succeeds=True)
        case (
            commands.SessionDestroy()
            | commands.SessionExpire()
            | commands.ExpireKeys()
            | history.Revert()
            | history.Rollback()
            | rollouts.StartRollout()
            | rollouts.WriteRollout()
            | rollouts.EndRollout()
        ):
            return Effects(None)
        case commands.RestoreCommit():
            return Effects(None, changes_acl=True, changes_write_rules=True)
        case commands.SetSchema() | rollouts.SetProtection():
            return Effects((), changes_write_rules=True)
        case commands.AclChange() | commands.ReapTokens() | commands.SwitchAcl():
            return Effects((), changes_acl=True)
        case login.SetAuthRecord() | login.LogOut() | login.RevokeSubject() | login.EvictLogins():
            return Effects((), changes_acl=True)
        case (
            commands.SessionCreate()
            | commands.SessionRenew()
            | commands.EndLockDelay()
            | commands.ReapTombstones()
            | commands.CheckState()
            | commands.SetInternalValue()
            | commands.RaiseLevel()
            | commands.FireEvent()
            | commands.RecordServers()
            | commands.SetAutopilot()
            | history.Purge()
            | history.SetRetention()
            | history.TrimHistory()
            | rollouts.UpdateRollout()
            | rollouts.PromoteRollout()
            | commands.RestoreBegin()
            | commands.RestorePart()
            | commands.RestoreAbandon()
            | commands.RecordBackup()
            | login.LogIn()
            | login.ReapLogins()
        ):
            return Effects(())
        case _:
            assert_never(command)


def _txn_effects(operations: Sequence[TxnOperation]) -> Effects:
    verbs = {operation.verb for operation in operations}
    return Effects(
        None if "delete-tree" in verbs else [operation.key for operation in operations],
        plain_put=verbs == {"set"},
        locks=[operation.key for operation in operations if operation.verb == "lock"]
        if "lock" in verbs
        else (),
    )


class WriteRules(NamedTuple):
    """The prefixes where a schema or protection rule can reject writes.

    Workers validate values before proposing them. Validating at apply time would be too late,
    because the leader may already have acknowledged the write (see docs/design/raft.md).
    Nodes therefore only accept a value under a schema's prefix if its command is wrapped in
    :class:`service.domain.commands.IfSchemaUnchanged`.

    :param version: the index of the latest schema change.
    :param prefixes: the prefixes that have a schema.
    :param indexes: the index at which each of those schemas was set.
    :param protected: the prefixes that require a rollout, or None if there are none.
    """

    version: int = 0
    prefixes: tuple[bytes, ...] = ()
    indexes: tuple[int, ...] = ()
    protected: Prefixes | None = None

    def is_current(self, version: int, names: list[bytes]) -> bool:
        """Return whether the schemas for ``names`` are unchanged since ``version``."""
        return version == self.version or version == self.version_for(names)

    def version_for(self, names: list[bytes]) -> int:
        """Return a version that depends only on the schemas for these keys and prefixes."""
        directories = tuple(name for name in names if name[-1:] in {b"", b"/"})
        # Seven bytes always fit in a signed 64-bit integer.
        digest = blake2b(digest_size=7)
        for prefix, index in zip(self.prefixes, self.indexes, strict=True):
            if prefix.startswith(directories) or any(name.startswith(prefix) for name in names):
                digest.update(b"%d," % index)
        return int.from_bytes(digest.digest())

    def needs_validation(self, command: Command) -> bool:
        """Return whether a command writes unvalidated values under a prefix with a schema."""
        if not self.prefixes:
            return False
        return any(key.startswith(self.prefixes) for key, _, _ in unchecked_values(command))

    def protected_name(self, command: Command) -> bytes | None:  # noqa: PLR0911 - one for each write
        """Return the first protected key or prefix that a direct write touches, or None."""
        if (protected := self.protected) is None:
            return None
        match command:
            case commands.KvPut() | commands.KvDelete() | commands.KvConditional():
                return command.key if protected.covers(command.key) else None
            case commands.KvDeleteTree():
                return command.prefix if protected.overlaps(command.prefix) else None
            case commands.KvExpiring():
                return self.protected_name(command.command)
            case commands.KvLock() if protected.covers(command.operation.key):
                return command.operation.key
            case commands.Txn():
                for operation in command.operations:
                    touches = (
                        protected.overlaps if operation.verb == "delete-tree" else protected.covers
                    )
                    if operation.verb in WRITE_VERBS and touches(operation.key):
                        return operation.key
        return None


NO_WRITE_RULES = WriteRules()


def checked_names(command: Command) -> list[bytes]:
    """Return the keys whose schemas apply to a command; for a rollout, return its prefix."""
    inner = command.command if isinstance(command, commands.Idempotent) else command
    if isinstance(inner, StartRollout):
        return [inner.prefix]
    return [key for key, _, _ in unchecked_values(inner)]


def unchecked_values(command: Command) -> list[tuple[bytes, bytes, int]]:
    """Return the ``(key, value, flags)`` of each write that hasn't passed schema validation."""
    match command:
        case commands.KvPut():
            return [(command.key, command.value, command.flags)]
        case (
            commands.IfAclUnchanged()
            | commands.Idempotent()
            | commands.KvExpiring()
            | commands.KvConditional()
        ):
            return unchecked_values(command.command)
        case commands.KvLock():
            return [(command.operation.key, command.operation.value, command.operation.flags)]
        case commands.Txn():
            writes = (
                operation
                for operation in command.operations
                if operation.verb in _VALUE_WRITING_VERBS
            )
            return [(write.key, write.value, write.flags) for write in writes]
        case _:
            return []


_VALUE_WRITING_VERBS = frozenset({"set", "cas", "lock", "unlock"})
