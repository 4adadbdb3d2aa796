"""Runs kvorum's and Gunicorn's HTTP servers over socket pairs, with test applications."""

import contextlib
import copy
import hashlib
import logging
import re
import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

import gevent
import gevent.socket
from gunicorn.config import Config

from kvorum.serving.parser import FIELDS_BYTES_MAX
from service.worker.application import WorkerApplication
from service.worker.connection import Connection
from service.worker.response import EncodedResponse
from service.worker.shared import WorkerContext
from tests.support.worker.stock import StockWorker, relax_parser, write_error

WAIT_TIMEOUT_SECONDS = 60.0
GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
LAST = b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
ENVIRON = {"SERVER_NAME": "", "SERVER_PORT": "", "REMOTE_ADDR": "", "REMOTE_PORT": "0"}
DATE = re.compile(rb"\r\nDate: [^\r]*")
_WSGI_ONLY_PATHS = frozenset(("/stream", "/lazy", "/part", "/none", "/known"))


class RecordedRequest(NamedTuple):
    """A request as the application received it. ``body`` is None if reading it failed."""

    method: str
    target: str
    body: bytes | None


class Application(WorkerApplication):
    """A WSGI and fast-path application that records each request and echoes a summary.

    The path selects the type of response.

    :ivar connections: each request's ``Connection`` header.
    """

    def __init__(self) -> None:
        super().__init__(self._echo)
        self.seen: list[RecordedRequest] = []
        self.connections: list[str] = []
        self.environs: list[dict[str, Any]] = []

    def fast(
        self, method: str, target: str, variables: Any, body: bytes, _recalled: Any = None
    ) -> EncodedResponse | None:
        """Handle a request on the fast path, or return None to fall back to WSGI."""
        if (
            target.partition("?")[0] in _WSGI_ONLY_PATHS
            or not target.startswith("/")
            or method == "CONNECT"
        ):
            return None
        self.seen.append(RecordedRequest(method, target, body))
        self.connections.append(variables.get("HTTP_CONNECTION", ""))
        payload = summary(method, target, variables, body)
        return EncodedResponse(
            "200 OK",
            [("Content-Type", "text/plain"), ("Content-Length", str(len(payload)))],
            payload,
        )

    def _echo(self, environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        """Handle a WSGI request."""
        self.environs.append(environ)
        path = environ["PATH_INFO"]
        method = environ["REQUEST_METHOD"]
        target = environ["RAW_URI"]
        self.seen.append(RecordedRequest(method, target, None))
        self.connections.append(environ.get("HTTP_CONNECTION", ""))
        body = (
            b"" if path == "/lazy" else environ["wsgi.input"].read(3 if path == "/part" else None)
        )
        self.seen[-1] = RecordedRequest(method, target, body)
        variables = {
            name: value
            for name, value in environ.items()
            if name.startswith("HTTP_") or name in {"CONTENT_LENGTH", "CONTENT_TYPE"}
        }
        payload = summary(method, target, variables, body)
        if path == "/stream":
            start_response("200 OK", [("Content-Type", "text/plain")])
            return iter([b"", payload[:10], payload[10:]])
        if path in {"/none", "/known"}:
            start_response(
                "204 No Content" if path == "/none" else "304 Not Modified", [("ETag", '"1"')]
            )
            return [b""]
        status = "413 Request Entity Too Large" if path == "/lazy" else "200 OK"
        start_response(
            status, [("Content-Type", "text/plain"), ("Content-Length", str(len(payload)))]
        )
        return [payload]


class CachingApplication(Application):
    """An application that caches responses by the raw request line and headers.

    :ivar known: the cached request, ``Connection`` header, and response for each cache key.
    :ivar looked_up: the number of cache hits.
    """

    def __init__(self) -> None:
        super().__init__()
        self.known: dict[bytes, tuple[RecordedRequest, str, EncodedResponse]] = {}
        self.looked_up = 0

    def lookup_cached(self, head: bytes) -> EncodedResponse | bytes:
        """Return the cached response, or the cache key on a miss."""
        if (known := self.known.get(head)) is None:
            return head
        seen, connection, response = known
        self.looked_up += 1
        self.seen.append(seen)
        self.connections.append(connection)
        return response

    def fast(
        self, method: str, target: str, variables: Any, body: bytes, looked_up: Any = None
    ) -> EncodedResponse | None:
        """Handle a request, and cache the response if the server passed a cache key."""
        response = super().fast(method, target, variables, body)
        if response is not None and looked_up is not None:
            self.known[looked_up] = (self.seen[-1], self.connections[-1], response)
        return response


def wsgi(status: str, headers: list[tuple[str, str]], body: Any) -> Any:
    """Build an application with a fixed response. ``body`` is an iterable or returns one."""

    def application(_environ: dict[str, Any], start_response: Any) -> Any:
        start_response(status, headers)
        return body() if callable(body) else body

    return application


def summary(method: str, target: str, variables: Any, body: bytes) -> bytes:
    """Return a compact fingerprint of a request."""
    return repr(
        (method, target, sorted(variables.items()), len(body), hashlib.sha256(body).hexdigest()[:8])
    ).encode()


class KvorumServer:
    """kvorum's HTTP server."""

    def __init__(self, application: Any) -> None:
        self.last = False
        self.connections: list[Connection] = []
        environ = {"wsgi.multithread": True, "wsgi.errors": None, "wsgi.input_terminated": True}
        if not isinstance(application, WorkerApplication):
            application = WorkerApplication(application)
        self.service = WorkerContext(
            application=application, environ=environ, is_last=lambda: self.last
        )

    def serve(self, sock: Any) -> None:
        """Serve one connection."""
        self.connections.append(Connection(self.service, sock, ENVIRON))
        self.connections[-1].serve()


class GunicornServer:
    """Gunicorn's HTTP server, configured to match kvorum's."""

    def __init__(self, application: Any) -> None:
        self._worker = copy.copy(_stock_worker())
        self._worker.wsgi = application

    def serve(self, sock: Any) -> None:
        """Serve one connection."""
        with self.handling() as worker:
            worker.handle(STUB_LISTENER, sock, ("", 0))

    @contextlib.contextmanager
    def handling(self) -> Iterator[StockWorker]:
        """Yield the worker, with Gunicorn patched to use kvorum's error format."""
        import gunicorn.util  # noqa: PLC0415 - only needed for this patch

        original, gunicorn.util.write_error = gunicorn.util.write_error, write_error
        try:
            yield self._worker
        finally:
            gunicorn.util.write_error = original


@lru_cache
def _stock_worker() -> StockWorker:
    """Return a template worker to copy.

    Constructing a worker creates a temporary file, which takes milliseconds on a busy disk.
    """
    cfg = _stock_settings()
    worker = StockWorker(0, 0, [], None, 30, cfg, cfg.logger_class(cfg))
    worker.tmp.close()
    for name in ("gunicorn.error", "gunicorn.http.wsgi"):
        logging.getLogger(name).setLevel(logging.CRITICAL)
    return worker


@lru_cache
def _stock_settings() -> Config:
    relax_parser()
    cfg = Config()
    for name, value in (
        ("keepalive", 75),
        ("permit_unconventional_http_method", True),
        ("http_parser", "python"),
        ("limit_request_line", 65536),
        ("limit_request_field_size", FIELDS_BYTES_MAX),
        ("forwarded_allow_ips", ""),
        ("forwarder_headers", ""),
        ("secure_scheme_headers", {}),
        ("header_map", "drop"),
    ):
        cfg.set(name, value)
    return cfg


class StubListener:
    """The minimal listener interface that Gunicorn needs."""

    def getsockname(self) -> tuple[str, str]:
        """Return an empty address, matching :data:`ENVIRON`."""
        return "", ""


STUB_LISTENER = StubListener()


@contextlib.contextmanager
def connected(serve: Callable[[Any], None]) -> Iterator[Any]:
    """Yield a client socket connected to ``serve``, then wait for the server to finish."""
    ours, theirs = gevent.socket.socketpair()
    greenlet = gevent.spawn(serve, theirs)
    try:
        ours.settimeout(WAIT_TIMEOUT_SECONDS)
        yield ours
    finally:
        ours.close()
        greenlet.get(timeout=WAIT_TIMEOUT_SECONDS)


def receive_all(sock: Any) -> bytes:
    """Read until the server closes the connection."""
    received = bytearray()
    with contextlib.suppress(ConnectionResetError, BrokenPipeError):
        while data := sock.recv(65536):
            received += data
    return bytes(received)


def exchange(
    server: KvorumServer | GunicornServer, pieces: Sequence[bytes], *, pause: bool = True
) -> bytes:
    """Send chunks, half-close the socket, and return the responses without ``Date`` headers.

    :param pause: whether to let the server run between chunks.
    """
    with connected(server.serve) as client:
        reader = gevent.spawn(receive_all, client)
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            for piece in pieces:
                client.sendall(piece)
                if pause:
                    gevent.sleep(0)
            client.shutdown(socket.SHUT_WR)
        answered: bytes = reader.get(timeout=WAIT_TIMEOUT_SECONDS)
    return DATE.sub(b"", answered)
