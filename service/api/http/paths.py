"""Decodes the path of a request as Go's HTTP server does.

The key is the part of the decoded path after ``/v1/kv/``, byte for byte. If a path contains ``//``,
``/./`` or ``/../`` (also percent-encoded), kvorum redirects the request to the path without these
parts, as Go's ServeMux does. For this reason, a key in a path can't begin with a slash, and can't
contain two slashes in a row. As in Consul, a path with characters that Go calls unprintable is
refused.
"""

import html
import posixpath
import re
from collections.abc import Mapping
from typing import Any, NamedTuple
from urllib.parse import quote, unquote_to_bytes

from service.api.http.errors import RequestRefused
from service.api.http.types import Answer

MALFORMED_ESCAPE = re.compile(r"%(?![0-9A-Fa-f]{2})")
_UNCLEAN = re.compile(rb"//|/\.\.?(/|\Z)")
# The characters that Go's URL.EscapedPath does not escape.
_SAFE_IN_PATH = "$&+,/:;=@-_.~"
_REDIRECTED = 301

KV_PREFIX = b"/v1/kv/"
SUBTREES = frozenset(
    prefix.encode()
    for prefix in (
        "/v1/kv/",
        "/v1/event/fire/",
        "/v1/session/info/",
        "/v1/session/node/",
        "/v1/session/renew/",
        "/v1/session/destroy/",
        "/v1/catalog/node/",
        "/v1/catalog/node-services/",
        "/v1/catalog/service/",
        "/v1/health/node/",
        "/v1/health/service/",
        "/v1/health/checks/",
        "/v1/health/connect/",
        "/v1/health/state/",
        "/v1/coordinate/node/",
    )
)
"""Path prefixes that end with a slash, and are followed by a key, an id or a name. If a path ends
before this slash, the request is redirected to the path with the slash.
"""
NAMED = (KV_PREFIX, *(prefix for prefix in SUBTREES if prefix.startswith(b"/v1/session/")))
"""Path prefixes for which the key, id or name after the prefix is removed from the path, and stored
in the WSGI environment under :data:`KEY`. So Flask's routes for these paths need no variables.
"""
KEY = "kvorum.key"
"""The name of the entry in the WSGI environment that contains the key, the id or the name in the
path, as bytes.
"""


class Target(NamedTuple):
    """The target of a request: the decoded path, and the query as it was sent.

    :ivar mark: ``?`` if the target contains a question mark, even if no query follows the question
        mark; otherwise empty.
    """

    path: bytes
    query: str
    mark: str = ""


def raw_uri(environ: Mapping[str, Any]) -> str:
    """Return the request target as it arrived. If the web server does not provide the target, build
    it from the path and the query.
    """
    raw: str | None = environ.get("RAW_URI")
    if raw is None:
        query = environ.get("QUERY_STRING", "")
        raw = quote(environ["PATH_INFO"].encode("latin-1"), safe=_SAFE_IN_PATH) + (
            "?" + query if query else ""
        )
    return raw


def parse(raw_uri: str) -> Target:
    """Parse the request target and decode its path.

    :param raw_uri: the target as it arrived, decoded as Latin-1. The target can begin with a scheme
        and a host.
    :raises RequestRefused: for a malformed escape or an unprintable character.
    """
    if not raw_uri.startswith("/"):
        raw_uri = _without_host(raw_uri)
    path, mark, query = raw_uri.partition("?")
    if "%" not in path:
        if path.isascii() and path.isprintable():
            return Target(path.encode("ascii"), query, mark)
    elif MALFORMED_ESCAPE.search(path):
        raise RequestRefused(400, "400 Bad Request")
    decoded = unquote_to_bytes(path.encode("latin-1"))
    if not decoded.decode("utf-8", "replace").isprintable():
        raise RequestRefused(400, "")
    return Target(decoded, query, mark)


def _without_host(raw_uri: str) -> str:
    _, scheme, rest = raw_uri.partition("://")
    if not scheme:
        return raw_uri
    slash = rest.find("/")
    return rest[slash:] if slash >= 0 else "/"


def is_clean(path: bytes) -> bool:
    """Whether a path is handled without a redirect. A path is redirected if it contains ``//``,
    ``/./`` or ``/../``, or if the slash at its end is missing.
    """
    return path.startswith(b"/") and not _UNCLEAN.search(path) and path + b"/" not in SUBTREES


def clean(path: bytes) -> bytes:
    """Return the path to which kvorum redirects a request for an unclean path."""
    result = posixpath.normpath(b"/" + path.lstrip(b"/"))
    if result + b"/" in SUBTREES:
        return result + b"/"
    return result + b"/" if path.endswith(b"/") and result != b"/" else result


def lacks_slash(path: bytes) -> bool:
    """Whether a path must end with a slash, but does not."""
    return not path.endswith(b"/") and clean(path) in SUBTREES


def split(path: bytes) -> tuple[bytes, bytes | None]:
    """If a path begins with a prefix in :data:`NAMED`, return the prefix and the rest of the path.
    Otherwise, return the whole path and None.
    """
    for prefix in NAMED:
        if path.startswith(prefix):
            return prefix, path[len(prefix) :]
    return path, None


def redirect(path: bytes, query: str, method: str) -> Answer:
    """Create the response that redirects a request to ``path``.

    :param query: the query, including its question mark; empty if the request has no query.
    """
    shown = quote(path, safe=_SAFE_IN_PATH) + query
    location = "".join(
        character if character.isascii() else f"%{ord(character):02x}" for character in shown
    )
    if method not in ("GET", "HEAD"):
        return _REDIRECTED, [("Location", location)], b""
    headers = [("Content-Type", "text/html; charset=utf-8"), ("Location", location)]
    if method == "HEAD":
        return _REDIRECTED, headers, b""
    link = html.escape(shown).replace("&quot;", "&#34;").replace("&#x27;", "&#39;")
    return _REDIRECTED, headers, f'<a href="{link}">Moved Permanently</a>.\n\n'.encode("latin-1")
