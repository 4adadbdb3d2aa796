"""A fast path that serves simple requests directly from event loop callbacks.

This is purely an optimization, which saves two to four greenlet switches per request (see
docs/design/processes.md).

When data arrives on an idle connection, it's passed to
:meth:`~service.worker.application.WorkerApplication.handle_raw`. If that method declines, the
connection's greenlet serves the request.

The greenlet also handles anything that can block, such as flushing to a slow client or closing the
connection. The fast path is disabled under overload and with debug logging.
"""

import logging
from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import Any

from gevent import getcurrent

from service.process.logs import LOG_RATE_LIMIT
from service.worker.application import PENDING
from service.worker.buffers import COPIES, SMALL_BYTES
from service.worker.channel import HANDLING, HEAD_BYTES, IDLE, Channel
from service.worker.response import FAILED, EncodedResponse
from service.worker.shared import WorkerContext

log = logging.getLogger(__name__)
log.addFilter(LOG_RATE_LIMIT)

SHORT_BYTES = SMALL_BYTES // COPIES
"""Requests up to this size don't count against the worker's buffer limit."""

Step = Callable[[], bytes | None]
"""Work handed to the connection's greenlet.

It returns request data, None to wait for the next request, or ``b""`` to close the connection.
"""


class FastPathChannel(Channel):
    """A channel that serves simple requests in event loop callbacks, without its greenlet."""

    __slots__ = ("_cache_lookup", "_context", "_request", "_step")

    def __init__(self, context: WorkerContext, sock: Any) -> None:
        super().__init__(sock, context.buffers)
        self._context = context
        self._request = b""
        self._cache_lookup: Any = None
        self._step: Step | None = None

    # -- in the greenlet --

    def _await_request(self) -> bytes:
        """Wait for a request that the fast path can't serve.

        :returns: the request's first bytes, or ``b""`` if the connection should close.
        """
        while not self._abort_status:
            if self.state is not IDLE:
                self.state, self.since = IDLE, monotonic()
            self._await_data()
            step, self._step = self._step, None
            data = self._read(HEAD_BYTES) if step is None else step()
            if data is not None:
                return data
        return b""

    def _send_rest(self) -> None:
        self._flush()
        self._release()

    # -- in callbacks, which must not block --

    def _data_arrived(self) -> None:
        context = self._context
        if (
            self.state is not IDLE
            or self._abort_status
            or context.admit is not None
            or log.isEnabledFor(logging.DEBUG)
        ):
            super()._data_arrived()
            return
        try:
            data = self._read(HEAD_BYTES)
        except Exception as error:  # noqa: BLE001 - the greenlet handles it
            self.greenlet.throw(error)
            return
        if data is not None:
            # Pipelined data must not wake the greenlet, or responses could be sent out of order.
            self._parked = False
            self._request = data
            self.state, self.since = HANDLING, monotonic()
            if len(data) <= SHORT_BYTES or self._hold(COPIES * len(data)):
                self.respond(context.application.handle_raw, data, self)
            else:
                self.respond(lambda: None)  # the greenlet rejects the request

    def respond(self, function: Callable[..., Any], /, *arguments: Any) -> None:
        """Call a handler and send its response, falling back to the greenlet if it declines."""
        try:
            result = function(*arguments)
        except Exception:
            log.exception("a request failed")
            self._send_and_close(FAILED)
            return
        if result is PENDING:
            return
        request, self._request = self._request, b""
        if self._held:
            self._release()
        if isinstance(result, EncodedResponse):
            self._send_response(result)
        else:
            self._cache_lookup = result
            # This step returns the request unchanged, for the greenlet to serve.
            self._resume_greenlet(partial(bytes, request))

    def _send_response(self, response: EncodedResponse) -> None:
        context = self._context
        if context.is_last():
            self._send_and_close(response.to_bytes(context.date, 1, keep_alive=False))
            return
        data = response.to_bytes(context.date, 1, keep_alive=True)
        try:
            sent = self._io.send(data)
        except OSError:
            sent = 0  # the greenlet tries again, and handles the error
        if sent < len(data):
            self._buffer_unsent(memoryview(data)[sent:])
            self._resume_greenlet(self._send_rest)
            return
        self._parked = True
        self.state, self.since = IDLE, monotonic()
        if not self._is_reading:
            self._start_reading()

    def _send_and_close(self, data: bytes) -> None:
        self._send_last(data)
        self._resume_greenlet(lambda: b"")

    def _resume_greenlet(self, step: Step) -> None:
        """Wake the connection's greenlet, and let it call ``step``."""
        self._step = step
        if getcurrent() is self._hub:
            self.greenlet.switch()
        else:
            self._hub.loop.run_callback(self.greenlet.switch)
