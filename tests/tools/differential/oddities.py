"""Oddities: mutations that make a request look like unusual HTTP from a client or proxy.

There are no expected results here, because a real Consul is the test oracle.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass, replace

MANAGEMENT = "11111111-1111-4111-8111-111111111111"
WRITER = "22222222-2222-4222-8222-222222222222"
READER = "33333333-3333-4333-8333-333333333333"


@dataclass(frozen=True, slots=True)
class Draft:
    """A request before encoding. Its strings represent bytes as Latin-1.

    :ivar framing: the headers that delimit the body, with ``{size}`` for its length.
    :ivar payload: the data after the headers, with ``{size}`` and ``{body}`` placeholders.
    """

    method: str
    path: str
    query: str = ""
    body: str = ""
    version: str = "HTTP/1.1"
    host: tuple[str, ...] = ("Host: 127.0.0.1",)
    headers: tuple[str, ...] = ()
    framing: tuple[str, ...] = ("Content-Length: {size}",)
    payload: str = "{body}"
    line_end: str = "\r\n"

    def encode(self) -> bytes:
        """Return the bytes on the wire."""
        target = f"{self.path}?{self.query}" if self.query else self.path
        framing = [line.format(size=len(self.body)) for line in self.framing]
        lines = [f"{self.method} {target} {self.version}", *self.host, *self.headers, *framing]
        payload = self.payload.format(size=len(self.body), body=self.body)
        return self.line_end.join([*lines, "", payload]).encode("latin-1")


Oddity = Callable[[Draft], Draft]
CHUNKED = "Transfer-Encoding: chunked"
LENGTH = "Content-Length: {size}"


def having(**parts: object) -> Oddity:
    """Replace parts of the request."""
    return lambda draft: replace(draft, **parts)


def headers(*lines: str) -> Oddity:
    """Prepend header lines."""
    return lambda draft: replace(draft, headers=(*lines, *draft.headers))


def query(pattern: str) -> Oddity:
    """Rewrite the query string, with ``{}`` as a placeholder for the original."""
    return lambda draft: replace(draft, query=pattern.format(draft.query))


def path(pattern: str, replacement: str) -> Oddity:
    """Replace the first match of a regular expression in the path."""
    return lambda draft: replace(draft, path=re.sub(pattern, replacement, draft.path, count=1))


def chunks(
    size: str = "{size:x}", trailers: str = "", framing: tuple[str, ...] = (CHUNKED,), **parts: str
) -> Oddity:
    """Send the body as a chunk with this size line.

    A request without a body gets an empty JSON object, which even a DELETE accepts.
    """
    payload = f"{size}\r\n{{body}}\r\n0\r\n{trailers}\r\n"
    parts = {"payload": payload, **parts}
    return lambda draft: replace(draft, body=draft.body or "{}", framing=framing, **parts)


def _each_header(change: Callable[[str, str], str]) -> Oddity:
    return lambda draft: replace(
        draft, headers=tuple(change(*line.partition(":")[::2]) for line in draft.headers)
    )


_VALUES = {
    "Accept": ("*/*", "text/html, image/gif, *; q=.2", "application/xml", ""),
    "Accept-Encoding": ("gzip", "identity;q=0", "br, zstd", ""),
    "Cache-Control": (
        *("no-cache", "no-store, max-age=0", "max-age=x", "MAX-AGE=5", "max-stale", ""),
        *("max-age=1.5", 'max-age="5"', "max-age=5;private", "max-age=0 no-cache", "max-age="),
        *("max-age= 5", "max-age=5m", "max-age=1m30", "stale-if-error=.5", "max-age=-1"),
    ),
    "Connection": ("close", "Keep-Alive", "TE, close", "Upgrade", "X-Consul-Token", ""),
    "Content-Encoding": ("gzip", "identity", "UTF-8"),
    "Content-Type": (
        *("application/json", "application/x-www-form-urlencoded", "multipart/form-data"),
        *("text/plain; charset=ISO-8859-1", ";", ""),
    ),
    "Cookie": ('a="b; c', "a=" + "c" * 20_000),
    "Expect": ("100-continue", "100-Continue", "100-continue, 100-continue", "tea", ""),
    "Forwarded": ('for="[::1]:1";proto=https',),
    "If-Modified-Since": ("Sat, 01 Jan 2050 00:00:00 GMT", "0"),
    "Range": ("bytes=0-1",),
    "Referer": ("http://example.org/",),
    "TE": ("trailers", "deflate,gzip;q=0.3"),
    "Trailer": ("X-Sum",),
    "Upgrade": ("h2c", "TLS/1.2"),
    "User-Agent": ("Go-http-client/1.1", "caf\xc3\xa9", ""),
    "X-Consul-Namespace": ("", "default"),
    "X-Forwarded-For": ("10.0.0.1, unknown", "[::1]:80", ""),
    "X-Forwarded-Proto": ("https", "http"),
    "X-HTTP-Method-Override": ("DELETE",),
    "X-Request-Id": ("7", "\xff", "r" * 300),
    "X.Odd~Name!": ("a\tb", "a\x00b", "a\x7f", "\xa0a"),
    "X-Space ": ("a",),
    "Content_Length": ("1",),
}
_TOKEN_LINES = (
    *(f"X-Consul-Token: {secret}" for secret in (WRITER, READER, "unknown", "")),
    *(f"Authorization: {scheme}{WRITER}" for scheme in ("Bearer ", "bearer   ", "Bearer\t", "")),
    *(f"Authorization: {value}" for value in (f"Bearer {READER}", "Basic YTpi", "Bearer")),
    f"X-Consul-Token: {READER}, {WRITER}",
    f"X_Consul_Token: {WRITER}",
)
_HOSTS = ("consul.service.consul:8500", "[::1]:1", "under_score", "a.", "%2Frun%2Fconsul", "a:", "")
_PATH_ENDS = ("/", "%20a", "+a", "#a", "%23", ";a=b", "\xc3\xbc", "%c3%BC", "[0]", "|{}^`", "%25")
_URLS = ("http://127.0.0.1", "HTTPS://user:secret@other:1", "http://[::1]", "http://", "http:", "/")
_QUERIES = (
    *("{}&", "&&{}", "a;{}", "{0}&{0}", "{}&=", "{}&a=b=c", "{}&a[]=1", "{}&a=?/", "{}&a#b"),
    *("{}&a=\xc3\xbc", "{}&a=%ff%00", "{}&a=%", "{}&dc=", "{}&dc=dc1&dc=other", "{}&ns="),
    *("{}&stale=false", "{}&consistent=1", "{}&index=&wait=", "{}&index=0&index=x", "{}&pretty"),
    *("{}&flags=007&flags=x", "{}&%66lags=1", "{}&Flags=x", "{}&cas=0", "{}&recurse=True"),
    *("{}&wait=60000ms", "{}&near=_agent", "{}&partition=default", "{}&seperator=e"),
)

ODDITIES: dict[str, list[Oddity]] = {
    "header": [headers(f"{name}: {value}") for name, values in _VALUES.items() for value in values],
    "repeated header": [
        headers(f"{name}: {first}", f"{name}: {second}")
        for name, values in _VALUES.items()
        for first in values[:4]
        for second in values[:4]
    ],
    "token": [
        *(headers(line) for line in _TOKEN_LINES),
        *(headers(line, f"Authorization: Bearer {WRITER}") for line in _TOKEN_LINES),
        *(query(f"{{}}&{name}={WRITER}") for name in ("token", "%74oken", "Token", "token=&token")),
        query(f"{{}};token={READER};token={WRITER}"),
    ],
    "spelling": [
        _each_header(lambda name, value: f"{name.lower()}:{value.lstrip(' ')}"),
        _each_header(lambda name, value: f"{name.upper()}:\t {value} \t"),
    ],
    "host": [
        *(having(host=(f"Host: {name}",)) for name in _HOSTS),
        having(host=()),
        having(host=("Host: a", "Host: a")),
    ],
    "framing": [
        *(having(version=version) for version in ("HTTP/1.0", "HTTP/1.2", "http/1.1")),
        having(version="HTTP/1.0", host=()),
        having(framing=(), body=""),
        having(framing=(LENGTH, LENGTH)),
        having(framing=(LENGTH, "Content-Length: 1{size}")),
        having(framing=(LENGTH, "Transfer-Encoding: identity")),
        *(
            having(framing=(f"content-length:{size}",))
            for size in ("{size:020}", "{size}  ", "+{size}", "{size}, {size}")
        ),
        *(chunks(size) for size in ("{size:x}", "{size:08X}", "{size:x}  ")),
        *(chunks("{size:x};" + extension) for extension in ("", "a=b/c==", 'a="b;c"', "a b")),
        *(
            chunks(trailers=f"{line}\r\n")
            for line in ("X-Sum: 1", "Content-Length: 1", f"Authorization: Bearer {WRITER}")
        ),
        chunks(framing=("transfer-encoding: Chunked",)),
        chunks(framing=("Transfer-Encoding: gzip, chunked",)),
        chunks(framing=(CHUNKED, CHUNKED)),
    ],
    "target": [
        *(path("$", end) for end in (*_PATH_ENDS, "%", " a", "%0A", "%ff")),
        *(path("^", url) for url in _URLS),
        *(path("/(?=[^/]*$)", slash) for slash in ("%2F", "//", "/./", "/a/../")),
        path("v1", "%761"),
    ],
    "query": [query(pattern) for pattern in _QUERIES],
}
"""The oddities by category. A request gets at most one from each."""
