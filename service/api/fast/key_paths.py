"""Recognition of the ``/v1/kv/`` paths that the fast paths can serve."""

from service.api.http import paths
from service.api.http.errors import ApiError

PREFIX = "/v1/kv/"

_SEGMENT = rb"(?!\.)[\w.:,;=+~!$'()*@&%-]+"
PATTERN = rb"%b(?:/%b)*/?" % (_SEGMENT, _SEGMENT)
"""Matches the usual spellings of a key in a request line. Pass the match to :func:`decode`."""


def key_of(path: str) -> bytes:
    """Return the key that a raw path names, or ``b""`` if Flask has to handle the path.

    That includes every path that gets a redirect or an error.
    """
    if not path.startswith(PREFIX):
        return b""
    try:
        decoded = paths.parse(path).path
    except ApiError:
        return b""
    return decoded[len(PREFIX) :] if paths.is_clean(decoded, ()) else b""


def decode(match: bytes) -> bytes:
    """Return the key for a match of :data:`PATTERN`, or ``b""`` if Flask has to handle it."""
    return key_of(PREFIX + match.decode("ascii")) if b"%" in match else match
