"""An alternative to :mod:`service.worker.gunicorn_worker`. It uses gunicorn's own gevent worker,
with a few changes. The most important change is that the worker stops without losing requests; see
:mod:`service.worker.drain`.
"""

import logging
import re
import socket
from typing import Any

import gunicorn.http.message
import gunicorn.http.wsgi
import gunicorn.util

from service.process.logs import BUDGET
from service.worker.drain import DrainingWorker
from service.worker.https import is_from_another_node
from service.worker.parser import FIELDS_BYTES_MAX, TARGET_LINE_BYTES_MAX

log = logging.getLogger(__name__)


class StockWorker(DrainingWorker):
    """Serves requests with gunicorn's own HTTP server."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._idle: set[Any] = set()

    def init_process(self) -> None:
        """Prepare a new worker process before it serves requests."""
        _announce_last_answers(self)
        relax_parser()
        gunicorn.util.write_error = write_error
        logging.getLogger("gunicorn.error").addFilter(BUDGET)
        super().init_process()

    def handle(self, listener: Any, client: Any, addr: Any) -> None:
        """Serve a connection until it ends."""
        sock = self.protected(listener, client)
        if sock is None:
            return
        self.open += 1
        self._idle.add(sock)
        try:
            super().handle(listener, sock, addr)
        finally:
            self.open -= 1
            self._idle.discard(sock)

    def handle_request(self, listener_name: Any, req: Any, sock: Any, addr: Any) -> None:
        """Serve a request of a connection."""
        if hasattr(sock, "getpeercert") and is_from_another_node(sock):
            write_error(sock, 403, "Forbidden", "")
            raise StopIteration  # gunicorn then closes the connection
        self._idle.discard(sock)
        if hasattr(sock, "cipher"):
            req.scheme = "https"  # gunicorn does not know that the connection has TLS
        super().handle_request(listener_name, req, sock, addr)
        self._idle.add(sock)

    def end_idle(self) -> None:
        """See :meth:`DrainingWorker.end_idle`."""
        for client in tuple(self._idle):
            # Use a duplicate of the socket. After a shutdown through the original socket, gevent
            # would raise an error in the waiting read, instead of reporting the end of the data.
            twin = socket.fromfd(client.fileno(), client.family, client.type)
            try:
                twin.shutdown(socket.SHUT_RD)
            except OSError as error:
                log.debug("an idle connection was already closed: %s", error)
            finally:
                twin.close()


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


def _announce_last_answers(worker: StockWorker) -> None:
    """Add the header ``Connection: close`` to all responses whose headers are sent while the worker
    is stopping. Without this change, gunicorn would choose the header at the beginning of the
    request, but the worker may begin to stop during the request.
    """
    plain = gunicorn.http.wsgi.Response.default_headers

    def default_headers(response: Any) -> Any:
        if worker.is_last():
            response.force_close()
        return plain(response)

    gunicorn.http.wsgi.Response.default_headers = default_headers
