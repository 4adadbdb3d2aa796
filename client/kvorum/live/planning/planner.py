"""Turns events into actions, by way of the table in :mod:`~kvorum.live.planning.states`."""

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import assert_never

from kvorum.live.candidate import NO_LEASE, Lease
from kvorum.live.planning import actions, events
from kvorum.live.planning.actions import Action
from kvorum.live.planning.events import Event, Verdict
from kvorum.live.planning.search import Search
from kvorum.live.planning.states import TRANSITIONS, State, Trigger
from kvorum.live.prefixes import Prefixes, Snapshot


@dataclass
class _Progress:
    """What's known about the newest keys. Different keys start with a blank one.

    :ivar is_quiet: whether they were already there when the current interval began.
    :ivar is_settled: whether the wait for further writes is over.
    :ivar target: the keys to apply: either these, or earlier ones that a search has found.
    :ivar is_change: whether the target would give the application different settings.
    :ivar search: the search that the newest keys' rejection has started, even if it's over.
    :ivar attempt: the revision that the search is trying.
    """

    is_settled: bool = False
    is_quiet: bool = False
    target: Snapshot | None = None
    is_change: bool = False
    search: Search | None = None
    attempt: Snapshot | None = None


class Planner:
    """Decides when a process validates, waits for, applies, and drops settings.

    1. Stored keys only go backward if a leader confirms that the cluster has lost changes.
    2. A rejected revision doesn't hold back the valid one before it.
    3. An application that settles only changes after a quiet interval, unless the intervals run
       out, or canary values come or go.
    4. Canary values only go on top of keys that were read after they arrived, and end with their
       lease.

    :ivar lease: the canary values that go on top of the keys, even if they've been rejected.
    :param newest: the newest stored keys that the application has accepted or rejected.
    :param stored: the newest that it has accepted.
    :param lease: the canary values that it was last offered, which a forked worker inherits.
    :param is_canary: whether it's running them.
    :param settle_intervals: returns the seconds to wait in turn while the keys keep changing, or
        None if the application takes every change at once.
    """

    def __init__(
        self,
        prefixes: Prefixes,
        settle_intervals: Callable[[], Iterable[float] | None],
        *,
        newest: Snapshot,
        stored: Snapshot,
        lease: Lease = NO_LEASE,
        is_canary: bool = False,
    ) -> None:
        self.state = State.CURRENT
        self._prefixes = prefixes
        self._now = -math.inf
        # The stored keys. Nothing up to the base is left to apply.
        self._newest = self._base = newest
        self._stored = stored
        self._has_gap = False
        self._progress = _Progress(is_settled=True)
        # The canary values. The assigned ones become the lease with the next read.
        self._assigned = NO_LEASE
        self.lease = lease
        self._offered_candidate = lease.candidate
        self._is_canary = is_canary
        # Settling
        self._draw_intervals = settle_intervals
        self._settles = settle_intervals() is not None
        self._intervals: list[float] = []
        self._quiet_at = math.inf

    @property
    def deadline(self) -> float:
        """The time at which the planner needs a ``TimerFired`` event, or infinity."""
        return min(self._quiet_at, self.lease.until)

    def step(self, event: Event, now: float) -> list[Action]:  # noqa: PLR0911 - one case per event
        """Handle an event at a monotonic time, and return what to do next."""
        self._now = now
        match event:
            case events.KeysRead():
                return self._on_read(event.snapshot)
            case events.KeysChanged():
                return self._on_change(event)
            case events.PastRead():
                return self._on_past_read(event.snapshot)
            case events.ReadFailed() if self.state is State.SEARCH:
                return self._pursue_target()  # the history may have been trimmed
            case events.ReadFailed():
                return self._fire(Trigger.READ_FAILED)
            case events.Assigned():
                return self._on_assigned(event.lease)
            case events.CanaryRejected():
                return [actions.Reconnect(), *self._fire(Trigger.CANARY_LOST)]
            case events.RetryWanted():
                return [actions.Restore(), actions.Reconnect()]
            case events.TimerFired():
                return self._on_timer()
            case events.Validated():
                return self._on_validated(event)
            case events.Applied():
                return self._on_applied(event)
            case _:
                assert_never(event)

    def _fire(self, trigger: Trigger) -> list[Action]:
        """Enter the next state, and start its work."""
        previous, self.state = self.state, TRANSITIONS[self.state][trigger]
        progress, candidate = self._progress, self.lease.candidate
        self._quiet_at = math.inf
        match self.state:
            case State.CURRENT:
                self._progress = _Progress(progress.is_settled)
                return []
            case State.VALIDATE:
                return [actions.Validate(self._newest, candidate)]
            case State.SETTLE:
                return self._start_interval(is_first=previous is not State.SETTLE)
            case State.APPLY:
                self._offered_candidate = candidate
                return [actions.Apply(progress.target or self._newest, candidate)]
            case State.SEARCH:
                return [actions.ReadPast(self._search.index)]
            case State.FALL_BACK:
                self._offered_candidate = candidate
                return [actions.FallBack(candidate)]
            case _:
                assert_never(self.state)

    # New keys

    def _on_read(self, snapshot: Snapshot) -> list[Action]:
        assigned = self._assigned.candidate
        is_behind = snapshot.is_behind(self._newest) or snapshot.is_behind(self._stored)
        is_too_early = assigned is not None and snapshot.index < assigned.base
        if is_too_early or (is_behind and not snapshot.is_confirmed):
            return [actions.AvoidNode(), *self._fire(Trigger.READ_FAILED)]
        first: list[Action] = []
        if is_behind or snapshot.cluster != self._newest.cluster:
            # What came before has no place in this history, and neither has an open watch.
            first = [actions.Rewind(), actions.Reconnect()] if is_behind else [actions.Reconnect()]
            self._base = self._stored = replace(snapshot, revision=snapshot.revision - 1)
        elif snapshot.revision < self._newest.revision:
            # The latest change was a deletion that has since been trimmed from the history.
            snapshot = replace(snapshot, revision=self._newest.revision)
        self._take(snapshot, has_skipped=True)
        if self._assigned.until <= self._now:
            self._assigned = NO_LEASE
        self.lease = self._assigned
        return [*first, actions.Follow(self._newest), *self._consider(is_read=True)]

    def _on_change(self, change: events.KeysChanged) -> list[Action]:
        if change.snapshot.is_behind(self._newest):  # a read has overtaken the watch
            return []
        self._take(change.snapshot, has_skipped=change.has_skipped)
        return self._consider(is_read=False)

    def _take(self, snapshot: Snapshot, *, has_skipped: bool) -> None:
        before = self._newest
        self._newest = self._prefixes.keep_expired(snapshot, before)
        if not self._newest.has_same_keys(before):
            self._has_gap |= has_skipped or not before.has_same_keys(self._base)
            self._progress = _Progress()

    def _consider(self, *, is_read: bool) -> list[Action]:
        """Decide what to do about the newest keys and the lease."""
        candidate = self.lease.candidate
        if candidate is not None and candidate is not self._offered_candidate:
            self._progress = _Progress()
            return self._fire(Trigger.CANARY_STARTED)
        if not self._settles:
            return self._fire(Trigger.HARMLESS)
        if self.state is State.CURRENT or self._has_canary_ended:
            return self._fire(Trigger.UNCHECKED)
        is_confirming = is_read and self._quiet_at == math.inf
        return self._end_interval() if is_confirming else []

    def _on_validated(self, result: events.Validated) -> list[Action]:
        progress = self._progress
        if self.state is State.SEARCH:
            if result.is_valid:
                progress.target, progress.is_change = progress.attempt, result.is_change
            return self._continue_search(is_good=result.is_valid)
        progress.target, progress.is_change = self._newest, result.is_change
        return self._pursue_target()

    def _pursue_target(self) -> list[Action]:
        if not self._progress.is_change:
            return self._fire(Trigger.HARMLESS)
        if self._has_canary_ended:
            return self._fire(Trigger.CANARY_ENDED)
        return self._fire(Trigger.READY if self._progress.is_settled else Trigger.UNSETTLED)

    def _on_applied(self, result: events.Applied) -> list[Action]:
        self._stored, self._is_canary = result.stored, result.is_canary
        if self.state is State.FALL_BACK:
            return self._fire(Trigger.DONE)
        if self.state is State.SEARCH:
            return self._continue_search(is_good=result.verdict is Verdict.ACCEPTED)
        progress = self._progress
        applied, progress.target, progress.is_change = progress.target, None, False
        if applied is not None and applied.revision != self._newest.revision:
            return self._fire(Trigger.HARMLESS)  # so that it reports the newest keys as rejected
        # A canary hasn't tried the stored keys, and can't search, since it needs the newest ones.
        if not result.is_canary:
            if result.stored.cluster == self._base.cluster:
                self._base = max(self._base, result.stored, key=lambda it: it.revision)
            if self._should_search(result.verdict):
                return self._fire(Trigger.SKIPPED)
            self._base, self._has_gap = self._newest, False
        progress.is_settled = True
        return self._fire(Trigger.DONE)

    # Settling

    def _on_timer(self) -> list[Action]:
        if self.lease.until <= self._now:
            return self._on_expiry()
        if self._quiet_at <= self._now:
            self._quiet_at = math.inf
            return [actions.Read()]  # a silent watch may just be lagging
        return []

    def _start_interval(self, *, is_first: bool) -> list[Action]:
        if is_first:
            self._intervals = list(self._draw_intervals() or ()) or [0]
        self._quiet_at = self._now + self._intervals.pop(0)
        self._progress.is_quiet = True
        return []

    def _end_interval(self) -> list[Action]:
        progress = self._progress
        if self._intervals and not progress.is_quiet:
            return self._fire(Trigger.UNSETTLED)
        progress.is_settled = True
        return self._fire(Trigger.READY if progress.target else Trigger.UNCHECKED)

    # Searching

    def _should_search(self, verdict: Verdict) -> bool:
        newest = self._newest
        if verdict is Verdict.ACCEPTED or self._progress.search is not None:
            return False
        if not self._has_gap or newest.revision <= self._base.revision + 1:
            return False
        # An application that settles would restart for each try, so its search only validates. That
        # doesn't help if validation isn't the problem, or if a script is deleting all the keys.
        is_emptied = bool(self._prefixes.empty(newest.keys) - newest.expired)
        return not self._settles or (verdict is Verdict.INVALID and not is_emptied)

    def _on_past_read(self, snapshot: Snapshot) -> list[Action]:
        if snapshot.cluster != self._newest.cluster:
            return self._pursue_target()
        attempt = self._progress.attempt = self._prefixes.keep_expired(snapshot, self._base)
        if attempt.revision <= self._search.good:
            return self._continue_search(is_good=True)
        action = actions.Validate if self._settles else actions.Apply
        return [action(attempt, self.lease.candidate)]

    def _continue_search(self, *, is_good: bool) -> list[Action]:
        attempt = self._progress.attempt or self._newest
        self._search.record(attempt.revision, is_good=is_good)
        return self._pursue_target() if self._search.is_over else self._fire(Trigger.SKIPPED)

    @property
    def _search(self) -> Search:
        if self._progress.search is None:
            self._progress.search = Search(self._base.revision, self._newest.revision)
        return self._progress.search

    # Canary values

    def _on_assigned(self, lease: Lease) -> list[Action]:
        before, self._assigned = self._assigned, lease
        if lease.candidate is self.lease.candidate:
            self.lease = lease
        # Without a read, a process could miss the keys that the rollout has just promoted.
        return [] if lease.candidate is before.candidate else [actions.Reconnect()]

    def _on_expiry(self) -> list[Action]:
        if self._assigned.candidate is self.lease.candidate:
            self._assigned = NO_LEASE
        self.lease = NO_LEASE
        return [actions.Reconnect(), *self._fire(Trigger.CANARY_LOST)]

    @property
    def _has_canary_ended(self) -> bool:
        return self._is_canary and self.lease.candidate is None
