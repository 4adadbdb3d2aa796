"""Serves one client connection: one request after another, in the order in which they arrive.

:mod:`service.worker.channel` receives and sends the bytes. :mod:`service.worker.short_path` serves
the simplest requests. This module serves all other requests, in the greenlet of the connection.

After an invalid request, the server sends an error response. For a short time, the server then
discards further data from the client, and only then closes the connection. If the server closed the
connection at once, the client could get a write error before reading the response.

An application can have a method ``fast(method, target, variables, body, looked_up)``. The server
calls this method with the headers in WSGI's form and the whole body. ``fast`` returns a
:class:`~service.worker.response.EncodedResponse`. If ``fast`` returns None instead, the server
calls the application through WSGI.

The application can also have a method ``lookup_cached(head)``, which looks for a cached response.
The server calls this method before it parses the request. ``head`` contains the request line and
the headers as bytes. If ``lookup_cached`` returns a complete response, the server sends this
response. Otherwise the server passes the result of ``lookup_cached`` to ``fast``, as the parameter
``looked_up``. With this value, ``fast`` can store the new response in the cache. ``looked_up`` is
None if the response must not be cached, because the request has a body or the connection ends after
this request.
"""

import io
import logging
import time
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Any

import gevent

from kvorum.serving import parser
from kvorum.serving.framing import Decoder, decoder
from kvorum.serving.parser import Fields, Head, Refused
from service.process.logs import BUDGET
from service.worker.body import NO_ROOM, PIECE_BYTES, Body, BodyBroken, NoRoom
from service.worker.buffers import COPIES, HOLD_FILE
from service.worker.channel import ANSWERING, BODY, HEAD, HEAD_BYTES, ClientGone
from service.worker.response import (
    CONTINUE,
    FAILED,
    OUTLET,
    EncodedResponse,
    Outlet,
    Response,
    refusal,
)
from service.worker.shared import Service
from service.worker.short_path import SHORT_BYTES, ShortPathChannel
from service.worker.spool import Spool

log = logging.getLogger(__name__)
log.addFilter(BUDGET)

WHOLE_BODY_BYTES_MAX = 64 * 1024
"""The largest body that is read completely before the application is called. The application
receives longer bodies as a stream.
"""
FEW_HEADERS = 32
HEADER_BYTES = 200
"""The memory for a parsed header. It counts if a request has more than :data:`FEW_HEADERS`."""


