"""A group's queue to restart, in virtual time, as one process sees it."""

import math
import random
from collections.abc import Callable

from kvorum.live.planning.events import TurnAnswered
from kvorum.live.planning.queue import UNREACHABLE_SECONDS, TurnRequest
from tests.support.planner.cluster import Cluster

TURN_SECONDS = 12.0
AHEAD_MAX = 3


class VirtualQueue:
    """Has the driver's side of the interface of :class:`kvorum.live.turns.Turns`.

    :param at: schedules a call.
    :ivar ahead: the batches that are ahead. Without a call to :meth:`advance`, a peer has hung.
    :ivar is_failing: whether the application is unhealthy.
    :ivar joined_at: when the process entered the queue, or infinity if it isn't in it.
    :ivar has_earned_turn: whether its last claim was justified.
    """

    def __init__(
        self,
        cluster: Cluster,
        rng: random.Random,
        clock: Callable[[], float],
        at: Callable[[float, Callable[[], None]], None],
    ) -> None:
        self.request: TurnRequest | None = None
        self._answer: TurnAnswered | None = None
        self.ahead = 0
        self.is_failing = self.has_earned_turn = False
        self.joined_at = math.inf
        self._patience_seconds = UNREACHABLE_SECONDS
        self._confirmed: TurnRequest | None = None
        self._cluster = cluster
        self._random = rng
        self._clock = clock
        self._at = at

    @property
    def answer(self) -> TurnAnswered | None:
        """The latest answer. One that's replaced during a slow read can't extend the wait."""
        if (answer := self._answer) and answer.ahead and answer.request is self.request:
            self._patience_seconds = max(self._patience_seconds, answer.ahead * TURN_SECONDS)
        return answer

    def disturb(self) -> None:
        """Have some peers restart first. Usually, they finish."""
        self.ahead = self._random.randint(1, AHEAD_MAX)
        for batch in range(self.ahead if self._random.random() < 0.7 else 0):
            self._at(self._clock() + 5 * (batch + 1), self.advance)

    def advance(self) -> None:
        """End one batch's turn."""
        self.ahead = max(0, self.ahead - 1)

    def show(self, request: TurnRequest | None) -> None:
        """Start answering a new request."""
        before, self.request = self.request, request
        if request is before:
            return
        if request is None:
            self.joined_at, self.has_earned_turn = math.inf, False
        elif request.is_granted:
            is_confirmed = self._confirmed is before
            is_overdue = self._clock() >= self.joined_at + self._patience_seconds
            self.has_earned_turn = is_confirmed or is_overdue or self.is_failing
        else:
            if before is None:
                self.joined_at, self._patience_seconds = self._clock(), UNREACHABLE_SECONDS
            self._at(self._clock() + 0.2, lambda: self._respond(request))

    def _respond(self, request: TurnRequest) -> None:
        if request is not self.request:
            return
        ahead = None if self._cluster.is_down else self.ahead
        if ahead == 0 and request.turn == "claiming" and self._random.random() < 0.2:
            ahead = 1  # a peer has claimed the turn at the same moment
        if ahead == 0 and request.turn == "claiming":
            self._confirmed = request
        self._answer = TurnAnswered(request, ahead)
        self._at(self._clock() + 1, lambda: self._respond(request))
