"""Records and invariants for the ``locks`` workload."""

import math
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import NamedTuple

from tests.tools.chaos.record import Step

TTL_SECONDS = 10
Finding = tuple[str, tuple[Step, ...]]
"""A violation's description and evidence."""


@dataclass(slots=True)
class Session:
    """A client's view of its session.

    :ivar renewed: the last acknowledged renewal, or the creation request.
    """

    id: str
    behavior: str
    delay_seconds: int
    renewed: Step
    destroyed: Step | None = None

    @property
    def lives_until(self) -> float:
        """The earliest time at which the session may end."""
        destroyed = self.destroyed.called if self.destroyed else math.inf
        return min(self.renewed.called + TTL_SECONDS, destroyed)


@dataclass(slots=True)
class Attempt:
    """A completed attempt to acquire a lock.

    :ivar lock_index: the LockIndex that the holder read afterward, or 0 if unknown.
    :ivar released: the index and request of the successful release.
    """

    index: int
    step: Step
    session: Session
    won: bool
    lock_index: int = 0
    released: tuple[int, Step] | None = None


class AssumedHold(NamedTuple):
    """The period during which a ``client.lock`` user believed that it held the lock."""

    token: int
    step: Step


def judge_attempt(holder: Attempt, attempt: Attempt) -> Iterator[Finding]:
    """Compare an attempt with the last successful one before it in the log."""
    session = holder.session
    returned = attempt.step.returned or 0
    ending = holder.released[1] if holder.released else session.destroyed or session.renewed
    steps = (holder.step, ending, attempt.step)
    if returned < holder.step.called:
        yield "A request for a lock has a higher index than one that was sent after it.", steps
    elif not attempt.won:
        if holder.released and holder.released[0] < attempt.index:
            yield "A lock request was denied although the lock was free.", steps
    elif attempt.index <= holder.released[0] if holder.released else returned < session.lives_until:
        yield "A lock got a second holder while the first one still had it.", steps
    elif not holder.released and returned < session.lives_until + session.delay_seconds:
        yield f"A lock was taken during its lock delay of {session.delay_seconds} s.", steps
    elif holder.lock_index and attempt.lock_index:
        was_deleted = not holder.released and session.behavior == "delete"
        if attempt.lock_index != (expected := 1 if was_deleted else holder.lock_index + 1):
            yield f"A new holder has the LockIndex {attempt.lock_index}, not {expected}.", steps


def judge_beliefs(beliefs: list[AssumedHold]) -> Iterator[Finding]:
    """Check that each holder stopped before the one with the next fencing token started."""
    for belief, following in pairwise(sorted(beliefs, key=lambda belief: belief.token)):
        if belief.token == following.token:
            yield (
                f"Two holders of a lock got the token {belief.token}.",
                (belief.step, following.step),
            )
        elif (belief.step.returned or 0) > following.step.called:
            sentence = (
                "A client still believed it held the lock after another got a higher fencing token."
            )
            yield sentence, (belief.step, following.step)
