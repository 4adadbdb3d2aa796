"""Load shedding: throttling a client that monopolizes a worker while others are waiting.

A worker is overloaded when its event loop iterations (*turns*) average :data:`TURN_SECONDS_MAX` or
more. Per-client CPU accounting only starts at that point, so it costs nothing under normal load.
"""

import logging
import time
from collections import Counter, defaultdict
from http import HTTPStatus
from typing import Any

import gevent
import greenlet
from gevent.event import Event

from kvorum.serving.parser import HttpParseError
from service.worker.response import RETRY_AFTER_SECONDS
from service.worker.shared import WorkerContext, greenlet_client

log = logging.getLogger(__name__)

TURN_SECONDS_MAX = 0.025
TURNS = 8
"""Event loop iterations per measurement, since individual ones vary too much."""
PAUSE_SECONDS = 1.0
"""Interval between overload checks."""
ACTIVE_SECONDS = 5.0
"""How long a client counts as active after a request."""
ESSENTIAL_BYTES_MAX = 64 * 1024
ESSENTIAL_BYTES_MIN = 256
"""Minimum charge for an essential request, such as a health check or session renewal.

A throttled client can still send these until their request lines and headers total
:data:`ESSENTIAL_BYTES_MAX`. Each HTTP method has its own budget, so that a flood of deletes can't
block renewals or health checks.
"""
_SHORTEST_TIMER_SECONDS = 0.001


class LoadShedder:
    """Overload monitor that temporarily throttles the client using the most CPU time."""

    def __init__(self, context: WorkerContext) -> None:
        self._context = context
        self._last_request_at: dict[str, float] = {}

    def run(self) -> None:
        """Monitor for overload until the greenlet is killed."""
        while True:
            gevent.sleep(PAUSE_SECONDS)
            if not _is_overloaded():
                continue
            while client := self._find_heavy_client():
                self._throttle(client)

    def _find_heavy_client(self) -> str | None:
        """Find a client that uses over half the CPU time while other clients are active.

        Essential requests, such as health checks, don't count as activity.

        :returns: the client's address, or None if the worker is no longer overloaded.
        """
        cpu_seconds: dict[str, float] = defaultdict(float)
        switched_at = time.thread_time()

        def on_switch(_event: str, greenlets: tuple[Any, Any]) -> None:
            nonlocal switched_at
            resumed_at, switched_at = switched_at, time.thread_time()
            cpu_seconds[greenlet_client(greenlets[0])] += switched_at - resumed_at

        self._context.admit = self._record_activity
        previous_tracer = greenlet.settrace(on_switch)
        try:
            while _is_overloaded():
                client = max(cpu_seconds, key=cpu_seconds.__getitem__)
                if (
                    client
                    and self._has_other_active_clients(client)
                    and 2 * cpu_seconds[client] > sum(cpu_seconds.values())
                ):
                    return client
                cpu_seconds.clear()
        finally:
            greenlet.settrace(previous_tracer)
            self._context.admit = None
        return None

    def _record_activity(self, head: bytes) -> None:
        if not self._context.application.is_essential(head):
            self._last_request_at[greenlet_client(gevent.getcurrent())] = time.monotonic()

    def _has_other_active_clients(self, client: str) -> bool:
        """Return whether another client sent a request in the last :data:`ACTIVE_SECONDS`."""
        cutoff = time.monotonic() - ACTIVE_SECONDS
        self._last_request_at = {
            other: at for other, at in self._last_request_at.items() if at > cutoff
        }
        return any(other != client for other in self._last_request_at)

    def _throttle(self, client: str) -> None:
        """Reject a client's requests for one ``Retry-After`` period.

        The 429 responses are delayed until the period is over. Otherwise, a client that ignores the
        header could keep the worker busy with retries.
        """
        throttle_ended = Event()
        bytes_by_method: Counter[bytes] = Counter()

        def is_exempt(head: bytes) -> bool:
            if not self._context.application.is_essential(head):
                return False
            method = head[: head.find(b" ")]
            size = max(len(head), ESSENTIAL_BYTES_MIN)
            if bytes_by_method[method] + size > ESSENTIAL_BYTES_MAX:
                return False
            bytes_by_method[method] += size
            return True

        def admit(head: bytes) -> None:
            self._record_activity(head)
            if greenlet_client(gevent.getcurrent()) == client and not is_exempt(head):
                throttle_ended.wait()
                raise HttpParseError(
                    HTTPStatus.TOO_MANY_REQUESTS, "the client is overloading this node"
                )

        log.warning("worker overloaded, throttling %s (highest CPU usage)", client)
        self._context.admit = admit
        try:
            gevent.sleep(RETRY_AFTER_SECONDS)
        finally:
            throttle_ended.set()
            self._context.admit = None


def _is_overloaded() -> bool:
    """Return whether event loop iterations are taking too long.

    This measures CPU time, because no client is to blame if the whole machine stalls.
    """
    started_at = time.thread_time()
    for _ in range(TURNS):
        gevent.sleep(_SHORTEST_TIMER_SECONDS)
        if time.thread_time() - started_at >= TURNS * TURN_SECONDS_MAX:
            return True
    return False
