"""Keeps a lock that was acquired, and notices its loss."""

import math
import os
import threading
from collections.abc import Callable

from kvorum.errors import ClientError
from kvorum.locks.claim import Claim, LockState, now
from kvorum.transport.jitter import jitter
from kvorum.transport.threads import in_background

RENEWALS_PER_TTL = 5
_GLANCE_SECONDS = 0.5
"""The longest sleep before a look at the clock. A timer does not run in a suspended machine."""


def pause_seconds() -> float:
    """A random delay before retrying a lock request, so that clients don't all retry at once."""
    return jitter(0.1, 0.4)


class Loss(threading.Event):
    """An event that is set when a lock is lost. ``if lock.lost:`` works, too.

    Each test of the event also checks whether the session's TTL has run out. So a process that was
    paused gets the right answer at once, before any background thread has run.
    """

    def __init__(self, is_overdue: Callable[[], bool]) -> None:
        super().__init__()
        self._is_overdue = is_overdue

    def is_set(self) -> bool:
        """Whether the lock is lost."""
        return self._is_overdue() or super().is_set()

    __bool__ = is_set

    def wait(self, timeout: float | None = None) -> bool:
        """Wait for the loss, at most ``timeout`` seconds. Return whether the lock is lost."""
        return self.is_set() or super().wait(timeout) or self.is_set()


class Tenure:
    """Keeps an acquired lock alive, and detects its loss. One thread renews the session, one
    watches the key, and one checks for expiry. So a hanging request blocks no other task.

    :param seen: the state of the lock's key, as read just after the lock was acquired.
    :ivar reason: why the lock is lost; empty while it is not.
    """

    def __init__(self, claim: Claim, seen: LockState) -> None:
        self.claim = claim
        self.token = seen.modify_index
        self.lost = Loss(self._is_overdue)
        self.reason = ""
        self._first = seen
        self._pid = os.getpid()
        self._ended = threading.Event()
        self._deadline = claim.renewed_at + claim.terms.ttl
        self._obstacle = ""

    @property
    def is_inherited(self) -> bool:
        """Whether this process is the child of a fork, and the lock belongs to its parent."""
        return self._pid != os.getpid()

    def start(self, on_lost: Callable[[], object]) -> None:
        """Start the threads that renew the session and call ``on_lost`` if the lock is lost."""
        for work in (self._renew, self._watch_key, lambda: self._watch_clock(on_lost)):
            in_background("kvorum-lock", work)

    def lose(self, reason: str) -> None:
        """Mark the lock as lost for ``reason``, unless it is already lost or being released."""
        if not self._ended.is_set():
            self.reason = self.reason or reason
            self.lost.set()
            self._ended.set()

    def end(self) -> None:
        """Stop the background threads. Afterwards, the lock is never newly marked as lost."""
        self._is_overdue()
        self._deadline = math.inf
        self._ended.set()

    def _is_overdue(self) -> bool:
        if self.is_inherited:  # no event is set here: a thread of the parent may hold its mutex
            self.reason = "it belongs to the parent process"
            return True
        if now() >= self._deadline:
            self.lose(f"no renewal was confirmed within {self.claim.terms.ttl:g} s{self._obstacle}")
        return False

    def _lasts(self, after_seconds: float) -> bool:
        """Wait up to ``after_seconds``, and return whether this process still holds the lock. In a
        forked child the result is always False, because the lock belongs to the parent.
        """
        return not (self._ended.wait(max(0, after_seconds)) or self.lost.is_set())

    def _renew(self) -> None:
        ttl = self.claim.terms.ttl
        pause = 0.0
        while self._lasts(max(pause, ttl / RENEWALS_PER_TTL - self.claim.age)):
            try:
                if not self.claim.renew():
                    self.lose("its session has ended")
                elif self._lasts(0):
                    self._deadline = self.claim.renewed_at + ttl
                pause = 0
                self._obstacle = ""
            except ClientError as error:
                pause = pause_seconds()
                self._obstacle = f" ({error})"

    def _watch_key(self) -> None:
        seen = self._first
        pause = 0.0
        while self._lasts(pause):
            try:
                seen = self.claim.look(seen.cursor, min(self.claim.terms.ttl / 3, 10))
                pause = 0
            except ClientError:
                pause = pause_seconds()
            if seen.create_index != self._first.create_index:
                self.lose("its key was deleted")
            elif seen.session != self._first.session:
                self.lose("its session has ended, or another client has released it")

    def _watch_clock(self, on_lost: Callable[[], object]) -> None:
        while self._lasts(min(self._deadline - now(), _GLANCE_SECONDS)):
            pass
        if self.lost and not self.is_inherited:
            on_lost()
