"""Pins the stored names that a golden file's responses may not depend on.

A reader treats a missing name as its default, so renaming one would silently drop users' data.
"""

import json
import pkgutil
import tomllib
from pathlib import Path

import pytest

from kvorum.formats.values import TEXT, tag_value
from kvorum.live.disk_cache import DiskCache
from kvorum.live.prefixes import Snapshot
from kvorum.snapshots.names import Backup
from kvorum.transport.credentials import SavedSignIn
from service.certificates import invited
from service.store.disk import files

NAMES = {
    f"{module}:{name}": stored
    for module, names in tomllib.loads(
        Path(__file__).with_name("stored-names.toml").read_text()
    ).items()
    for name, stored in names.items()
}


@pytest.mark.parametrize("definition", NAMES)
def test_names_are_unchanged(definition: str) -> None:
    """A struct may gain fields, but not lose any."""
    found = pkgutil.resolve_name(definition)
    if isinstance(stored := NAMES[definition], list):
        assert set(found.__struct_encode_fields__) >= set(stored)
    else:
        assert (found.decode() if isinstance(found, bytes) else found) == stored


def test_file_names_are_unchanged(tmp_path: Path) -> None:
    state = files.state_path(tmp_path, 2)
    assert (state.name, files.checksums_path(state).name) == ("state-2.db", "state-2.db-sums")
    assert invited.peers_file(tmp_path, "n1").name == "n1.peers"
    assert Backup("a" * 12, index=7, seconds=0, keys=3).name == (
        "kvorum-aaaaaaaaaaaa-19700101T000000Z-index-7-keys-3.snap"
    )
    assert SavedSignIn(["http://a:1"], {"HOME": "/h"}).paths == [
        Path("/h/.local/state/kvorum/logins/http%3A%2F%2Fa%3A1")
    ]


def test_disk_cache_is_unchanged(tmp_path: Path) -> None:
    cache = DiskCache(tmp_path, [], ["app/"], ("App", ""))
    cache.store(Snapshot("id", 3, 2, {"app/a": tag_value(b"1", TEXT)}, frozenset({"app/"})))
    assert json.loads(cache.path.read_text()) == {
        "Format": 1,
        "Cluster": "id",
        "Index": 3,
        "Revision": 2,
        "Keys": {"app/a": "MQ=="},
        "Flags": {"app/a": TEXT},
        "Expired": ["app/"],
    }
