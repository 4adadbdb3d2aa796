"""``kvorum snapshot``: saves, inspects and restores archives of the whole state, in the format of
Consul's snapshots.
"""

import json
import os
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import IO, Any, NamedTuple

import click

from kvorum import Client
from kvorum.archive import state_bin
from kvorum.archive.container import Meta, Reader
from kvorum.archive.msgpack import Unpacker
from kvorum.cli.commands import Group
from kvorum.cli.console import (
    columns,
    confirm,
    consistency_options,
    node_options,
    output_option,
    print_result,
    say,
    yes_option,
)
from kvorum.cli.progress import progress

ANSWER_SECONDS = 900.0
"""The time to wait for the response to a save or a restore. A restore may replace millions of keys
before the node responds.
"""


@click.group(cls=Group, examples=["save backup.snap", "restore backup.snap"])
def snapshot() -> None:
    """Save, inspect and restore the whole state. The files have the format of `consul snapshot`:
    kvorum can restore Consul's files, and Consul can restore kvorum's files.
    """


@snapshot.command(examples=["backup.snap", "backup.snap --stale"])
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@consistency_options
@output_option
@node_options
def save(
    *, file: Path, consistency: str, address: str | None, token: str | None, output: str
) -> None:
    """Save the whole state to FILE. All data are read at the same moment. FILE is created only
    after all data have been received and verified. Other users can't read FILE.
    """
    with Client(address, token, answer_seconds=ANSWER_SECONDS) as client, _new_file(file) as stream:
        with progress("saving"):
            for piece in client.save_snapshot(consistency):
                stream.write(piece)
        stream.seek(0)
        found = read_archive(stream.read)
    keys, index = found.counts[state_bin.KEY], found.meta.index
    print_result(
        output, {"file": str(file), "keys": keys, "index": index, "left_out": found.left_out}
    )
    say(f"saved: {keys} keys at index {index} to {file}" + _without(found))


@snapshot.command(examples=["backup.snap", "backup.snap -o json"])
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False, exists=True))
@output_option
def inspect(*, file: Path, output: str) -> None:
    """Verify FILE and show what it contains. This works without a running node."""
    with file.open("rb") as stream:
        found = read_archive(stream.read)
    meta = found.meta
    about = {
        "id": meta.id,
        "index": meta.index,
        "term": meta.term,
        "version": meta.version,
        "bytes": meta.size,
    }
    held = {state_bin.NAMES[number]: count for number, count in sorted(found.counts.items())}
    passed_over = [
        state_bin.NAMES[number]
        for number in sorted(found.counts)
        if number not in state_bin.RESTORED
    ]
    passed_over += [state_bin.NO_PLACE] if found.without_place else []
    if output == "json":
        click.echo(
            json.dumps(
                {**about, "records": held, "not_restored": passed_over, "left_out": found.left_out},
                indent=2,
            )
        )
        return
    click.echo(columns([("", "VALUE"), *about.items(), *held.items()]))
    if passed_over:
        say(f"kvorum can't restore: {', '.join(passed_over)}")
    if found.left_out:
        say(f"left out when it was saved: {found.left_out}")


@snapshot.command(examples=["backup.snap", "backup.snap --yes"])
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False, exists=True))
@yes_option
@output_option
@node_options
def restore(*, file: Path, yes: bool, address: str | None, token: str | None, output: str) -> None:
    """Replace the whole state of the cluster with the content of FILE: all keys, locks and
    sessions. If FILE contains ACL tokens, policies or roles, these replace the current tokens,
    policies and roles, too.
    """
    with file.open("rb") as stream:
        found = read_archive(stream.read)
        keys = found.counts[state_bin.KEY]
        if not yes:
            acl = (
                ""
                if state_bin.RESTORED_ACL.isdisjoint(found.counts)
                else ", and also replace all ACL tokens, policies and roles"
            )
            confirm(
                f"replace the whole state with {keys} keys (saved at index {found.meta.index}){acl}"
            )
        stream.seek(0)
        with Client(address, token, answer_seconds=ANSWER_SECONDS) as client, progress("restoring"):
            skipped = client.restore_snapshot(stream)
    print_result(output, {"file": str(file), "keys": keys, "ignored": skipped})
    say(f"restored: {keys} keys from {file}" + (f"; ignored: {skipped}" if skipped else ""))


class Contents(NamedTuple):
    """The content of an archive.

    :ivar counts: the number of records of each type.
    :ivar without_place: the number of ACL tokens that kvorum can't restore; see
        :func:`kvorum.archive.state_bin.has_no_place`.
    :ivar left_out: a description of the parts of the state that were not saved in the archive.
    """

    meta: Meta
    counts: Counter[int]
    without_place: int
    left_out: str


def read_archive(read: Callable[[int], bytes]) -> Contents:
    """Verify an archive and count its records.

    :raises ArchiveInvalid: when the archive is damaged, incomplete or invalid.
    """
    counts: Counter[int] = Counter()
    without_place, left_out = 0, ""

    def take(read_state: Callable[[int], bytes]) -> None:
        nonlocal without_place, left_out
        header, found = state_bin.read(Unpacker(read_state))
        left_out = header.left_out
        for record in found:
            counts[record.number] += 1
            without_place += record.number == state_bin.ACL_TOKEN and state_bin.has_no_place(record)

    with progress("verifying"):
        meta = Reader(read).read_all(take)
    return Contents(meta, counts, without_place, left_out)


def _without(found: Contents) -> str:
    return (
        f"; left out, because their secrets are not stored: {found.left_out}"
        if found.left_out
        else ""
    )


@contextmanager
def _new_file(path: Path) -> Iterator[IO[Any]]:
    """Create a temporary file, and rename it to ``path`` when it is complete and synced to the
    disk. Only the owner can read the file.
    """
    with NamedTemporaryFile(
        prefix=path.name + ".", suffix=".unfinished", dir=path.parent, delete=False
    ) as stream:
        unfinished = Path(stream.name)
        try:
            yield stream
            stream.flush()
            os.fsync(stream.fileno())
            unfinished.replace(path)
        finally:
            unfinished.unlink(missing_ok=True)
