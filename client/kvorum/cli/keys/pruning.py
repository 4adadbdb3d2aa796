"""The deletions of ``kvorum kv import --prune``. They need only Consul's API."""

from collections.abc import Mapping

from kvorum import Client, ClientError
from kvorum.cli.console import FILTERED, first_names, say
from kvorum.cli.formats.leftovers import check_left_out
from kvorum.cli.progress import progress
from kvorum.errors import KvorumError
from kvorum.formats.errors import ImportInvalid
from kvorum.formats.sources import Source


def find_surplus(client: Client, source: Source, prefix: str) -> dict[str, int]:
    """Find the stored keys that begin with ``prefix``, and that ``source`` lacks.

    :returns: the modify index of each such key.
    :raises ImportInvalid: when the source is empty, has keys outside the prefix, or has skipped the
        file of a stored key. Also when the server reports that the token can't read all keys.
    """
    wanted = {record.key for record in source.records}
    if not wanted:
        raise ImportInvalid(
            f"the input has no keys, so --prune would delete all keys that begin with {prefix!r};"
            " if you want that, use kvorum kv delete --recurse"
        )
    if outside := [key for key in wanted if not key.startswith(prefix)]:
        raise ImportInvalid(
            f"with --prune {prefix!r}, all imported keys must begin with this prefix, but these"
            f" don't: {first_names(outside)}"
        )
    check_left_out(client, source, prefix)
    stored = client.entries(prefix, "consistent")
    surplus = {entry.key: entry.modify_index for entry in stored if entry.key not in wanted}
    if client.filtered:
        raise ImportInvalid(f"--prune {prefix!r} must see all keys, but {FILTERED}")
    return surplus


def delete_surplus(client: Client, surplus: Mapping[str, int]) -> None:
    """Delete the keys that :func:`find_surplus` has returned, one by one.

    :raises KvorumError: when keys have changed since then. Only these keys stay.
    :raises ClientError: when a deletion fails. The later keys are not tried.
    """
    changed = []
    with progress("deleting", len(surplus)) as advance:
        for key, index in surplus.items():
            try:
                if not client.delete(key, cas=index):
                    changed.append(key)
            except ClientError:
                say(f"the keys are written, but the deletions have stopped at {key!r}")
                raise
            advance()
    if changed:
        raise KvorumError(
            "the keys are written, but these keys were not deleted, because another client has"
            f" changed them during the import: {first_names(changed)}"
        )
