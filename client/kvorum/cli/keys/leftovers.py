"""Finds old keys that spoil the lists and maps of an import, which deletes nothing."""

import shlex
from collections.abc import Collection, Iterator
from itertools import pairwise
from os.path import commonprefix

from kvorum import Client, ClientError
from kvorum.cli.formats.sources import NOTES_MAX
from kvorum.live.fields import with_folders


def leftover_warnings(client: Client, folder: str, keys: Collection[str]) -> list[str]:
    """Return a line for each such key; no line if the stored keys can't be listed.

    :param folder: the prefix of the import.
    :param keys: the keys of the import, with this prefix.
    """
    names = {key.removeprefix(folder).partition("/")[0] for key in keys}
    try:
        stored = client.keys(folder + commonprefix(list(names)))  # noqa: RUF071 - keys, not paths
    except ClientError:
        return []
    found = list(_leftovers([key for key in stored if key not in keys], keys))
    lines = [
        f"warning: {key!r} {problem}; delete it with: kvorum kv delete {shlex.quote(key)}"
        for key, problem in found[:NOTES_MAX]
    ]
    more = len(found) - NOTES_MAX
    return lines + [f"{more} further warnings are not shown"] * (more > 0)


def _leftovers(others: list[str], keys: Collection[str]) -> Iterator[tuple[str, str]]:
    imported = set(with_folders(keys)) if others else set()
    for key in others:
        if key in imported:
            yield key, "still has a value, but the file makes it a folder of keys"
            continue
        for outer, inner in pairwise(with_folders([key])):
            if outer in keys:
                yield key, f"is still there, but the file makes {outer!r} one key"
                break
            if f"{outer}/0" in imported and inner.rpartition("/")[2].isdigit():
                yield key, f"is not in the file, but is still a part of the list {outer!r}"
                break
