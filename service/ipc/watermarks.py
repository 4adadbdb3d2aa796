"""Maps state changes to the cached responses that they invalidate.

A *watermark* is a word in shared memory that holds a log index. After each
applied batch, the agent advances the watermarks returned by :func:`for_writes`. A cached response
stays valid until one of its own watermarks, from :func:`for_key` or :func:`for_listing`, advances.
Hash collisions only cause extra cache misses. See docs/design/processes.md.
"""

from collections.abc import Sequence
from zlib import crc32

_KEY_WATERMARKS = 65_536
_DIRECTORY_WATERMARKS = 8_192
EVERYTHING, _REAPED, _FIRST_KEY = range(3)
# Each directory has two watermarks. Its directory watermark advances on any change under it, and
# its tree watermark only on a recursive delete.
_FIRST_DIRECTORY = _FIRST_KEY + _KEY_WATERMARKS
_FIRST_TREE = _FIRST_DIRECTORY + _DIRECTORY_WATERMARKS
COUNT = _FIRST_TREE + _DIRECTORY_WATERMARKS

DEPTH_MAX, DIRECTORY_BYTES_MAX = 8, 256
"""Deeper or longer directories share their parent's watermarks, which bounds the work per key."""

Watermarks = tuple[int, ...]


def for_writes(keys: Sequence[bytes], prefixes: Sequence[bytes], *, has_reaped: bool) -> list[int]:
    """Return the watermarks to advance for changed keys and deleted prefixes.

    :param has_reaped: whether tombstones were removed.
    """
    watermarks = [_REAPED] if has_reaped else []
    watermarks += map(_key_watermark, keys)
    watermarks += [_FIRST_TREE + _directory_hashes(prefix)[-1] for prefix in prefixes]
    for parent in {name[: name.rfind(b"/") + 1] for name in (*keys, *prefixes)}:
        watermarks += [_FIRST_DIRECTORY + directory for directory in _directory_hashes(parent)]
    return watermarks


def for_key(key: bytes) -> Watermarks:
    """Return the watermarks that the response for an existing key depends on."""
    return _key_watermark(key), *_ancestor_watermarks(key)


def for_listing(prefix: bytes) -> Watermarks:
    """Return the watermarks that a nonempty listing depends on.

    A prefix with no trailing slash is treated as its parent directory.
    """
    return _FIRST_DIRECTORY + _directory_hashes(prefix)[-1], _REAPED, *_ancestor_watermarks(prefix)


def _key_watermark(key: bytes) -> int:
    return _FIRST_KEY + crc32(key) % _KEY_WATERMARKS


def _ancestor_watermarks(name: bytes) -> list[int]:
    """Return the watermarks for global invalidation and for recursive deletes of any ancestor."""
    return [EVERYTHING, *[_FIRST_TREE + directory for directory in _directory_hashes(name)]]


def _directory_hashes(name: bytes) -> list[int]:
    """Hash each directory in a key's path, starting at the root."""
    # Hash 0 is reserved for the root. The loop ends when find() returns -1, making `end` 0.
    hashes = [0]
    end = 0
    while len(hashes) <= DEPTH_MAX and (end := name.find(b"/", end, DIRECTORY_BYTES_MAX) + 1):
        hashes.append(1 + crc32(name[:end]) % (_DIRECTORY_WATERMARKS - 1))
    return hashes
