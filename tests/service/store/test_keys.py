"""Helpers for key ranges, prefixes, and separators."""

from __future__ import annotations

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from service.domain.keys import (
    Prefixes,
    common_prefix,
    next_listing_key,
    truncate_at_separator,
    upper_bound,
)


@given(prefix=st.binary(max_size=3), key=st.binary(max_size=5))
def test_range_contains_exactly_the_keys_with_the_prefix(prefix: bytes, key: bytes) -> None:
    bound = upper_bound(prefix)
    assert (prefix <= key and (bound is None or key < bound)) == key.startswith(prefix)


@pytest.mark.parametrize(
    ("key", "prefix", "separator", "folded"),
    [
        (b"a/b/c", b"", b"/", b"a/"),
        (b"a/b/c", b"a", b"/", b"a/"),
        (b"a/b/c", b"a/", b"/", b"a/b/"),
        (b"a/b", b"a/", b"/", b"a/b"),
        (b"a/", b"a/", b"/", b"a/"),
        (b"a/", b"a", b"/", b"a/"),
        (b"a--b--c", b"", b"--", b"a--"),
        (b"a--b", b"a-", b"--", b"a--b"),
        (b"a/b", b"", b"", b"a/b"),
        (b"ab", b"", b"/", b"ab"),
    ],
)
def test_listed_key_is_truncated_after_the_first_separator_following_the_prefix(
    key: bytes, prefix: bytes, separator: bytes, folded: bytes
) -> None:
    assert truncate_at_separator(key, prefix, separator) == folded


def test_key_listing_skips_the_contents_of_a_folder_that_it_has_listed() -> None:
    assert next_listing_key(b"a/b/c", b"a/") == b"a0"
    assert next_listing_key(b"ab", b"ab") == b"ab\x00"
    assert next_listing_key(b"\xffx", b"\xff") is None


short = st.lists(st.sampled_from([b"a", b"b", b"\x00", b"\xff"]), max_size=4).map(b"".join)


@pytest.mark.gate
@given(prefixes=st.lists(short, max_size=6), key=short)
def test_prefix_search_agrees_with_a_linear_scan(prefixes: list[bytes], key: bytes) -> None:
    deleted = Prefixes(prefixes)
    assert deleted.covers(key) == any(key.startswith(prefix) for prefix in prefixes)
    assert deleted.overlaps(key) == any(
        prefix.startswith(key) or key.startswith(prefix) for prefix in prefixes
    )


def test_common_prefix_is_the_longest_prefix_of_both_keys() -> None:
    keys = [bytes(key) for size in range(4) for key in product(b"\x00/\xff", repeat=size)]
    for first, second in product(keys, keys):
        shared = (key for key in keys if first.startswith(key) and second.startswith(key))
        assert common_prefix(first, second) == max(shared, key=len)
