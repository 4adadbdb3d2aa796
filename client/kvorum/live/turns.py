"""Carries the planner's requests for a turn to the reporting thread, and the answers back.

The driver can't ask the cluster itself, since a hung node would make it miss the end of a lease.
"""

import logging
import math
import time
from collections.abc import Callable, Mapping
from typing import Any

from kvorum.errors import ClientError
from kvorum.live.planning.events import TurnAnswered
from kvorum.live.planning.queue import TurnRequest
from kvorum.transport.jitter import jitter

POLL_SECONDS = 1.0
"""The longest pause between requests, for each batch that's ahead."""

log = logging.getLogger("kvorum")


class Turns:
    """The latest request and answer, and when to ask again.

    :param requested: called when there's a new request to report.
    :param answered: called from the reporting thread when there's a new answer.
    :ivar request: what the process's reports say, or None if it isn't in the queue.
    :ivar answer: the last answer, which may be for an earlier request.
    """

    def __init__(self, requested: Callable[[], None], answered: Callable[[], None]) -> None:
        self.request: TurnRequest | None = None
        self.answer: TurnAnswered | None = None
        self._on_request = requested
        self._on_answer = answered
        self._asked: TurnRequest | None = None
        self._ask_again_at = -math.inf
        self._is_wait_logged = False

    def show(self, request: TurnRequest | None) -> None:
        """Report this request from now on. Only the driver may call this."""
        if request is self.request:
            return
        self.request = request
        if request is None:
            self._ask_again_at, self._is_wait_logged = -math.inf, False
        if request and request.is_overdue:
            log.warning("timed out waiting for other instances, restarting anyway")
        self._on_request()

    @property
    def seconds_until_due(self) -> float:
        """How long until a report should ask for the process's place, or infinity."""
        return self._seconds_until(self.request)

    def take_due(self) -> TurnRequest | None:
        """Return the request if the next report should ask for the process's place."""
        if self._seconds_until(request := self.request):
            return None
        self._asked = request
        self._pause(1)
        return request

    def receive(self, request: TurnRequest, receipt: Mapping[str, Any]) -> None:
        """Pass on the cluster's answer. A node that's too old to give one holds nobody back."""
        ahead = int(receipt.get("Ahead", 0))
        if ahead and not self._is_wait_logged:
            self._is_wait_logged = True
            log.warning("waiting for other instances to restart first")
        self._pass_on(TurnAnswered(request, ahead, int(receipt.get("Unreachable", 0))))

    def on_report_failed(self, request: TurnRequest, error: ClientError) -> None:
        """Pass on a failure. A process that isn't allowed to report has no queue to wait in."""
        self._pass_on(TurnAnswered(request, 0 if 400 <= error.status < 500 else None))

    def _seconds_until(self, request: TurnRequest | None) -> float:
        if request is None or request.is_granted:
            return math.inf
        if request.turn == "claiming" and request is not self._asked:
            return 0
        return max(0, self._ask_again_at - time.monotonic())

    def _pass_on(self, answer: TurnAnswered) -> None:
        self._pause(answer.ahead or 1)
        self.answer = answer
        self._on_answer()

    def _pause(self, batches: int) -> None:
        # A large fleet gets its answers all at once, and must not come back all at once.
        self._ask_again_at = time.monotonic() + POLL_SECONDS * batches * jitter(0.5, 1)
