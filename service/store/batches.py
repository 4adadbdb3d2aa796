"""Decodes and applies the entries of a batch."""

from collections.abc import Mapping, Sequence

import msgspec

from service.domain.codec import decode
from service.domain.commands import Command, KvPut, Permitted
from service.domain.effects import effects
from service.domain.results import Result, WriteResult
from service.errors import CommandInvalid, CommandUnknown
from service.store.registry import Registry
from service.store.transaction import Transaction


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

    :param commands: from :func:`read`.
    :param awaited: whether a caller waits for the results. If False, the list may be empty.
    :returns: one result for each entry; None for Raft's own entries.
    """
    if not awaited and (puts := _plain_puts(transaction, commands)):
        for index, put in enumerate(puts, entries[0][0] + transaction.offset):
            transaction.put(index, put.key, put.value, put.flags)
        return []
    transaction.look_up(_compared_keys(commands))
    results: list[Result | None] = []
    for (index, _, _), item in zip(entries, commands, strict=True):
        if item is None:
            results.append(None)
            continue
        stamp_ms, command = item
        result = registry.apply(transaction, index + transaction.offset, stamp_ms, command)
        results.append(result if awaited else None)  # the results of a long batch can be large
    return results


def _plain_puts(
    transaction: Transaction, commands: Sequence[tuple[int, Command | CommandInvalid] | None]
) -> list[KvPut]:
    """Return the puts of a batch that contains only permitted puts without a condition. For any
    other batch, return an empty list.

    Such puts need no rules and no results. Without this shortcut, the state would be the same, but
    each put would need several more function calls on every node.
    """
    puts, acl_index = [], None
    for item in commands:
        command = item[1] if item else None
        if type(command) is Permitted:
            acl_index = transaction.acl_index() if acl_index is None else acl_index
            command = command.command if command.seen_index == acl_index else None
        if type(command) is not KvPut or not effects(command).plain_put:
            return []
        puts.append(command)
    return puts


def _compared_keys(commands: Sequence[tuple[int, Command | CommandInvalid] | None]) -> list[bytes]:
    """Return the keys whose ModifyIndex the conditions of the commands need, each key once."""
    keys: list[bytes] = []
    for item in commands:
        if item is not None and not isinstance(command := item[1], CommandInvalid):
            found = effects(command.command if type(command) is Permitted else command)
            if found.compares:
                keys += found.keys or ()
    return list(dict.fromkeys(keys))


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
