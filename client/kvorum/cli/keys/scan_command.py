"""``kvorum kv scan``: paginated key listing."""

import json
from base64 import b64encode
from collections.abc import Iterable

import click

from kvorum import Page
from kvorum.cli.commands import Command
from kvorum.cli.console import (
    ConnectionOptions,
    consistency_options,
    format_table,
    node_options,
    output_option,
    print_message,
    printable,
    warn_of_filtering,
)
from kvorum.cli.history.common import shell_quote
from kvorum.operations.keys import SCAN_PAGE

PAGE_MAX = 10_000


@click.command("scan", cls=Command, examples=["app/ --limit 100", "app/ --start app/db -o json"])
@click.argument("prefix", default="")
@click.option("--start", default="", metavar="KEY", help="Key to start from.")
@click.option(
    "--limit",
    type=click.IntRange(0),
    metavar="NUMBER",
    help="Maximum number of keys. Default: all.",
)
@click.option(
    "--page",
    type=click.IntRange(1, PAGE_MAX),
    default=SCAN_PAGE,
    show_default=True,
    metavar="NUMBER",
    help="Number of keys per request.",
)
@output_option
@consistency_options
@node_options
def scan_command(
    *,
    prefix: str,
    start: str,
    limit: int | None,
    page: int,
    output: str,
    consistency: str,
    nodes: ConnectionOptions,
) -> None:
    """List keys with pagination.

    Unlike "kvorum kv list", this handles any number of keys. They're sorted in byte order, and each
    page is consistent, but keys can change between pages. If --limit truncates the list, the output
    includes the --start value to continue from.
    """
    with nodes.client() as client:
        pages = client.scan_pages(
            prefix, start=start, limit=limit, page=page, consistency=consistency
        )
        next_key = _print_json(pages) if output == "json" else _print_table(pages)
        if client.filtered:
            warn_of_filtering(client)
    if next_key is not None:
        print_message(f"more keys remain; continue with --start {shell_quote(next_key)}")


def _print_table(pages: Iterable[Page]) -> str | None:
    has_printed_header = False
    next_key = None
    for page in pages:
        next_key = page.next
        rows = [
            (printable(entry.key), len(entry.value), entry.flags, entry.modify_index)
            for entry in page.entries
        ]
        if rows:
            click.echo(
                format_table(
                    [("KEY", "BYTES", "FLAGS", "MODIFY INDEX"), *rows]
                    if not has_printed_header
                    else rows
                )
            )
            has_printed_header = True
    if not has_printed_header:
        print_message("no keys")
    return next_key


def _print_json(pages: Iterable[Page]) -> str | None:
    """Print the keys as one JSON array, page by page."""
    separator = "["
    next_key = None
    for page in pages:
        next_key = page.next
        for entry in page.entries:
            click.echo(
                separator
                + "\n  "
                + json.dumps({**entry._asdict(), "value": b64encode(entry.value).decode("ascii")}),
                nl=False,
            )
            separator = ","
    click.echo("[]" if separator == "[" else "\n]")
    return next_key
