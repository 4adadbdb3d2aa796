"""``kvorum retention`` and ``kvorum purge``: limit history and erase old values."""

import re

import click

from kvorum import Client, ClientError, Retention
from kvorum.cli.commands import Command
from kvorum.cli.console import (
    ConnectionOptions,
    confirm,
    output_option,
    print_message,
    print_result,
    printable,
    write_options,
    yes_option,
)
from kvorum.cli.history.common import INDEX, as_json, shell_quote
from kvorum.text import counted

_UNITS = {"": 1, "k": 2**10, "m": 2**20, "g": 2**30, "t": 2**40}
_SIZE = re.compile(r"([0-9]{1,15}) ?([kmgt]?)(?:i?b)?")


def _parse_size(_context: click.Context, _option: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None
    if (match := _SIZE.fullmatch(text.lower())) is None:
        raise click.BadParameter(
            f"{text!r} is not a size; expected a value such as 1048576 or 512MiB"
        )
    return int(match[1]) * _UNITS[match[2]]


@click.command(
    cls=Command,
    examples=["", "--days 365 --size 1GiB", "--keep-values '' --drop-values vault/"],
)
@click.option("--days", type=int, help="How long to keep a revision after it's replaced.")
@click.option(
    "--size", callback=_parse_size, metavar="SIZE", help="Maximum history size, such as 512MiB."
)
@click.option(
    "--keep-values",
    "keep_prefixes",
    multiple=True,
    metavar="PREFIX",
    help="Retain old values under PREFIX. Use '' for all keys.",
)
@click.option(
    "--drop-values",
    "drop_prefixes",
    multiple=True,
    metavar="PREFIX",
    help="Stop retaining old values under PREFIX. Changes are logged but can't be undone.",
)
@click.option(
    "--remove-rule",
    "removed",
    multiple=True,
    metavar="PREFIX",
    help="Remove the retention rule for PREFIX.",
)
@yes_option
@output_option
@write_options
def retention(
    *,
    days: int | None,
    size: int | None,
    keep_prefixes: tuple[str, ...],
    drop_prefixes: tuple[str, ...],
    removed: tuple[str, ...],
    yes: bool,
    output: str,
    nodes: ConnectionOptions,
) -> None:
    """Show or configure history retention.

    Changing retention requires a management token, and you'll be asked to confirm before lowering a
    limit. If several --keep-values or --drop-values rules match a key, the longest prefix wins.
    """
    rules = (
        dict.fromkeys(keep_prefixes, True)
        | dict.fromkeys(drop_prefixes, False)
        | dict.fromkeys(removed)
    )
    if len(rules) < len({*keep_prefixes}) + len({*drop_prefixes}) + len({*removed}):
        raise click.UsageError("a prefix can have only one rule")
    with nodes.writer() as client:
        policy = client.retention()
        if days is not None or size is not None or rules:
            if not yes and (0 < (days or 0) < policy.days or 0 < (size or 0) < policy.bytes_max):
                confirm("lower the limit and permanently delete older history")
            client.set_retention(days=days, bytes_max=size, values=rules)
            policy = client.retention()
    click.echo(as_json(policy) if output == "json" else _retention_text(policy))
    for prefix in drop_prefixes:
        print_message(
            "existing old values weren't removed; to remove them, run: kvorum purge"
            f" {shell_quote(prefix)} --recurse"
        )


def _retention_text(policy: Retention) -> str:
    used = _size_text(policy.bytes_used)
    limit = _size_text(policy.bytes_max)
    lines = [f"days        {policy.days}", f"size        {used} of {limit}"]
    for number, (prefix, keep) in enumerate(sorted(({"": True} | policy.values).items())):
        keys = f"under {shell_quote(prefix)}" if prefix else "by default"
        lines.append(f"{'' if number else 'old values':<12}{'' if keep else 'not '}kept {keys}")
    return "\n".join(lines)


def _size_text(size: int) -> str:
    unit = next((unit for unit in "tgm" if size >= _UNITS[unit]), "k")
    return f"{round(size / _UNITS[unit], 1):g} {unit.upper()}iB"


@click.command(
    cls=Command,
    examples=["shop/password", "shop/password --revision 812", "shop/secrets/ --recurse --yes"],
)
@click.argument("key")
@click.option(
    "--revision",
    type=INDEX,
    metavar="INDEX",
    help='Purge only the value that was written at INDEX; see "kvorum history".',
)
@click.option("--recurse", is_flag=True, help="Purge all keys that start with KEY.")
@yes_option
@output_option
@write_options
def purge(
    *,
    key: str,
    revision: int | None,
    recurse: bool,
    yes: bool,
    output: str,
    nodes: ConnectionOptions,
) -> None:
    """Permanently remove a key's old values from the history.

    Use this to erase a leaked password, for example. Overwrite or delete KEY first, since purging
    doesn't affect its current value or the record of who changed it. Requires a management token.

    Running nodes erase the values from disk within a minute. The output lists places where copies
    may remain, such as backups.
    """
    if recurse and revision is not None:
        raise click.UsageError("--revision can't be used with --recurse")
    if not (key or recurse):
        raise click.UsageError("KEY must not be empty; to purge all keys, add --recurse")
    if revision is not None:
        target = f"revision {revision} of {shell_quote(key)}"
    else:
        target = (
            f"the old values of {'all keys that start with ' if recurse else ''}{shell_quote(key)}"
        )
    with nodes.writer() as client:
        if not yes:
            confirm(f"permanently purge {target}")
        count = client.purge(key, revision=revision, recurse=recurse)
        remaining = _remaining_copies(client)
    print_result(output, {"purged": count, "not_reached": remaining})
    print_message(f"purged: {counted(count, 'old value')}; current values are unchanged")
    if not (count or recurse):
        print_message("to purge the keys under a prefix, add --recurse")
    print_message("\n  ".join(["copies may remain in:", *map(printable, remaining)]))


def _remaining_copies(client: Client) -> list[str]:
    """List where purged values may remain, such as backups and unreachable members."""
    try:
        members = [
            f"member {node['name']}, which "
            + (
                "is unreachable"
                if node["health"] == "down"
                else f"is {node['health']}".replace("-", " ")
            )
            + " (it will erase its copies once it catches up)"
            for node in client.call("GET", "/v1/cluster/overview")["nodes"]
            if node["health"] != "healthy"
        ]
    except ClientError as error:
        members = [f"any unreachable members; failed to check member health: {error}"]
    return [
        *members,
        "quarantined directories (damaged-…), set-aside-… directories, and removed members",
        "snapshot files, exports, and disk backups",
    ]
