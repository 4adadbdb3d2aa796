"""Static file server for the web UI.

``/ui/static/NAME`` serves an asset. Every other path under ``/ui/`` is a client-side route and
returns ``index.html``. URLs are relative, so a reverse proxy can mount the UI at any path. The
files contain no cluster data and don't require a token.
"""

import gzip
import re
from functools import lru_cache
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from werkzeug.http import parse_accept_header, parse_etags

from service.api.http.errors import TEXT
from service.api.http.types import Environ, ResponseTuple

STATIC_DIR = Path(__file__).parent / "static"
BASE = b'<base href="%b">'
"""The ``<base>`` tag in ``index.html``, rewritten for each request to resolve to ``/ui/``."""
CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self';"
    " base-uri 'self'; form-action 'self'; frame-ancestors 'none';"
    " require-trusted-types-for 'script'"
)

_ROOT = "/ui/"
_STATIC = "/ui/static/"
_HEADERS = (
    ("Cache-Control", "no-cache"),
    ("Content-Security-Policy", CONTENT_SECURITY_POLICY),
    ("Referrer-Policy", "same-origin"),
    ("Vary", "Accept-Encoding"),
    ("X-Content-Type-Options", "nosniff"),
)
_TYPES = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".json": "application/json",
    ".png": "image/png",
    ".svg": "image/svg+xml",
}
# Allowing only one dot prevents path traversal.
_NAME = re.compile(r"([\w-]+/)*[\w-]+\.\w+", re.ASCII)
_NOT_FOUND = b"File not found."


class _Content(NamedTuple):
    plain: bytes
    compressed: bytes
    tag: str


def serve(environ: Environ, target: str) -> ResponseTuple | None:
    """Serve a web UI request, or return None if the request isn't for the UI.

    :param target: the raw request target. It isn't decoded or normalized, since a page's URL can
        contain an arbitrary key.
    """
    path = target.partition("?")[0]
    needs_redirect = path in ("/", "/ui")
    if not (needs_redirect or path.startswith(_ROOT)):
        return None
    if environ["REQUEST_METHOD"] not in ("GET", "HEAD"):
        return b"The web UI accepts only GET and HEAD.", 405, [("Allow", "GET,HEAD"), TEXT]
    if needs_redirect:
        return b"", 301, [("Location", "ui/"), ("Cache-Control", "no-cache")]
    if path.startswith(_STATIC):
        return _file(environ, path.removeprefix(_STATIC), depth=0)
    return _file(environ, "index.html", depth=path.removeprefix(_ROOT).count("/"))


def _file(environ: Environ, name: str, depth: int) -> ResponseTuple:
    file = STATIC_DIR / name
    if not _NAME.fullmatch(name) or file.suffix not in _TYPES:
        return _NOT_FOUND, 404, [TEXT]
    try:
        content = _read(file, depth, file.stat().st_mtime_ns)
    except OSError:
        return _NOT_FOUND, 404, [TEXT]
    headers = [*_HEADERS, ("ETag", f'W/"{content.tag}"')]
    if parse_etags(environ.get("HTTP_IF_NONE_MATCH")).contains_weak(content.tag):
        return b"", 304, headers
    headers.append(("Content-Type", _TYPES[file.suffix]))
    if parse_accept_header(environ.get("HTTP_ACCEPT_ENCODING")).quality("gzip"):
        return content.compressed, 200, [*headers, ("Content-Encoding", "gzip")]
    return content.plain, 200, headers


@lru_cache(128)
def _read(file: Path, depth: int, _modified_ns: int) -> _Content:
    """Read and compress a file, caching the result.

    :param depth: how many directories the page's URL is below ``/ui/``.
    :param _modified_ns: only part of the cache key, so that editing a file invalidates its entry.
    """
    plain = file.read_bytes()
    if depth:
        plain = plain.replace(BASE % b"./", BASE % (b"../" * depth), 1)
    return _Content(plain, gzip.compress(plain, mtime=0), sha256(plain).hexdigest()[:24])
