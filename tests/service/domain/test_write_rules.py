"""No command can bypass schemas or protection rules because someone forgot to handle it."""

from typing import get_args

import pytest

from service.domain import commands, history, rollouts
from service.domain.acl import login
from service.domain.commands import Command, TxnOperation
from service.domain.conditions import Condition
from service.domain.effects import WriteRules, unchecked_values
from service.domain.keys import Prefixes

KEY = b"shop/limit"
VALUE = b"10"
PUT = commands.KvPut(KEY, VALUE)

WRITES = (
    PUT,
    commands.KvConditional(PUT, Condition()),
    commands.KvExpiring(PUT, ttl_ms=60_000),
    commands.KvLock(TxnOperation("lock", KEY, VALUE)),
    commands.Txn([TxnOperation("set", KEY, VALUE)]),
    commands.BoundedTxn([TxnOperation("set", KEY, VALUE)]),
)
DELETES = (commands.KvDelete(KEY), commands.KvDeleteTree(KEY))
WRAPPERS = (
    commands.IfAclUnchanged(1, PUT),
    commands.Idempotent("key", b"", PUT, b"", None, entries_max=1, bytes_max=1),
)
"""The state machine unwraps these before it checks protection rules."""

EXEMPT = {
    # This wrapper marks a command as validated.
    commands.IfSchemaUnchanged,
    # Undos and rollouts have their own checks.
    history.Revert,
    history.Rollback,
    rollouts.StartRollout,
    rollouts.WriteRollout,
    rollouts.EndRollout,
    # These only affect keys with a lock or TTL, which a protected prefix can't contain.
    commands.SessionDestroy,
    commands.SessionExpire,
    commands.ExpireKeys,
    # A restore replaces all keys, regardless of the rules.
    commands.RestoreCommit,
    # These don't change keys.
    commands.AclChange,
    commands.CheckState,
    commands.EndLockDelay,
    commands.FireEvent,
    commands.RaiseLevel,
    commands.ReapTokens,
    commands.ReapTombstones,
    commands.RecordBackup,
    commands.RecordServers,
    commands.RestoreAbandon,
    commands.RestoreBegin,
    commands.RestorePart,
    commands.SessionCreate,
    commands.SessionRenew,
    commands.SetAutopilot,
    commands.SetInternalValue,
    commands.SetSchema,
    commands.SwitchAcl,
    history.Purge,
    history.SetRetention,
    history.TrimHistory,
    login.EvictLogins,
    login.LogIn,
    login.LogOut,
    login.ReapLogins,
    login.RevokeSubject,
    login.SetAuthRecord,
    rollouts.PromoteRollout,
    rollouts.SetProtection,
    rollouts.UpdateRollout,
}


def name_of(command: Command) -> str:
    return type(command).__name__


def test_every_command_is_either_checked_or_exempt() -> None:
    checked = {type(command) for command in WRITES + DELETES + WRAPPERS}
    missing = sorted(kind.__name__ for kind in set(get_args(Command)) - checked - EXEMPT)
    assert not missing, (
        f"{', '.join(missing)} could bypass schemas and protection rules. If a command changes"
        " keys, handle it in unchecked_values and WriteRules.protected_name"
        " (service/domain/effects.py), and add an example to WRITES or DELETES in this file."
        " Otherwise, add it to EXEMPT."
    )


@pytest.mark.parametrize("command", WRITES + WRAPPERS, ids=name_of)
def test_schemas_see_every_written_value(command: Command) -> None:
    assert unchecked_values(command) == [(KEY, VALUE, 0)], (
        f"Add a case for {name_of(command)} to unchecked_values in service/domain/effects.py."
    )


@pytest.mark.parametrize("command", WRITES + DELETES, ids=name_of)
def test_protection_rules_see_every_changed_key(command: Command) -> None:
    assert WriteRules(protected=Prefixes([b"shop/"])).protected_name(command) == KEY, (
        f"Add a case for {name_of(command)} to protected_name in service/domain/effects.py."
    )
