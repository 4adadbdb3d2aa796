"""``kvorum clients``: which applications use which revision of their settings."""

import click

from kvorum import Client, Instance
from kvorum.cli.commands import Command
from kvorum.cli.console import columns, node_options, output_option, printable, say
from kvorum.cli.history.common import as_json

_SOURCES = {"copy": "runs on its copy on disk", "history": "runs on an earlier revision"}


@click.command(cls=Command, examples=["shop/prod/", "shop/prod/ -o json"])
@click.argument("prefix", default="")
@output_option
@node_options
def clients(*, prefix: str, output: str, address: str | None, token: str | None) -> None:
    """Show who runs what: the instances that use keys with PREFIX, and the revision of each.

    \b
    current   uses the last revision of its own prefixes
    behind    uses another revision
    rejected  has refused the last revision, and keeps an earlier one
    lost      has been silent for 30 seconds, without a goodbye
    fetched   waits for changes, but does not report what it does with them
    """  # noqa: D301 - click needs the control character
    with Client(address, token) as client:
        found, is_filtered = client.clients(prefix), client.filtered
    if output == "json":
        click.echo(as_json(found))
    else:
        click.echo(printable(found.summary))
        if found.clients:
            head = "NAME", "STATE", "REVISION", "PROCESSES", "DETAILS"
            click.echo("\n" + columns([head, *map(_row, found.clients)]))
    if is_filtered:
        say("some instances also use keys that the token may not read, so details are missing")


def _row(one: Instance) -> tuple[object, ...]:
    unknown = one.unknown and f"unknown keys: {', '.join(one.unknown)}"
    details = "; ".join(text for text in (one.reason, _SOURCES.get(one.source), unknown) if text)
    processes = None if one.state == "fetched" else one.processes
    return printable(one.name), one.state, one.index or None, processes, printable(details)
