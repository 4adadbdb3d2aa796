"""Helpers for normalizing keys and prefixes and encoding them in URLs."""

import re
from urllib.parse import quote

from kvorum.errors import ClientError
from kvorum.text import is_utf8

KEY_BYTES_MAX = 64 * 1024
KEY_SLASHES_MAX = 256
"""The limits for new keys. Stored keys may exceed them."""
PATH_CHARACTERS_MAX = 8_000
"""Many proxies reject request lines longer than 8 KiB."""
_REDIRECTED = re.compile(r"//|/\.\.?(/|\Z)")


def as_folder(prefix: str) -> str:
    """Ensure that a non-empty prefix ends with a slash."""
    return prefix and prefix.removesuffix("/") + "/"


def key_bytes(key: str) -> bytes:
    """Encode a key or prefix as UTF-8, turning surrogates back into the original bytes."""
    try:
        return key.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError as error:
        raise ClientError(f"the key {key!r} is not valid Unicode") from error


def has_unclean_segment(key: str) -> bool:
    """Return whether a key has a leading or doubled slash, or a ``.`` or ``..`` segment."""
    return _REDIRECTED.search(f"/{key}") is not None


def key_path(key: str, route: str = "/v1/kv/") -> str | None:
    """Return the URL path for a key or prefix, or None if it can't be used in a path."""
    raw = key_bytes(key)
    path = route + quote(raw, safe="/")
    if _REDIRECTED.search(path) or not raw.decode("utf-8", "replace").isprintable():
        return None
    # A non-UTF-8 key can't be sent in a transaction, so use the path even if it's long.
    return None if len(path) > PATH_CHARACTERS_MAX and is_utf8(key) else path


def prefix_path(prefix: str, route: str) -> str:
    """Append a prefix to a route, raising ``ClientError`` if it can't be used in a URL path."""
    if (path := key_path(prefix, route)) is None:
        raise ClientError(f"the prefix {prefix!r} can't be used in a URL")
    return path
