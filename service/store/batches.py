"""Decodes a batch of committed Raft log entries, and applies their commands to the state."""

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field

import msgspec

from service.domain.codec import decode
from service.domain.commands import Checked, Command, KvPut, Once, Permitted
from service.domain.effects import effects
from service.domain.results import Result, Unchecked, WriteResult
from service.errors import CommandInvalid, CommandUnknown
from service.store.registry import Registry
from service.store.transaction import Transaction


def check_order(entries: Sequence[tuple[int, int, bytes | None]], applied: int) -> None:
    """Check that the entries follow the applied index without a gap.

    :raises ValueError: when an entry is missing.
    """
    for expected, (index, _, _) in enumerate(entries, applied + 1):
        if index != expected:
            raise ValueError(f"entry {index} does not follow entry {expected - 1}")


def read(
    entries: Sequence[tuple[int, int, bytes | None]],
) -> tuple[list[tuple[int, Command | CommandInvalid] | None], CommandUnknown | None]:
    """Decode the entries up to the first entry that needs a later version of kvorum.

    :returns: the list of commands, and the error for the entry that needs a later version (None if
        there is no such entry). If an entry does not contain a valid command, the list contains an
        error instead of a command. This error is raised when the entry is applied.
    """
    try:
        return [None if data is None else decode(data) for _, _, data in entries], None
    except (CommandInvalid, CommandUnknown):
        pass  # decode the entries one by one instead
    found: list[tuple[int, Command | CommandInvalid] | None] = []
    for _, _, data in entries:
        try:
            found.append(None if data is None else decode(data))
        except CommandInvalid as error:
            found.append((0, error))
        except CommandUnknown as error:
            return found, error
    return found, None


def execute(
    registry: Registry,
    transaction: Transaction,
    entries: Sequence[tuple[int, int, bytes | None]],
    commands: Sequence[tuple[int, Command | CommandInvalid] | None],
    *,
    awaited: bool,
) -> list[Result | None]:
    """Apply the commands of a batch, in order.

    :param commands: the timestamp and decoded command of each entry, from :func:`read`.
    :param awaited: whether a caller waits for the results. If False, all results are None.
    :returns: one result for each entry; None for Raft's own entries.
    :raises CommandInvalid: when an entry has no valid command.
    """
    results: list[Result | None] = [None] * len(entries)
    groups = _groups(commands)
    transaction.idempotency_keys = [key for group in groups for key in group.idempotency_keys]
    for group in groups:
        first = entries[group.start][0] + transaction.offset
        stamped = [(index, *item) for index, item in enumerate(group.commands, first)]
        transaction.needs_results = awaited or bool(group.idempotency_keys)
        with ExitStack() as observed:
            for observer in registry.observers:
                observed.enter_context(observer(transaction, stamped))
            transaction.look_up(list(dict.fromkeys(group.compared)))
            checks = transaction.checks
            may_skip = not (awaited or checks.prefixes or checks.protected)
            for position, entry in enumerate(stamped, group.start):
                if may_skip and _put_plainly(transaction, entry[0], entry[2]):
                    continue
                stopped = checks.prefixes and checks.stops(entry[2])
                result = Unchecked() if stopped else registry.apply(transaction, *entry)
                if awaited:  # the results of a long batch can be large
                    results[position] = result
        if group.changes_checks:
            transaction.checks = registry.checks(transaction.open())
    return results


def _put_plainly(transaction: Transaction, index: int, command: Command) -> bool:
    """Apply a permitted put without a condition, and return True. Otherwise do nothing.

    For a put that no schema or protection can refuse, and whose result is not needed, this has the
    effect of :meth:`Registry.apply`, with a third of the calls.
    """
    if type(command) is Permitted and command.seen_index == transaction.acl_found:
        command = command.command
    if type(command) is not KvPut or command.cas is not None:
        return False
    transaction.put(index, command.key, command.value, command.flags)
    return True


@dataclass(slots=True)
class _Group:
    """Consecutive commands that are applied together: either writes whose keys are known in
    advance, or one other command. See :data:`service.store.registry.Observer`.

    :ivar start: the position of the first command in the batch.
    :ivar compared: the keys whose ModifyIndex a conditional write (cas) in the group compares.
    """

    start: int
    commands: list[tuple[int, Command]] = field(default_factory=list)
    changes_checks: bool = False
    compared: list[bytes] = field(default_factory=list)
    idempotency_keys: list[str] = field(default_factory=list)


def _groups(commands: Sequence[tuple[int, Command | CommandInvalid] | None]) -> list[_Group]:
    groups: list[_Group] = []
    is_open = False
    for position, item in enumerate(commands):
        if item is None:
            is_open = False
            continue
        stamp_ms, command = item
        if isinstance(command, CommandInvalid):
            raise command
        write = command.command if type(command) is Permitted else command
        found = effects(write)
        joins = found.names_each_key_once
        if not (is_open and joins):
            groups.append(group := _Group(position))
        is_open = joins
        group.commands.append((stamp_ms, command))
        group.changes_checks = found.changes_checks
        if found.compares:
            group.compared += found.keys or ()
        if type(once := write.command if type(write) is Checked else write) is Once:
            group.idempotency_keys.append(once.key)
    return groups


def corrected(result: Result | None, unmoved: Mapping[int, int]) -> Result | None:
    """Correct the result of a put that has changed nothing: the result must contain the old
    ModifyIndex of the key.
    """
    if (
        not isinstance(result, WriteResult)
        or result.modify_index != result.index
        or result.index not in unmoved
    ):
        return result
    return msgspec.structs.replace(result, modify_index=unmoved[result.index])
