"""HTTP request handling for a single client connection.

Requests are served in order. :mod:`service.worker.channel` does the socket I/O,
:mod:`service.worker.fast_path` serves the simplest requests, and this module serves the rest in the
connection's greenlet. A request's *head* is its request line and headers.

After rejecting an invalid request, the server briefly discards input before closing the connection.
Otherwise, the client could hit a write error before it reads the response.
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
from kvorum.serving.parser import Fields, Head, HttpParseError
from service.process.logs import LOG_RATE_LIMIT
from service.worker.body import BUFFERS_FULL_MESSAGE, CHUNK_BYTES, Body, BodyError, BuffersFull
from service.worker.buffers import COPIES, HOLD_FILE
from service.worker.channel import BODY, HANDLING, HEAD, HEAD_BYTES, ClientDisconnected
from service.worker.fast_path import SHORT_BYTES, FastPathChannel
from service.worker.response import (
    CONTINUE,
    FAILED,
    STREAM_WRITER,
    EncodedResponse,
    Response,
    StreamWriter,
    error_response,
)
from service.worker.shared import WorkerContext
from service.worker.spool import Spool

log = logging.getLogger(__name__)
log.addFilter(LOG_RATE_LIMIT)

WHOLE_BODY_BYTES_MAX = 64 * 1024
"""Bodies up to this size are read before calling the application. Larger ones are streamed."""
UNCHARGED_HEADERS_MAX = 32
HEADER_BYTES = 200
"""Estimated memory per parsed header. It only counts against the buffer budget if a request has
more than :data:`UNCHARGED_HEADERS_MAX` headers.
"""


class Connection(FastPathChannel):
    """An HTTP/1.1 client connection.

    :param sock: a gevent socket, which the connection takes ownership of.
    :param environ: WSGI environ entries shared by all requests on this connection.
    """

    __slots__ = ("_buffer", "_environ", "_lag_seconds")

    def __init__(self, context: WorkerContext, sock: Any, environ: Mapping[str, Any]) -> None:
        super().__init__(context, sock)
        self._environ = environ
        self._buffer = b""
        self._lag_seconds = 0.0

    def serve(self) -> None:
        """Serve requests until the connection closes."""
        try:
            keep_alive = True
            while keep_alive:
                try:
                    keep_alive = self._handle(self._next_head())
                except HttpParseError as rejection:
                    if rejection.status != HTTPStatus.TOO_MANY_REQUESTS:  # these would fill the log
                        log.info(
                            "rejected a request with status %d: %s", rejection.status, rejection
                        )
                    keep_alive = self._send_last(error_response(rejection.status, str(rejection)))
                if self._unsent:
                    self._flush()
                if self._held:
                    self._release()
            if self._should_linger:
                self._buffer = b""
                self._linger()
        except (ClientDisconnected, HttpParseError) as error:
            log.debug("client disconnected: %s", error)
        finally:
            if self.watched:
                self._context.finished(self)
            self._close()

    def drop(self) -> None:
        """Free this connection's buffers, usually by closing it.

        If a request is being handled, leave the connection open and have the application respond
        immediately, which interrupts a blocking query.
        """
        if self.state is not HANDLING:
            super().drop()
        else:
            self._context.application.on_disconnect(self.greenlet)

    def close_after_response(self, *, reject: bool) -> None:
        """Close the connection after its next response.

        :param reject: whether to reject the next request with a 429. Essential requests, such as
            health checks, are still served.
        """

        def admit(head: bytes) -> None:
            if reject and not self._context.application.is_essential(head):
                raise HttpParseError(
                    HTTPStatus.TOO_MANY_REQUESTS, "the client has too many connections"
                )

        # Copy the shared context so that other connections aren't affected.
        self._context = replace(self._context, is_last=lambda: True, admit=admit)

    # -- requests --

    def _next_head(self) -> bytes | None:
        """Return the next request's head, or None if there are no more requests."""
        data = self._buffer
        if data:
            gevent.sleep(0)  # pipelined requests must not delay other clients
        else:
            data = self._await_request()
            if not data:
                return None
        end = data.find(b"\r\n\r\n")
        # 13 is CR, since blank lines may precede a request (RFC 9112, section 2.2).
        if end <= 0 or data[0] == 13:
            data = self._await_head(data)
            if not data:
                return None
            end = data.find(b"\r\n\r\n")
        self._buffer = data[end + 4 :]
        return data[:end]

    def _await_head(self, data: bytes) -> bytes:
        """Wait for the rest of a request's head.

        :param data: the bytes received so far.
        :returns: the head without leading blank lines, plus any bytes received after it. Empty if
            the client disconnects first.
        """
        buffered = bytearray(data)
        searched = 0
        empty_lines = 0
        self.state, self.since = HEAD, time.monotonic()
        while True:
            while empty_lines < parser.EMPTY_LINES_MAX and buffered.startswith(b"\r\n"):
                del buffered[:2]
                empty_lines += 1
                searched = 0
            # Back up three bytes in case the terminator spans two reads.
            if buffered.find(b"\r\n\r\n", max(0, searched - 3)) >= 0:
                self._release()  # the complete request is charged separately
                return bytes(buffered)
            parser.check_partial_head(buffered, searched)
            self._reserve_or_reject(COPIES * (len(buffered) - searched))
            searched = len(buffered)
            received = self._receive(HEAD_BYTES)
            if not received:
                if self._abort_status and buffered:
                    raise HttpParseError(
                        self._abort_status, "the request headers did not arrive in time"
                    )
                return b""
            buffered += received

    def _reserve_or_reject(self, size: int) -> None:
        """Reserve ``size`` more bytes of memory, or reject the request with a 429."""
        if not self._hold(size):
            raise HttpParseError(HTTPStatus.TOO_MANY_REQUESTS, BUFFERS_FULL_MESSAGE)

    def _handle(self, raw_head: bytes | None) -> bool:
        """Serve one request and return whether to keep the connection alive.

        :param raw_head: the unparsed head, or None if there are no more requests.
        """
        if raw_head is None:
            return False
        self.state, self.since = HANDLING, time.monotonic()
        if (size := len(raw_head) + len(self._buffer)) > SHORT_BYTES:
            self._reserve_or_reject(COPIES * size)
        context = self._context
        cache_lookup, self._cache_lookup = self._cache_lookup, None
        if context.admit is not None:
            context.admit(raw_head)
        if cache_lookup is None:
            try:
                cache_lookup = context.application.lookup_cached(raw_head)
            except Exception:
                log.exception("a request failed")
                return self._send_last(FAILED)
            if isinstance(cache_lookup, EncodedResponse):
                if log.isEnabledFor(logging.DEBUG):
                    _log_request(*raw_head.decode("latin-1").split(" ", 2)[:2])
                keep_alive = not context.is_last()
                self._send(cache_lookup.to_bytes(context.date, 1, keep_alive=keep_alive))
                return keep_alive or self._send_last(b"")
        head = parser.parse(raw_head)
        if len(head.fields.variables) > UNCHARGED_HEADERS_MAX:
            self._reserve_or_reject(HEADER_BYTES * len(head.fields.variables))
        if log.isEnabledFor(logging.DEBUG):
            _log_request(head.method, head.target)
        body = self._request_body(head)
        if isinstance(body, bytes) and head.method != "HEAD":
            handled = self._handle_fast(
                head, body, cache_lookup if head.is_bodyless_keep_alive else None
            )
            if handled is not None:
                return handled
        return self._handle_wsgi(head, body)

    def _handle_fast(self, head: Head, body: bytes, cache_lookup: Any) -> bool | None:
        """Try to serve a request with the application's ``fast`` method.

        :returns: whether to keep the connection alive, or None if ``fast`` declined the request.
        """
        context = self._context
        try:
            response = context.application.fast(
                head.method, head.target, head.fields.variables, body, cache_lookup
            )
            if response is None:
                return None
            keep_alive = head.keep_alive and not self._context.is_last()
            data = response.to_bytes(context.date, head.minor, keep_alive=keep_alive)
        except Exception:
            log.exception("a request failed")
            return self._send_last(FAILED)
        self._send(data)
        if response.spool is not None:
            self._buffer_unsent(response.spool)
        return keep_alive or self._prepare_close(head)

    def _handle_wsgi(self, head: Head, body: bytes | Body) -> bool:
        context = self._context
        response = Response(head, context.date, self._send_chunk, self._send, self._is_last)
        stream = io.BytesIO(body) if isinstance(body, bytes) else body.stream()
        writer = StreamWriter(partial(self._offer, response), partial(self._drain, self._held))
        try:
            environ = self._make_environ(head, stream) | {STREAM_WRITER: writer}
            chunks = context.application(environ, response.start_response)
            try:
                response.send_all(chunks)
            finally:
                if hasattr(chunks, "close"):
                    chunks.close()
        except ClientDisconnected:
            raise
        except BodyError as error:
            if response.started:
                return False
            raise HttpParseError(error.status, str(error)) from error
        except Exception:
            log.exception("a request failed")
            # Don't send an error once the response has started, because the client would read it as
            # part of the body.
            return not response.started and self._send_last(FAILED)
        if isinstance(body, bytes):
            return response.keep_alive or self._prepare_close(head)
        if not response.keep_alive:
            return self._send_last(b"")
        if self._unsent:
            self._flush()
        if not body.discard():
            return False
        self._buffer = body.rest
        return True

    def _offer(self, response: Response, chunk: bytes | Spool) -> bool:
        """Send a stream chunk without blocking. Return whether the kernel accepted all of it."""
        prefix, suffix = response.frame(len(chunk))
        if isinstance(chunk, bytes):
            self._send(prefix + chunk + suffix)
        else:
            self._send(prefix)
            self._buffer_unsent(chunk)
            self._send(suffix)
        return not self._unsent

    def _drain(self, request_bytes: int) -> None:
        """Flush a stream's pending data and release the memory reserved for it."""
        self._flush()
        self._release()
        self._hold(request_bytes)

    def _is_last(self) -> bool:
        return self._context.is_last()  # _context can be replaced mid-request

    def _prepare_close(self, head: Head) -> bool:
        """Prepare to close the connection. Always return False, the caller's keep-alive flag."""
        # If the client is still sending, closing the socket immediately would reset the connection,
        # and the response could be lost.
        return (head.keep_alive or bool(self._buffer)) and self._send_last(b"")

    def _make_environ(self, head: Head, stream: io.BufferedIOBase) -> dict[str, Any]:
        path, query = parser.split_target(head.target)
        return {
            "wsgi.url_scheme": "http",
            **self._context.environ,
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

    def _request_body(self, head: Head) -> bytes | Body:
        """Return the request body as bytes if it's small, or as a stream otherwise."""
        fields = head.fields
        if fields.expects_continue and head.minor:  # HTTP/1.0 has no 100 Continue
            self._send_chunk(CONTINUE)
        length = fields.length
        if length is None and not fields.chunked:
            return b""
        if length is not None and length <= len(self._buffer):
            body, self._buffer = self._buffer[:length], self._buffer[length:]
            return body
        return self._read_body(fields)

    def _read_body(self, fields: Fields) -> bytes | Body:
        """Read a body that is still arriving. Return bytes if it's small, or else a stream."""
        self._lag_seconds = 0.0
        body_decoder = decoder(fields)
        prefix = body_decoder.feed(self._buffer)
        self._buffer = b""
        if not fields.chunked and (fields.length or 0) > WHOLE_BODY_BYTES_MAX:
            return Body(body_decoder, prefix, self._receive_for_stream, self._reserve_for_stream)
        return self._buffer_body(body_decoder, prefix)

    def _buffer_body(self, body_decoder: Decoder, prefix: bytes) -> bytes | Body:
        buffered = bytearray(prefix)
        while not body_decoder.done and len(buffered) <= WHOLE_BODY_BYTES_MAX:
            data = self._receive_body()
            if data:
                self._reserve_or_reject(COPIES * len(data))
                buffered += body_decoder.feed(data)
                continue
            if self._abort_status:
                raise HttpParseError(self._abort_status, "the request body did not arrive in time")
            if body_decoder.must_be_complete:
                raise HttpParseError(HTTPStatus.BAD_REQUEST, "the request body ended early")
            break
        if not body_decoder.done:
            return Body(
                body_decoder, bytes(buffered), self._receive_for_stream, self._reserve_for_stream
            )
        self._buffer = body_decoder.rest
        return bytes(buffered)

    def _reserve_for_stream(self, size: int) -> None:
        """Reserve memory for reading ``size`` more body bytes, waiting if the read is large.

        :raises BuffersFull: if the memory doesn't become available.
        """
        granted = size <= WHOLE_BODY_BYTES_MAX or self._buffers.wait_for_memory(self, COPIES * size)
        if not (granted and self._hold(COPIES * size)):
            self.close_after_response(reject=False)
            raise BuffersFull

    def _receive_for_stream(self) -> bytes:
        """Return the next bytes of a request body that the application reads as a stream.

        :raises BuffersFull: when the worker has aborted the upload to free resources.
        """
        data = self._receive_body()
        if not data and self._abort_status is HTTPStatus.TOO_MANY_REQUESTS:
            self.close_after_response(reject=False)
            raise BuffersFull
        return data

    def _receive_body(self) -> bytes:
        """Return more body data, or ``b""`` on EOF or timeout."""
        self.state, self.since = BODY, time.monotonic() - self._lag_seconds
        data = self._receive(CHUNK_BYTES)
        self._extend_timeout(len(data))
        now = time.monotonic()
        # Only time spent in reads counts against the client, not the application's work in between.
        self._lag_seconds = now - self.since
        self.state, self.since = HANDLING, now
        return data


def _log_request(method: str, target: str) -> None:
    """Log only the first three path segments, since the rest of the URL may contain a token."""
    log.debug("request: %s %s", method, "/".join(target.partition("?")[0].split("/")[:4]))
