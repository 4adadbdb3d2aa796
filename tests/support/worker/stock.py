"""gunicorn's own gevent worker, with a few changes. It is the reference with which the tests and
the HTTP fuzzer compare kvorum's web server.
"""

import re
from typing import Any

import gunicorn.http.message
import gunicorn.http.wsgi
import gunicorn.util

from kvorum.serving.parser import FIELDS_BYTES_MAX, TARGET_LINE_BYTES_MAX
from service.worker.drain import DrainingWorker
from service.worker.https import is_from_another_node


class StockWorker(DrainingWorker):
    """Serves requests with gunicorn's own HTTP server."""

    def handle(self, listener: Any, client: Any, addr: Any) -> None:
        """Serve a connection until it ends."""
        sock = self.protected(listener, client)
        if sock is not None:
            super().handle(listener, sock, addr)

    def handle_request(self, listener_name: Any, req: Any, sock: Any, addr: Any) -> None:
        """Serve a request of a connection."""
        if hasattr(sock, "getpeercert") and is_from_another_node(sock):
            write_error(sock, 403, "Forbidden", "")
            raise StopIteration  # gunicorn then closes the connection
        if hasattr(sock, "cipher"):
            req.scheme = "https"  # gunicorn does not know that the connection has TLS
        super().handle_request(listener_name, req, sock, addr)


def relax_parser() -> None:
    """Change gunicorn's parser so that it accepts two kinds of requests that Consul's server
    accepts: UTF-8 in the path, and request lines longer than 8190 bytes.

    gunicorn has no settings for this. Also limit the size of all headers together, which gunicorn
    would set to a hundred times the limit for one header.
    """
    gunicorn.http.message.RFC9112_TARGET_INVALID = re.compile(r"[\x00-\x20\x7f]")
    gunicorn.http.message.MAX_REQUEST_LINE = TARGET_LINE_BYTES_MAX
    # gunicorn also counts the bytes after the headers that it has read, up to 8 KiB.
    gunicorn.http.message.Message.max_buffer_headers = property(
        lambda _: FIELDS_BYTES_MAX + 4 + 8192, lambda _, _value: None
    )


def write_error(sock: Any, status: int, reason: str, _detail: str) -> None:
    """Respond to an invalid request with a short text, as Consul's server does, instead of
    gunicorn's HTML page. The details are only logged.
    """
    text = f"{status} {reason}"
    head = (
        f"HTTP/1.1 {text}\r\nContent-Type: text/plain; charset=utf-8\r\nConnection:"
        f" close\r\nContent-Length: {len(text)}"
    )
    gunicorn.util.write_nonblock(sock, f"{head}\r\n\r\n{text}".encode("latin-1"))
