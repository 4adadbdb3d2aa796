"""URL path decoding and normalization, compatible with Go's HTTP server.

A key is everything after ``/v1/kv/`` in the decoded path. Like Go's ServeMux, kvorum redirects
reads whose paths contain ``//``, ``/./``, or ``/../``, even if they're percent-encoded. Writes to
such paths are rejected, so a key in a URL can't have leading or consecutive slashes. As in Consul,
unprintable characters are rejected too.
"""

import html
from collections.abc import Container, Mapping
from typing import Any, NamedTuple
from urllib.parse import quote, unquote_to_bytes

from kvorum.serving.targets import (
    ESCAPE_ADVICE,
    MALFORMED_ESCAPE,
    UNCLEAN_PATH,
    UNCLEAN_PATH_ADVICE,
    clean_path,
    without_host,
)
from service.api.http.errors import REASON, ApiError
from service.api.http.types import ResponseTuple
from service.domain.quoting import quote_short

# The characters that Go's URL.EscapedPath does not escape.
_SAFE_IN_PATH = "$&+,/:;=@-_.~"
_MOVED_PERMANENTLY = 301


class Target(NamedTuple):
    """A request target, split into the decoded path and the raw query string.

    :ivar mark: ``?`` if the target has one, even with an empty query. Otherwise empty.
    """

    path: bytes
    query: str
    mark: str = ""


def raw_uri(environ: Mapping[str, Any]) -> str:
    """Return the raw request target, reconstructing it if the server doesn't provide it."""
    raw: str | None = environ.get("RAW_URI")
    if raw is None:
        query = environ.get("QUERY_STRING", "")
        raw = quote(environ["PATH_INFO"].encode("latin-1"), safe=_SAFE_IN_PATH) + (
            "?" + query if query else ""
        )
    return raw


def parse(raw_uri: str) -> Target:
    """Parse a request target and decode its path.

    :param raw_uri: the raw target, decoded as Latin-1. It may be an absolute URL.
    :raises ApiError: for invalid percent-encoding or an unprintable character.
    """
    if not raw_uri.startswith("/"):
        raw_uri = without_host(raw_uri)
    path, mark, query = raw_uri.partition("?")
    if "%" not in path:
        if path.isascii() and path.isprintable():
            return Target(path.encode("ascii"), query, mark)
    elif MALFORMED_ESCAPE.search(path):
        raise ApiError(400, f"400 Bad Request: the path has {ESCAPE_ADVICE}")
    decoded = unquote_to_bytes(path.encode("latin-1"))
    if not decoded.decode("utf-8", "replace").isprintable():
        # Consul sends an empty body here.
        raise ApiError(400, "", ((REASON, "the path has an unprintable character"),))
    return Target(decoded, query, mark)


def is_clean(path: bytes, subtrees: Container[bytes]) -> bool:
    """Return whether a path is already normalized, so that it needs no redirect.

    :param subtrees: route prefixes that require a trailing slash, such as ``/v1/kv/``.
    """
    return path.startswith(b"/") and not UNCLEAN_PATH.search(path) and path + b"/" not in subtrees


def clean(path: bytes, subtrees: Container[bytes]) -> bytes:
    """Resolve ``//``, ``/./``, and ``/../``, and add the trailing slash that ``subtrees`` need."""
    result = clean_path(path)
    return result + b"/" if result + b"/" in subtrees else result


def needs_trailing_slash(path: bytes, subtrees: Container[bytes]) -> bool:
    return not path.endswith(b"/") and clean(path, subtrees) in subtrees


def unclean_write_error(path: bytes) -> ApiError:
    """Build the error for a write whose decoded path fails :func:`is_clean`.

    It doesn't suggest the normalized path, which may cover more keys than the client intended.
    """
    problem = f"has {UNCLEAN_PATH_ADVICE}" if UNCLEAN_PATH.search(path) else "is incomplete"
    if path == b"/v1/kv":
        problem += "; add a key name, as in /v1/kv/greeting. To set a key, use PUT"
    return ApiError(400, f"The path {quote_short(path)} {problem}.")


def redirect(path: bytes, query: str, method: str) -> ResponseTuple:
    """Build a 301 response that redirects a read to ``path``.

    :param query: the query string, if any, including the leading ``?``.
    """
    url = quote(path, safe=_SAFE_IN_PATH) + query
    location = "".join(
        character if character.isascii() else f"%{ord(character):02x}" for character in url
    )
    if method not in ("GET", "HEAD"):
        return b"", _MOVED_PERMANENTLY, [("Location", location)]
    headers = [("Content-Type", "text/html; charset=utf-8"), ("Location", location)]
    if method == "HEAD":
        return b"", _MOVED_PERMANENTLY, headers
    # Go escapes quotes as decimal character references.
    link = html.escape(url).replace("&quot;", "&#34;").replace("&#x27;", "&#39;")
    return (
        f'<a href="{link}">Moved Permanently</a>.\n\n'.encode("latin-1"),
        _MOVED_PERMANENTLY,
        headers,
    )
