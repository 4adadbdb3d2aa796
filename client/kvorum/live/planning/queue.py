"""A process's place in its group's queue to restart.

It reports that it's waiting until no batch is ahead. Then it claims a turn and asks once more, so
that two processes can't both take the last one. The cluster only counts the reports (see
``service/features/instances/turns.py``).
"""

import math
from dataclasses import dataclass, replace
from typing import Literal

UNREACHABLE_SECONDS = 15.0
"""How long to try for a first answer. An election must not make a whole group restart at once."""
FAILOVER_SECONDS = 5.0
"""How long a restarting process needs to report to another node, after its own has failed."""


@dataclass(frozen=True, eq=False)
class TurnRequest:
    """What to report about the queue. An answer only counts for the very same object.

    :ivar goes_first: whether the process needs the turn to become a canary.
    :ivar is_granted: whether the wait is over, so that there's nothing left to ask.
    :ivar is_overdue: whether the process has stopped waiting although others were ahead.
    """

    turn: Literal["waiting", "claiming"]
    goes_first: bool
    is_granted: bool = False
    is_overdue: bool = False


class Place:
    """Decides what to ask next, and when the process may restart.

    :param turn_seconds: how long to wait for each batch that's ahead.
    :ivar deadline: when to restart anyway, or infinity once the process has its turn.
    """

    def __init__(self, turn_seconds: float, now: float, *, goes_first: bool) -> None:
        self.request = TurnRequest("waiting", goes_first)
        self.deadline = now + UNREACHABLE_SECONDS
        self._turn_seconds = turn_seconds
        self._joined_at = now
        self._has_waited = False
        self._unreachable = 0
        self._trusted_at = now

    @property
    def is_granted(self) -> bool:
        """Whether the wait is over."""
        return self.request.is_granted

    def record(self, ahead: int | None, unreachable: int, now: float) -> None:
        """Handle the answer to :attr:`request`. ``ahead`` is None if the request failed."""
        # A node that fails takes its reports with it, so the queue only looks empty.
        if self._has_waited and (ahead is None or unreachable > self._unreachable):
            self._trusted_at = now + FAILOVER_SECONDS
        if ahead is not None:
            self._unreachable = unreachable
        if ahead:
            self._has_waited = True
            # This keeps the batches apart even if a peer hangs or the cluster goes down.
            self.deadline = max(self.deadline, self._joined_at + ahead * self._turn_seconds)
        is_next = ahead == 0 and now >= self._trusted_at
        if self.request.turn == "waiting":
            if is_next:
                self.request = replace(self.request, turn="claiming")
        elif is_next:
            self.grant()
        else:
            self.request = replace(self.request, turn="waiting")

    def grant(self, *, is_overdue: bool = False) -> None:
        """End the wait. The process keeps claiming the turn, so that the others still wait."""
        self.deadline = math.inf
        self.request = replace(
            self.request,
            turn="claiming",
            is_granted=True,
            is_overdue=is_overdue and self._has_waited,
        )
