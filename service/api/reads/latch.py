"""Suspends a blocking query until it has a result, with little work at the wake-up.

A change can wake thousands of requests, and the last of them waits for the work of all others.
gevent's ``AsyncResult`` supports many waiters and threads, and ends a wait through a ``Timeout``
object. A latch has one waiter, so a plain timer and one switch of greenlets are enough. Without
this module, the responses would be the same, but a change would reach the last client later.
"""

from typing import Any, Generic, TypeVar

import gevent

Value = TypeVar("Value")


class Latch(Generic[Value]):
    """One greenlet waits for a value or an error. Only the event loop's thread uses this class.

    :ivar ready: whether :meth:`set` or :meth:`fail` was called.
    :ivar value: the argument of the latest call of :meth:`set`.
    """

    __slots__ = ("_error", "_greenlet", "_hub", "ready", "value")

    def __init__(self) -> None:
        self.ready = False
        self.value: Value | None = None
        self._error: Exception | None = None
        self._greenlet: Any = None
        self._hub: Any = gevent.get_hub()

    def set(self, value: Value | None) -> None:
        """Store a value, and wake the greenlet that waits for it. Never blocks."""
        self.ready = True
        self.value = value
        self._hub.loop.run_callback(self._resume)

    def fail(self, error: Exception) -> None:
        """End the wait with an error, which overrides all values. Never blocks."""
        self._error = error
        self.set(None)

    def interrupt(self) -> None:
        """Wake the waiting greenlet without giving it a value or an error. Never blocks."""
        self._hub.loop.run_callback(self._resume)

    def wait(self, seconds: float) -> None:
        """Wait until the latch is ready or interrupted, for at most ``seconds``.

        :raises Exception: the error that was passed to :meth:`fail`.
        """
        if not self.ready:
            timer = self._hub.loop.timer(seconds)
            timer.start(self._resume, update=True)  # the loop's cached time may be old
            self._greenlet = gevent.getcurrent()
            try:
                self._hub.switch()
            finally:
                self._greenlet = None  # a late callback must not end the greenlet's next wait
                timer.close()
        if self._error is not None:
            # Many requests share the error. Each would add its frames to the same traceback.
            raise self._error.with_traceback(None)

    def _resume(self) -> None:
        if self._greenlet is not None:
            self._greenlet.switch()
