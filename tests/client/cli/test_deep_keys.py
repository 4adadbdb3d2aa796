"""``apply --set`` next to a stored key that's deeper than the limit for new ones."""

import tracemalloc

from kvorum import Content, Entry
from kvorum.cli.changes.inline_edits import edit_keys

DEEP = "0/" * 10_000 + "leaf"
STORED = [Entry(f"app/deep/{DEEP}", b"1")]


def test_memory_does_not_grow_with_the_square_of_the_depth() -> None:
    """Listing all of the key's ancestors would take 100 MB."""
    tracemalloc.start()
    try:
        assert edit_keys("app/", ["size=2"], [], STORED) == {"app/size": Content(b"2", 0)}
        assert tracemalloc.get_traced_memory()[1] < 5_000_000
    finally:
        tracemalloc.stop()


def test_key_can_be_deleted_through_any_of_its_folders() -> None:
    for name in ("deep", f"deep/{DEEP.removesuffix('/leaf')}", f"deep/{DEEP}"):
        assert edit_keys("app/", [], [name], STORED)[STORED[0].key] is None
