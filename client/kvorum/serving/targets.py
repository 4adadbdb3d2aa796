"""Request target parsing that matches Go's ``net/url``, and therefore Consul."""

import posixpath
import re
from urllib.parse import unquote_to_bytes

MALFORMED_ESCAPE = re.compile(r"%(?![0-9A-Fa-f]{2})")
ESCAPE_ADVICE = "a % without two hexadecimal digits after it; write %25 for a percent sign"
SCHEME_AND_HOST = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*:(?://[^/?]*|(?=/))")
UNCLEAN_PATH = re.compile(rb"//|/\.\.?(/|\Z)")
"""The parts of a decoded path that Go's router removes with a redirect."""
READ_METHODS = ("GET", "HEAD", "OPTIONS")
"""The methods that change nothing, and the only ones that are safe to redirect.

After a 301, Requests repeats a PUT without its body, which erases the value, and Go's client sends
a GET instead. Normalizing the path isn't safe either: a recursive delete of ``app/{team}/`` with an
empty ``team`` would delete all of ``app/``.
"""
UNCLEAN_PATH_ADVICE = (
    "a doubled slash or a . or .. segment; check the URL for an extra slash or an empty variable"
)


def without_host(target: str) -> str:
    """Strip the scheme and host from an absolute-form target, which proxies may send."""
    match = SCHEME_AND_HOST.match(target)
    return "/" + target[match.end() :].removeprefix("/") if match else target


def clean_path(path: bytes) -> bytes:
    """Resolve ``//``, ``/./``, and ``/../`` in a decoded path, preserving any trailing slash."""
    result = posixpath.normpath(b"/" + path.lstrip(b"/"))
    return result + b"/" if path.endswith(b"/") and result != b"/" else result


def split_query(text: str) -> dict[str, list[str]]:
    """Return the decoded values of each parameter. Both ``&`` and ``;`` separate parameters.

    :param text: the query as it arrived, decoded as Latin-1.
    """
    query: dict[str, list[str]] = {}
    for pair in text.replace(";", "&").split("&"):
        if pair:
            name, _, value = pair.partition("=")
            query.setdefault(_unescape(name), []).append(_unescape(value))
    return query


def _unescape(text: str) -> str:
    return unquote_to_bytes(text.replace("+", " ").encode("latin-1")).decode(
        "utf-8", "surrogateescape"
    )
