"""Decodes and applies the entries of a batch."""

from collections.abc import Mapping, Sequence

import msgspec

from service.domain.commands import Command, decode
from service.domain.results import Result, WriteResult
from service.errors import CommandInvalid, CommandUnknown
from service.store.apply import dispatch, kv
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


def carry_out(
    transaction: Transaction,
    entries: Sequence[tuple[int, int, bytes | None]],
    commands: Sequence[tuple[int, Command | CommandInvalid] | None],
) -> list[Result | None]:
    """Apply the commands of a batch, in order.

    :param commands: from :func:`read`.
    :returns: one result for each entry; None for Raft's own entries.
    """
    transaction.look_up(kv.conditional_keys(item[1] for item in commands if item is not None))
    results: list[Result | None] = []
    for (index, _, _), item in zip(entries, commands, strict=True):
        if item is None:
            results.append(None)
            continue
        stamp_ms, command = item
        results.append(dispatch.apply(transaction, index + transaction.offset, stamp_ms, command))
    return results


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
