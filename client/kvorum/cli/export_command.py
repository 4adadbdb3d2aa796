"""``kvorum kv export``."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

import click

from kvorum import Client, Entry
from kvorum.cli.commands import Command
from kvorum.cli.console import (
    FAILED,
    complain,
    consistency_options,
    leave,
    node_options,
    output_option,
    print_result,
    say,
)
from kvorum.cli.errors import ExportInvalid
from kvorum.cli.progress import progress
from kvorum.cli.targets import FORMATS, loss, write_directory, write_stream


@click.command("export", cls=Command, examples=["--to backup.json", "app/ --format yaml"])
@click.argument("prefix", default="")
@click.option(
    "--format",
    "form",
    type=click.Choice(FORMATS),
    default="consul",
    show_default=True,
    help="dir needs --to.",
)
@click.option(
    "--to",
    "target",
    type=click.Path(path_type=Path),
    metavar="PATH",
    help="The file to write. For dir, a new or empty directory.",
)
@consistency_options
@output_option
@node_options
def export_command(
    *,
    prefix: str,
    form: str,
    target: Path | None,
    consistency: str,
    address: str | None,
    token: str | None,
    output: str,
) -> None:
    """Export all keys that begin with PREFIX. All keys are read at the same moment.

    The format consul is the same as in `consul kv export`. It contains full keys and flags, and
    values can be any bytes. In all other formats, PREFIX is removed from the keys. In the formats
    json and env, values must be text. `kvorum kv import` can read all formats. Other users can't
    read the files that --to creates.
    """
    if output == "json" and target is None and form in {"yaml", "env"}:
        raise click.UsageError(f"-o json with --format {form} requires --to FILE")
    left_out: list[str] = []
    losses: dict[str, str] = {}

    def checked(client: Client, advance: Callable[[], None]) -> Iterator[Entry]:
        for entry in client.entries(prefix, consistency):
            advance()
            if not _has_real_name(client, entry, consistency):
                left_out.append(entry.key)
                continue
            if lost := loss(entry, form, prefix):
                losses.setdefault(lost, entry.key)
            yield entry

    with Client(address, token) as client, progress("exporting") as advance:
        entries = checked(client, advance)
        if form == "dir":
            if target is None:
                raise click.UsageError("--format dir requires --to DIRECTORY")
            count = write_directory(entries, prefix, target)
        else:
            with _output(target) as stream:
                count = write_stream(entries, form, prefix, stream)
    advice = "" if form == "consul" else "; --format consul is exact"
    for lost, key in losses.items():
        say(f"warning: {lost}, for example {key!r}" + advice)
    for key in left_out:
        complain(f"left out: {key!r} is not UTF-8; only kvorum snapshot save can save such a key")
    say(f"exported: {count} keys" + (f" to {target}" if target else ""))
    if target is not None:
        print_result(output, {"keys": count, "to": str(target), "left_out": left_out})
    leave(FAILED if left_out else 0)


def _has_real_name(client: Client, entry: Entry, consistency: str) -> bool:
    """Whether a listing shows the real name of a key. Consul's listings and all transactions
    replace each byte that is not UTF-8 with U+FFFD, but a real name can contain this character.
    """
    if "\ufffd" not in entry.key:
        return True
    stored = client.get(entry.key, consistency)
    return stored is not None and stored.create_index == entry.create_index


@contextmanager
def _output(target: Path | None) -> Iterator[BinaryIO]:
    """Open the output. Without ``target``, the output is standard output. Otherwise it is a
    temporary file, which is renamed to ``target`` when the export is complete.
    """
    if target is None:
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
        return
    if target.is_dir():
        raise ExportInvalid(f"{target} is a directory")
    unfinished = target.with_name(target.name + ".unfinished")
    try:
        with unfinished.open("wb") as stream:
            yield stream
        unfinished.replace(target)
    finally:
        unfinished.unlink(missing_ok=True)