class Connection(ShortPathChannel):
    """Reads the HTTP requests of one client connection, and responds to them in order.

    :param sock: a gevent socket. The connection closes this socket at the end.
    :param environ: the part of WSGI's environment that is the same for all requests of the
        connection.
    """

    __slots__ = ("_buffer", "_environ", "_lag_seconds")

    def __init__(self, service: Service, sock: Any, environ: Mapping[str, Any]) -> None:
        super().__init__(service, sock)
        self._environ = environ
        self._buffer = b""
        self._lag_seconds = 0.0

    def serve(self) -> None:
        """Serve requests until the connection ends."""
        try:
            keeps = True
            while keeps:
                try:
                    keeps = self._handle(self._next_head())
                except Refused as refused:
                    if refused.status != HTTPStatus.TOO_MANY_REQUESTS:  # these would fill the log
                        log.info("rejected a request with status %d: %s", refused.status, refused)
                    keeps = self._send_last(refusal(refused.status, str(refused)))
                if self._unsent:
                    self._flush()
                if self._held:
                    self._release()
            if self._lingers:
                self._buffer = b""
                self._linger()
        except (ClientGone, Refused) as gone:
            log.debug("a client has disconnected: %s", gone)
        finally:
            if self.watched:
                self._service.finished(self)
            self._close()

    def drop(self) -> None:
        """Free the buffers of this connection, usually by ending it.

        If the application is handling a request, the connection stays open. The application is only
        asked to respond now, which ends the wait of a blocking query.
        """
        if self.state is not ANSWERING:
            super().drop()
        elif gone := getattr(self._service.application, "gone", None):
            gone(self.greenlet)

    def give_way(self, *, refuse: bool) -> None:
        """End the connection after its next response.

        :param refuse: whether the next request gets status 429. Essential requests, such as health
            checks, are still served.
        """

        def admit(head: bytes) -> None:
            if refuse and not self._service.is_essential(head):
                raise Refused(HTTPStatus.TOO_MANY_REQUESTS, "the client has too many connections")

        self._service = replace(self._service, is_last=lambda: True, admit=admit)

    # -- requests --

    def _next_head(self) -> bytes | None:
        """Return the head of the next request; None if there is no further request."""
        data = self._buffer
        if data:
            gevent.sleep(0)  # pipelined requests must not delay other clients
        else:
            data = self._await_request()
            if not data:
                return None
        end = data.find(b"\r\n\r\n")
        if end <= 0 or data[0] == 13:  # an empty line may come first (RFC 9112, section 2.2)
            data = self._await_head(data)
            if not data:
                return None
            end = data.find(b"\r\n\r\n")
        self._buffer = data[end + 4 :]
        return data[:end]

    def _await_head(self, data: bytes) -> bytes:
        """Wait for the rest of a request's head (the request line and the headers).

        :param data: the part of the head that has already arrived.
        :returns: the head and all data that have arrived after it. Empty lines before the head are
            removed. Empty if the client disconnects before the head is complete.
        """
        gathered = bytearray(data)
        searched = 0
        empty_lines = 0
        self.state, self.since = HEAD, time.monotonic()
        while True:
            while empty_lines < parser.EMPTY_LINES_MAX and gathered.startswith(b"\r\n"):
                del gathered[:2]
                empty_lines += 1
                searched = 0
            if gathered.find(b"\r\n\r\n", max(0, searched - 3)) >= 0:
                self._release()  # the complete request is counted anew
                return bytes(gathered)
            parser.check_beginning(gathered, searched)
            self._require_room(COPIES * (len(gathered) - searched))
            searched = len(gathered)
            received = self._receive(HEAD_BYTES)
            if not received:
                if self._overdue and gathered:
                    raise Refused(self._overdue, "the request's headers did not arrive in time")
                return b""
            gathered += received

    def _require_room(self, size: int) -> None:
        """Reserve ``size`` more bytes of memory for a request, or refuse the request."""
        if not self._hold(size):
            raise Refused(HTTPStatus.TOO_MANY_REQUESTS, NO_ROOM)

    def _handle(self, raw: bytes | None) -> bool:
        """Serve a request.

        :param raw: the request line and the headers, before they are parsed; None if there is no
            further request.
        :returns: whether another request may follow on the connection.
        """
        if raw is None:
            return False
        self.state, self.since = ANSWERING, time.monotonic()
        if (size := len(raw) + len(self._buffer)) > SHORT_BYTES:
            self._require_room(COPIES * size)
        service = self._service
        looked_up, self._recalled = self._recalled, None
        if service.admit is not None:
            service.admit(raw)
        if looked_up is None and service.lookup_cached is not None:
            try:
                looked_up = service.lookup_cached(raw)
            except Exception:
                log.exception("a request failed")
                return self._send_last(FAILED)
            if isinstance(looked_up, EncodedResponse):
                if log.isEnabledFor(logging.DEBUG):
                    _tell(*raw.decode("latin-1").split(" ", 2)[:2])
                keeps = not service.is_last()
                self._send(looked_up.to_bytes(service.date, 1, keeps=keeps))
                return keeps or self._send_last(b"")
        head = parser.parse(raw)
        if len(head.fields.variables) > FEW_HEADERS:
            self._require_room(HEADER_BYTES * len(head.fields.variables))
        if log.isEnabledFor(logging.DEBUG):
            _tell(head.method, head.target)
        body = self._body_of(head)
        if isinstance(body, bytes) and service.fast is not None and head.method != "HEAD":
            answered = self._handle_fast(head, body, looked_up if head.stands_alone else None)
            if answered is not None:
                return answered
        return self._handle_wsgi(head, body)

    def _handle_fast(self, head: Head, body: bytes, looked_up: Any) -> bool | None:
        """Call the application's method ``fast``, and send its response.

        :returns: whether another request may follow, or None if ``fast`` does not handle the
            request.
        """
        service = self._service
        try:
            response = service.fast(
                head.method, head.target, head.fields.variables, body, looked_up
            )  # type: ignore[misc]  # the caller has checked that fast exists
            if response is None:
                return None
            keeps = head.keeps and not self._service.is_last()
            data = response.to_bytes(service.date, head.minor, keeps=keeps)
        except Exception:
            log.exception("a request failed")
            return self._send_last(FAILED)
        self._send(data)
        if response.spool is not None:
            self._keep(response.spool)
        return keeps or self._end(head)

    def _handle_wsgi(self, head: Head, body: bytes | Body) -> bool:
        service = self._service
        response = Response(head, service.date, self._send_piece, self._send, self._is_last)
        stream = io.BytesIO(body) if isinstance(body, bytes) else body.stream()
        outlet = Outlet(partial(self._offer, response), partial(self._drain, self._held))
        try:
            environ = self._make_environ(head, stream) | {OUTLET: outlet}
            pieces = service.application(environ, response.start_response)
            try:
                response.send_all(pieces)
            finally:
                if hasattr(pieces, "close"):
                    pieces.close()
        except ClientGone:
            raise
        except BodyBroken as broken:
            if response.started:
                return False
            raise Refused(broken.status, str(broken)) from broken
        except Exception:
            log.exception("a request failed")
            # If a part of the response was already sent, don't send an error response, because the
            # client would read it as the rest of the first response.
            return not response.started and self._send_last(FAILED)
        if isinstance(body, bytes):
            return response.keeps or self._end(head)
        if not response.keeps:
            return self._send_last(b"")
        if self._unsent:
            self._flush()
        if not body.discard():
            return False
        self._buffer = body.rest
        return True

    def _offer(self, response: Response, piece: bytes | Spool) -> bool:
        """Send a piece of a stream without blocking. Return whether the kernel took all of it."""
        before, after = response.frame(len(piece))
        if isinstance(piece, bytes):
            self._send(before + piece + after)
        else:
            self._send(before)
            self._keep(piece)
            self._send(after)
        return not self._unsent

    def _drain(self, request_bytes: int) -> None:
        """Wait until a stream's pending data are sent, and release the memory reserved for them."""
        self._flush()
        self._release()
        self._hold(request_bytes)

    def _is_last(self) -> bool:
        return self._service.is_last()  # give_way can replace the service during a request

    def _end(self, head: Head) -> bool:
        """End the connection after a response. Always returns False, because no further request may
        follow.
        """
        # If the client is still sending, closing the socket immediately would reset the connection,
        # and the response could be lost.
        return (head.keeps or bool(self._buffer)) and self._send_last(b"")

    def _make_environ(self, head: Head, stream: io.BufferedIOBase) -> dict[str, Any]:
        path, query = parser.split_target(head.target)
        return {
            "wsgi.url_scheme": "http",
            **self._service.environ,
            **self._environ,
            **head.fields.variables,
            "REQUEST_METHOD": head.method,
            "RAW_URI": head.target,
            "PATH_INFO": path,
            "QUERY_STRING": query,
            "SCRIPT_NAME": "",
            "SERVER_PROTOCOL": f"HTTP/1.{head.minor}",
            "wsgi.input": stream,
            "gunicorn.socket": self._sock,
            HOLD_FILE: self._hold_file,
        }

    # -- bodies --

    def _body_of(self, head: Head) -> bytes | Body:
        """Return the body of a request: as bytes if it is short, and otherwise as a stream."""
        fields = head.fields
        if fields.expects and head.minor:
            self._send_piece(CONTINUE)
        length = fields.length
        if length is None and not fields.chunked:
            return b""
        if length is not None and length <= len(self._buffer):
            body, self._buffer = self._buffer[:length], self._buffer[length:]
            return body
        return self._read_body(fields)

    def _read_body(self, fields: Fields) -> bytes | Body:
        """Return a body that has not arrived completely: as bytes if it is short, and otherwise as
        a stream.
        """
        self._lag_seconds = 0.0
        found = decoder(fields)
        begun = found.feed(self._buffer)
        self._buffer = b""
        if not fields.chunked and (fields.length or 0) > WHOLE_BODY_BYTES_MAX:
            return Body(found, begun, self._receive_more, self._reserve)
        return self._gather(found, begun)

    def _gather(self, found: Decoder, begun: bytes) -> bytes | Body:
        gathered = bytearray(begun)
        while not found.done and len(gathered) <= WHOLE_BODY_BYTES_MAX:
            data = self._receive_body()
            if data:
                self._require_room(COPIES * len(data))
                gathered += found.feed(data)
                continue
            if self._overdue:
                raise Refused(self._overdue, "the request's body did not arrive in time")
            if found.must_be_whole:
                raise Refused(HTTPStatus.BAD_REQUEST, "the request's body ended early")
            break
        if not found.done:
            return Body(found, bytes(gathered), self._receive_more, self._reserve)
        self._buffer = found.rest
        return bytes(gathered)

    def _reserve(self, size: int) -> None:
        """Reserve memory before the application reads ``size`` more bytes of a request body at
        once. For a large read, wait until the worker's memory budget allows it.

        :raises NoRoom: when the memory does not become available.
        """
        granted = size <= WHOLE_BODY_BYTES_MAX or self._buffers.await_room(self, COPIES * size)
        if not (granted and self._hold(COPIES * size)):
            self.give_way(refuse=False)
            raise NoRoom

    def _receive_more(self) -> bytes:
        """Return the next bytes of a request body that the application reads as a stream.

        :raises NoRoom: when the worker has aborted the upload to free resources.
        """
        data = self._receive_body()
        if not data and self._overdue is HTTPStatus.TOO_MANY_REQUESTS:
            self.give_way(refuse=False)
            raise NoRoom
        return data

    def _receive_body(self) -> bytes:
        """Return the next data of a body. Return empty bytes if the client has closed the
        connection or is too slow.
        """
        self.state, self.since = BODY, time.monotonic() - self._lag_seconds
        data = self._receive(PIECE_BYTES)
        self._credit(len(data))
        now = time.monotonic()
        # Count only the time during reads as the client's delay, not the time between two reads, in
        # which the application works.
        self._lag_seconds = now - self.since
        self.state, self.since = ANSWERING, now
        return data


def _tell(method: str, target: str) -> None:
    """Log the first three parts of a path. The rest and the query may contain a token."""
    log.debug("request: %s %s", method, "/".join(target.partition("?")[0].split("/")[:4]))
