"""Turns the input to ``kvorum apply`` or ``kvorum drill`` into writes, and plans them."""

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TypedDict

import click

from kvorum import Client, Conflict, Content, Plan
from kvorum.cli.changes.inline_edits import edit_keys
from kvorum.cli.changes.promotions import Promotion, copy_prefix
from kvorum.cli.console import (
    print_message,
)
from kvorum.cli.formats.leftovers import check_skipped_files, find_leftovers
from kvorum.cli.formats.options import (
    note_nested_export,
    read_source,
    source_options,
)
from kvorum.cli.formats.shapes import as_keys
from kvorum.cli.formats.stored_forms import keep_stored_forms
from kvorum.cli.history.common import shell_quote
from kvorum.formats.errors import ImportInvalid
from kvorum.formats.limits import MIB, Limits
from kvorum.formats.sources import Source
from kvorum.formats.values import tag_value
from kvorum.operations.rollouts import NewValues
from kvorum.paths import as_folder
from kvorum.text import counted, is_utf8

FILE_LIMITS = Limits(file_bytes=16 * MIB, keys=10_000, parts=MIB // 4)
REQUEST_BYTES_MAX = 8 * 1024 * 1024
"""The server's limits, checked here to avoid loading an oversized input into memory."""
_OVERHEAD_BYTES_PER_KEY = 64

_INPUT_OPTIONS = (
    click.option("--prefix", required=True, metavar="PREFIX", help="Key prefix to update."),
    partial(source_options, required=False),
    click.option(
        "--set",
        "sets",
        multiple=True,
        metavar="NAME=VALUE",
        help="Set a key under PREFIX. Repeatable.",
    ),
    click.option(
        "--delete",
        "deletes",
        multiple=True,
        metavar="NAME",
        help="Delete a key and any keys under it. Repeatable.",
    ),
    click.option("--from", "origin", metavar="PREFIX", help="Copy keys from another prefix."),
    click.option(
        "--change",
        type=click.IntRange(1),
        metavar="INDEX",
        help="With --from, copy only this change.",
    ),
    click.option(
        "--exclude",
        "excluded",
        multiple=True,
        metavar="NAME",
        help="With --change, leave out a key and any keys under it. Repeatable.",
    ),
    click.option(
        "--prune", is_flag=True, help="Delete keys under PREFIX that aren't in the input."
    ),
    click.option(
        "--force",
        is_flag=True,
        help="With --from, copy values despite conflicts, embedded settings, or TTLs."
        " With a file, also rewrite keys that have its data under another name, type, or layout."
        " Implies --ignore-denied.",
    ),
)


class ApplyOptions(TypedDict, total=False):
    """The keyword arguments that are passed to both ``Client.plan`` and ``Client.apply``."""

    prune: bool
    typed: bool
    steps: Sequence[str]
    bake: str | None
    confirm: str | None
    emergency: bool
    gates: Sequence[str]
    repair: bool
    drill: bool
    group: str | None
    ignore_error_rates: bool
    force: bool


class ChangeInput(TypedDict):
    """The command-line arguments that specify the new values."""

    path: Path | None
    file_format: str
    everything: bool
    sets: tuple[str, ...]
    deletes: tuple[str, ...]
    origin: str | None
    change: int | None
    excluded: tuple[str, ...]
    force: bool


def input_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add ``--prefix``, ``--prune``, and the arguments in :class:`ChangeInput` to a command."""
    for option in reversed(_INPUT_OPTIONS):
        command = option(command)
    return command


def plan_input(
    client: Client, key_prefix: str, options: ApplyOptions, inputs: ChangeInput
) -> tuple[NewValues, Plan, str | None]:
    """Load the new values and return them with their plan, and their file's format if any.

    :param options: the request options. For file input, ``typed`` is set in place.
    """
    path = inputs["path"]
    origin = inputs["origin"]
    change = inputs["change"]
    sets = inputs["sets"]
    deletes = inputs["deletes"]
    if [path is not None, bool(sets or deletes), origin is not None].count(True) != 1:
        raise click.UsageError("specify exactly one input: PATH, or --set and --delete, or --from")
    if change and origin is None:
        raise click.UsageError("--change requires --from")
    if inputs["excluded"] and not change:
        raise click.UsageError("--exclude requires --from and --change")
    if (prune := options["prune"]) and (sets or deletes or change):
        raise click.UsageError(
            "--prune would delete all other keys; use --delete to remove specific keys"
        )
    if path is not None:
        source = read_source(
            path, inputs["file_format"], key_prefix, inputs["everything"], FILE_LIMITS
        )
        if not inputs["force"]:
            source = keep_stored_forms(client, source, key_prefix)
        options["typed"] = source.is_nested
        desired = _load_values(source, path, key_prefix)
        if prune:
            check_skipped_files(client, source, key_prefix)
        keys, plan = _plan(
            client,
            key_prefix,
            desired,
            source.has_lists and not prune,
            options,
            is_nested=source.is_nested,
            lists=source.lists,
        )
        return keys, plan, source.file_format
    if origin is not None and (
        key_prefix.startswith(origin := as_folder(origin)) or origin.startswith(key_prefix)
    ):
        raise click.UsageError(f"--from {origin!r} and --prefix {key_prefix!r} overlap")
    if origin is not None and not change:
        desired = copy_prefix(client, key_prefix, origin, prune=prune, force=inputs["force"])
        return *_plan(client, key_prefix, desired, not prune, options), None
    stored = list(client.entries(key_prefix))
    if origin is not None and change:
        promotion = Promotion(client, key_prefix, origin, change, stored)
        desired = promotion.replay(inputs["excluded"], force=inputs["force"])
    else:
        desired = edit_keys(key_prefix, sets, deletes, stored)
    plan = client.plan(key_prefix, desired, **options)
    if as_keys(client.entries(key_prefix)) != as_keys(stored):
        raise _changed_while_planning(key_prefix)
    return desired, plan, None


def _changed_while_planning(key_prefix: str) -> Conflict:
    """Return the error for a write that raced with planning, which a plan's index can't catch."""
    return Conflict(f"the keys under {key_prefix} changed while planning; run the command again")


def _load_values(source: Source, path: Path, key_prefix: str) -> NewValues:
    """Load the keys and values to apply from ``source``.

    :raises ImportInvalid: if the input is empty, is too large for one request, or has a key that
        isn't valid UTF-8.
    """
    if not source.records:
        raise ImportInvalid(
            f"{path} has no keys, so nothing was changed; to delete all keys, run:"
            f" kvorum kv delete --recurse {shell_quote(key_prefix)}"
        )
    # Exports contain full keys, so applying one to its original prefix would double the prefix.
    has_full_keys = source.is_export and all(
        record.key.startswith(key_prefix * 2) for record in source.records
    )
    if source.is_export and not has_full_keys:
        note_nested_export(source, key_prefix)
    desired: dict[str, bytes | Content] = {}
    size = 0
    for record in source.records:
        if not is_utf8(record.key):
            raise ImportInvalid(f"the key {record.key!r} is not UTF-8; use kvorum kv import for it")
        value = record.read()
        # Estimate the JSON request size. Base64 encodes three bytes as four.
        size += len(value) * 4 // 3 + len(ascii(record.key)) + _OVERHEAD_BYTES_PER_KEY
        if size > REQUEST_BYTES_MAX:
            raise ImportInvalid(
                f"{path} is too large: its keys and values exceed {REQUEST_BYTES_MAX:,} bytes in"
                " base64; split it across several prefixes"
            )
        key = record.key.removeprefix(key_prefix) if has_full_keys else record.key
        desired[key] = Content(value, record.flags) if source.is_export or record.flags else value
    return desired


def _plan(
    client: Client,
    key_prefix: str,
    desired: NewValues,
    delete_leftovers: bool,
    options: ApplyOptions,
    *,
    is_nested: bool = True,
    lists: frozenset[str] = frozenset(),
) -> tuple[NewValues, Plan]:
    """Request a dry run, and return the keys for the real request along with the plan.

    :param delete_leftovers: also delete stored keys that conflict with a list or map in the file,
        such as the trailing items of a shortened list.
    :param is_nested: see :func:`find_leftovers`.
    :param lists: see :func:`find_leftovers`.
    """
    # Finding leftovers only takes each key's name and type tag, not its value.
    type_tags = {
        key: tag_value(b"", getattr(content, "flags", 0)) for key, content in desired.items()
    }
    find = partial(find_leftovers, client, key_prefix, type_tags, is_nested=is_nested, lists=lists)
    leftovers = find() if delete_leftovers else {}
    keys = {**desired, **dict.fromkeys(leftovers)}
    plan = client.plan(key_prefix, keys, **options)
    if delete_leftovers and find() != leftovers:
        raise _changed_while_planning(key_prefix)
    if leftovers:
        key, problem = next(iter(leftovers.items()))
        print_message(
            f"note: the plan deletes {counted(len(leftovers), 'old key')}; {key!r} {problem}"
        )
    return keys, plan
