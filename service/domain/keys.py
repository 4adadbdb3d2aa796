"""Helpers for key prefixes, ranges, and listings."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence


def upper_bound(prefix: bytes) -> bytes | None:
    """Return the exclusive upper bound of the keys under a prefix.

    Return None if there's no bound, because the prefix is empty or consists only of 0xff bytes.
    """
    stem = prefix.rstrip(b"\xff")
    if not stem:
        return None
    return stem[:-1] + bytes([stem[-1] + 1])


def common_prefix(first: bytes, second: bytes) -> bytes:
    """Return the longest prefix that two keys share. Replicated state depends on the result."""
    # Python 3.15 deprecates os.path.commonprefix, and commonpath only compares whole segments.
    for position, (left, right) in enumerate(zip(first, second, strict=False)):
        if left != right:
            return first[:position]
    return first[: len(second)]


def truncate_at_separator(key: bytes, prefix: bytes, separator: bytes) -> bytes:
    """Truncate a key after the first separator that follows ``prefix``.

    For example, ``a/b/c`` under ``a/`` becomes ``a/b/``. The key is returned unchanged if the
    separator is empty or isn't found.
    """
    if not separator:
        return key
    position = key.find(separator, len(prefix))
    return key if position < 0 else key[: position + len(separator)]


def next_listing_key(key: bytes, truncated: bytes) -> bytes | None:
    """Return where a listing should resume after ``key``, or None if nothing can follow.

    :param truncated: the result of :func:`truncate_at_separator`. If it's shorter than ``key``, the
        rest of that directory is skipped.
    """
    if len(truncated) < len(key):
        return upper_bound(truncated)
    return key + b"\x00"


class Prefixes:
    """A set of key prefixes that supports lookups by binary search.

    Invariant: no prefix in the set starts with another. The only one that can match a key is
    therefore the greatest prefix that sorts at or before it.
    """

    def __init__(self, prefixes: Iterable[bytes] = ()) -> None:
        self._sorted: list[bytes] = []
        for prefix in prefixes:
            self.add(prefix)

    def add(self, prefix: bytes) -> None:
        """Add a prefix unless it's already covered, removing any that it makes redundant."""
        if not self.covers(prefix):
            self._sorted[slice(*prefix_slice(self._sorted, prefix))] = [prefix]

    def covers(self, key: bytes) -> bool:
        """Return whether a key, or an entire prefix, falls under a prefix in the set."""
        position = bisect_right(self._sorted, key)
        return position > 0 and key.startswith(self._sorted[position - 1])

    def overlaps(self, prefix: bytes) -> bool:
        """Return whether the set covers any possible key under ``prefix``."""
        return self.intersects(prefix, upper_bound(prefix))

    def intersects(self, start: bytes, end: bytes | None) -> bool:
        """Return whether the set covers any key in [``start``, ``end``). None is unbounded."""
        position = bisect_left(self._sorted, start)
        starts_in_range = position < len(self._sorted) and (
            end is None or self._sorted[position] < end
        )
        return starts_in_range or self.covers(start)


def prefix_slice(keys: Sequence[bytes], prefix: bytes) -> tuple[int, int]:
    """Return the slice bounds of the keys under ``prefix`` in a sorted list."""
    end = upper_bound(prefix)
    return bisect_left(keys, prefix), len(keys) if end is None else bisect_left(keys, end)
