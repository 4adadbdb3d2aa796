"""Refuses the client that uses most of an overloaded worker's time, if other clients are waiting.

A worker is overloaded if one turn of its event loop takes :data:`TURN_SECONDS_MAX` or longer. Only
then does the worker measure the processor time of each client. So the measurement does not slow
down a worker that has enough time.
"""

import logging
import time
from collections import defaultdict
from http import HTTPStatus
from typing import Any

import gevent
import greenlet

from service.worker.parser import Refused
from service.worker.response import RETRY_AFTER_SECONDS
from service.worker.shared import Service, client_of

log = logging.getLogger(__name__)

TURN_SECONDS_MAX = 0.1
MEASURE_SECONDS = 0.25
"""The duration of a measurement, and the pause between two checks of the event loop."""
_SHORTEST_TIMER_SECONDS = 0.001


class Shares:
    """Shares the time of a worker among its clients; see the module's docstring."""

    def __init__(self, service: Service) -> None:
        self._service = service

    def run(self) -> None:
        """Check the worker repeatedly, until the greenlet is killed."""
        while True:
            gevent.sleep(MEASURE_SECONDS)
            if _is_overloaded() and (client := self._find_greedy()) and _is_overloaded():
                self._refuse(client)

    def _find_greedy(self) -> str | None:
        """Find the client that uses more than half of the processor time while other clients send
        requests. Essential requests, such as health checks, don't count as such requests.
        """
        seconds: dict[str, float] = defaultdict(float)
        asking: set[str] = set()
        last = time.thread_time()

        def switched(_event: str, greenlets: tuple[Any, Any]) -> None:
            nonlocal last
            before, last = last, time.thread_time()
            seconds[client_of(greenlets[0])] += last - before

        def note(head: bytes) -> None:
            if not self._service.is_essential(head):
                asking.add(client_of(gevent.getcurrent()))

        self._service.admit = note
        previous = greenlet.settrace(switched)
        try:
            gevent.sleep(MEASURE_SECONDS)
        finally:
            greenlet.settrace(previous)
            self._service.admit = None
        client = max(seconds, key=seconds.__getitem__)
        return client if asking - {client} and 2 * seconds[client] > sum(seconds.values()) else None

    def _refuse(self, client: str) -> None:
        """Refuse the requests of a client for the time in the header ``Retry-After``."""

        def admit(head: bytes) -> None:
            if client_of(gevent.getcurrent()) == client and not self._service.is_essential(head):
                raise Refused(HTTPStatus.TOO_MANY_REQUESTS, "the client uses too much time")

        log.warning("the worker is overloaded, and refuses %s, which uses the most time", client)
        self._service.admit = admit
        try:
            gevent.sleep(RETRY_AFTER_SECONDS)
        finally:
            self._service.admit = None


def _is_overloaded() -> bool:
    """Whether the event loop is too slow. A timer can only fire in the next turn of the loop.

    Only processor time counts, because no client is to blame if the whole machine stalls.
    """
    began = time.thread_time()
    for _ in range(2):  # a timer can fire at the beginning or at the end of a turn
        gevent.sleep(_SHORTEST_TIMER_SECONDS)
    return time.thread_time() - began >= 2 * TURN_SECONDS_MAX
