"""Turns the input to ``kvorum apply`` or ``kvorum drill`` into writes, and plans them."""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple, TypedDict

import click

from kvorum import Client, Conflict, Content, Plan
from kvorum.cli.changes.inline_edits import edit_keys
from kvorum.cli.changes.promotions import (
    Promotion,
    copy_prefix,
    read_change,
    read_release,
    was_temporary,
)
from kvorum.cli.console import (
    print_message,
)
from kvorum.cli.formats.deadlines import keys_to_leave
from kvorum.cli.formats.leftovers import check_skipped_files, find_leftovers
from kvorum.cli.formats.options import (
    note_nested_export,
    read_source,
    source_options,
)
from kvorum.cli.formats.shapes import as_keys
from kvorum.cli.formats.stored_forms import keep_split_names, keep_stored_forms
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

_Finder = Callable[[], dict[str, str]]
"""Returns the stored keys to delete, each with the reason."""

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
        help="With --from, leave out a key and any keys under it. Repeatable.",
    ),
    click.option(
        "--prune", is_flag=True, help="Delete keys under PREFIX that aren't in the input."
    ),
    click.option(
        "--force",
        is_flag=True,
        help="With --from, copy values despite conflicts, embedded settings, or TTLs."
        " With a file, also rewrite keys that have its data under another name, type, or layout,"
        " and write edited keys without their TTLs."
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
    canary: str | None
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


class PlannedInput(NamedTuple):
    """The writes for an input, and their plan.

    :ivar file_format: the input's format, if it's a file or directory.
    :ivar left: the file's keys that aren't among the writes, because they have a TTL.
    """

    keys: NewValues
    plan: Plan
    file_format: str | None = None
    left: Collection[str] = ()


def input_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add ``--prefix``, ``--prune``, and the arguments in :class:`ChangeInput` to a command."""
    for option in reversed(_INPUT_OPTIONS):
        command = option(command)
    return command


def plan_input(
    client: Client, key_prefix: str, options: ApplyOptions, inputs: ChangeInput
) -> PlannedInput:
    """Load the new values and plan them.

    :param options: the request options, which are updated in place. A file sets ``typed``. If some
        keys must be left alone, ``prune`` is cleared, and the writes delete the others by name.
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
    if inputs["excluded"] and origin is None:
        raise click.UsageError("--exclude requires --from")
    if (prune := options["prune"]) and (sets or deletes or change):
        raise click.UsageError(
            "--prune would delete all other keys; use --delete to remove specific keys"
        )
    if path is not None:
        return _plan_file(client, key_prefix, path, options, inputs)
    if origin is not None and (
        key_prefix.startswith(origin := as_folder(origin)) or origin.startswith(key_prefix)
    ):
        raise click.UsageError(f"--from {origin!r} and --prefix {key_prefix!r} overlap")
    if origin is not None and not (change or inputs["excluded"]):
        desired = copy_prefix(client, key_prefix, origin, prune=prune, force=inputs["force"])
        find = None if prune else _leftover_finder(client, key_prefix, desired)
        return PlannedInput(*_plan(client, key_prefix, desired, find, options))
    stored = list(client.entries(key_prefix))
    if origin is not None:
        copied = (
            read_change(client, key_prefix, origin, change)
            if change
            else read_release(
                client, key_prefix, origin, stored, prune=prune, force=inputs["force"]
            )
        )
        options["prune"] = False
        promotion = Promotion(key_prefix, origin, copied, stored)
        desired = promotion.replay(
            inputs["excluded"],
            force=inputs["force"],
            is_temporary=partial(was_temporary, client, (origin, key_prefix)),
        )
    else:
        desired = edit_keys(key_prefix, sets, deletes, stored)
    plan = client.plan(key_prefix, desired, **options)
    if as_keys(client.entries(key_prefix)) != as_keys(stored):
        raise _changed_while_planning(key_prefix)
    return PlannedInput(desired, plan)


def _plan_file(
    client: Client, key_prefix: str, path: Path, options: ApplyOptions, inputs: ChangeInput
) -> PlannedInput:
    source = read_source(path, inputs["file_format"], key_prefix, inputs["everything"], FILE_LIMITS)
    if not inputs["force"]:
        source = keep_stored_forms(client, source, key_prefix)
    elif not options["prune"]:  # the stored spelling would stay beside the file's
        source = keep_split_names(client, source, key_prefix)
    source = _without_doubled_prefix(source, key_prefix)
    options["typed"] = source.is_nested
    desired = _load_values(source, path, key_prefix)
    if options["prune"]:
        check_skipped_files(client, source, key_prefix)
    left = keys_to_leave(client, source.records, force=inputs["force"])
    find: _Finder | None = None
    if options["prune"] and left:
        options["prune"] = False
        find = partial(_find_extra_keys, client, key_prefix, desired)
    elif source.has_lists and not options["prune"]:
        find = _leftover_finder(
            client, key_prefix, desired, is_nested=source.is_nested, lists=source.lists
        )
    writes = {key: new for key, new in desired.items() if key not in left}
    keys, plan = _plan(client, key_prefix, writes, find, options)
    return PlannedInput(keys, plan, source.file_format, left)


def _without_doubled_prefix(source: Source, key_prefix: str) -> Source:
    """Let an export with full keys be applied to the prefix that it came from."""
    if not source.has_full_keys:
        return source
    if not all(record.key.startswith(key_prefix * 2) for record in source.records):
        note_nested_export(source, key_prefix)
        return source
    records = [it._replace(key=it.key.removeprefix(key_prefix)) for it in source.records]
    return source._replace(records=records)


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
        has_flags = source.is_export or record.flags
        desired[record.key] = Content(value, record.flags) if has_flags else value
    return desired


def _leftover_finder(
    client: Client,
    key_prefix: str,
    desired: NewValues,
    *,
    is_nested: bool = True,
    lists: frozenset[str] = frozenset(),
) -> _Finder:
    """Prepare a call to :func:`find_leftovers`, which only needs each key's name and type tag."""
    type_tags = {
        key: tag_value(b"", getattr(content, "flags", 0)) for key, content in desired.items()
    }
    return partial(find_leftovers, client, key_prefix, type_tags, is_nested=is_nested, lists=lists)


def _find_extra_keys(client: Client, key_prefix: str, desired: NewValues) -> dict[str, str]:
    return {key: "isn't in the file" for key in client.keys(key_prefix) if key not in desired}


def _plan(
    client: Client, key_prefix: str, desired: NewValues, find: _Finder | None, options: ApplyOptions
) -> tuple[NewValues, Plan]:
    """Request a dry run, and return the keys for the real request along with the plan.

    :param find: finds the stored keys to delete too, such as the last items of a shortened list.
    """
    leftovers = find() if find else {}
    keys = {**desired, **dict.fromkeys(leftovers)}
    plan = client.plan(key_prefix, keys, **options)
    if find and find() != leftovers:
        raise _changed_while_planning(key_prefix)
    if leftovers:
        key, problem = next(iter(leftovers.items()))
        print_message(
            f"note: the plan deletes {counted(len(leftovers), 'old key')}; {key!r} {problem}"
        )
    return keys, plan
