"""Turns events into actions, by way of the table in :mod:`~kvorum.live.planning.states`."""

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import assert_never

from kvorum.live.candidate import NO_LEASE, Lease
from kvorum.live.planning import actions, events
from kvorum.live.planning.actions import Action
from kvorum.live.planning.events import Event, Verdict
from kvorum.live.planning.queue import Place, TurnRequest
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
    5. An application that takes turns only restarts in its turn, unless it's unhealthy, has waited
       too long, or has to drop canary values. Waiting doesn't change which keys it gets.

    :ivar lease: the canary values that go on top of the keys, even if they've been rejected.
    :param newest: the newest stored keys that the application has accepted or rejected.
    :param stored: the newest that it has accepted.
    :param lease: the canary values that it was last offered, which a forked worker inherits.
    :param is_canary: whether it's running them.
    :param settle_intervals: returns the seconds to wait in turn while the keys keep changing, or
        None if the application takes every change at once.
    :param turn_seconds: how long to wait for each batch that's ahead, or None to take no turns.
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
        turn_seconds: float | None = None,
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
        self.lease = self._offered = lease
        self._considered_candidate = lease.candidate
        self._is_canary = is_canary
        # Settling
        self._draw_intervals = settle_intervals
        self._settles = settle_intervals() is not None
        self._intervals: list[float] = []
        self._quiet_at = math.inf
        # Taking turns. The queued keys have settled, and stay wanted if newer ones are rejected.
        self._turn_seconds = turn_seconds
        self._place: Place | None = None
        self._queued: Snapshot | None = None

    @property
    def deadline(self) -> float:
        """The time at which the planner needs a ``TimerFired`` event, or infinity."""
        turn_at = self._place.deadline if self._place else math.inf
        return min(self._quiet_at, self.lease.until, self._canary_until, turn_at)

    @property
    def turn_request(self) -> TurnRequest | None:
        """What the process should report about the queue, or None if it isn't in it."""
        return self._place.request if self._place else None

    @property
    def is_waiting(self) -> bool:
        """Whether the process is in the queue, and doesn't have its turn yet."""
        return self._place is not None and not self._place.is_granted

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
            case events.ReadFailed():
                return self._on_read_failed()
            case events.Assigned():
                return self._on_assigned(event.lease)
            case events.CanaryRejected():
                return [actions.Reconnect(), *self._fire(Trigger.CANARY_LOST)]
            case events.RetryWanted():
                return [actions.Restore(), actions.Reconnect()]
            case events.TurnAnswered() | events.Unhealthy():
                return self._on_queue_news(event)
            case events.TimerFired():
                return self._on_timer()
            case events.Validated():
                return self._on_validated(event)
            case events.Applied():
                return self._on_applied(event)
            case _:
                assert_never(event)

    def _fire(self, trigger: Trigger) -> list[Action]:  # noqa: PLR0911 - one case per state
        """Enter the next state, and start its work."""
        previous, self.state = self.state, TRANSITIONS[self.state][trigger]
        progress, candidate = self._progress, self.lease.candidate
        self._quiet_at = math.inf
        match self.state:
            case State.CURRENT:
                self._progress, self._place = _Progress(progress.is_settled), None
                return []
            case State.VALIDATE:
                return [actions.Validate(self._newest, candidate)]
            case State.SETTLE:
                return self._start_interval(is_first=previous is not State.SETTLE)
            case State.QUEUE:
                return self._join_queue()
            case State.APPLY:
                self._offered = self.lease
                return [actions.Apply(progress.target or self._newest, candidate)]
            case State.SEARCH:
                return [actions.ReadPast(self._search.index)]
            case State.FALL_BACK:
                # The next rollout's values may be waiting for their turn.
                self._offered = NO_LEASE if self._has_new_candidate else self.lease
                self._queued = None
                return [actions.FallBack(self._offered.candidate)]
            case _:
                assert_never(self.state)

    # New keys

    def _on_read(self, snapshot: Snapshot) -> list[Action]:
        assigned = self._assigned.candidate
        is_behind = snapshot.is_behind(self._newest) or snapshot.is_behind(self._stored)
        is_too_early = assigned is not None and snapshot.index < assigned.base
        if is_too_early or (is_behind and not snapshot.is_confirmed):
            return [actions.AvoidNode(), *self._on_read_failed()]
        first: list[Action] = []
        if is_behind or snapshot.cluster != self._newest.cluster:
            # What came before has no place in this history, and neither has an open watch.
            first = [actions.Rewind(), actions.Reconnect()] if is_behind else [actions.Reconnect()]
            self._base = self._stored = replace(snapshot, revision=snapshot.revision - 1)
            self._queued = None
        elif snapshot.revision < self._newest.revision:
            # The latest change was a deletion that has since been trimmed from the history.
            snapshot = replace(snapshot, revision=self._newest.revision)
        self._take(snapshot, has_skipped=True)
        if self._assigned.until <= self._now:
            self._assigned = NO_LEASE
        self._set_lease(self._assigned)
        return [*first, actions.Follow(self._newest), *self._consider(is_read=True)]

    def _on_read_failed(self) -> list[Action]:
        if self.state is State.SEARCH:
            return self._pursue_target()  # the history may have been trimmed
        if self.state is not State.QUEUE:
            return self._fire(Trigger.READ_FAILED)
        # The target has settled, so an outage doesn't hold it back, unless its lease is over.
        is_due = not self.is_waiting and self._now < self.lease.until
        return self._fire(Trigger.READY) if is_due else []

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
        before, self._considered_candidate = self._considered_candidate, candidate
        if self._turn_seconds is not None and candidate is not before:
            self._progress = _Progress(self._progress.is_settled)
            self._place = self._queued = None
            return self._fire(Trigger.UNCHECKED)
        if self._turn_seconds is None and self._has_new_candidate:
            self._progress = _Progress()
            return self._fire(Trigger.CANARY_STARTED)
        if not self._settles:
            return self._fire(Trigger.HARMLESS)
        if self.state is State.CURRENT or self._must_drop_canary:
            return self._fire(Trigger.UNCHECKED)
        if self.state is State.QUEUE:
            return self._consider_in_queue(is_read=is_read)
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
        if self._must_drop_canary:
            return self._fire(Trigger.CANARY_ENDED)
        return self._fire(self._when_settled if self._progress.is_settled else Trigger.UNSETTLED)

    def _on_applied(self, result: events.Applied) -> list[Action]:
        self._stored, self._is_canary = result.stored, result.is_canary
        if self.state is State.FALL_BACK:
            return self._fire(Trigger.DONE)
        if self.state is State.SEARCH:
            return self._continue_search(is_good=result.verdict is Verdict.ACCEPTED)
        progress = self._progress
        if progress.is_change or result.verdict is Verdict.ACCEPTED:
            self._place = self._queued = None
        applied, progress.target, progress.is_change = progress.target, None, False
        if applied is not None and applied.revision != self._newest.revision:
            return self._fire(Trigger.HARMLESS)  # so that it reports the newest keys as rejected
        # A canary hasn't tried the stored keys, and can't search, since it needs the newest ones.
        if not result.is_canary:
            if result.stored.cluster == self._base.cluster:
                self._base = max(self._base, result.stored, key=lambda it: it.revision)
            if self._should_search(result.verdict):
                progress.target, progress.is_change = self._queued, self._queued is not None
                return self._fire(Trigger.SKIPPED)
            self._base, self._has_gap = self._newest, False
        progress.is_settled = True
        return self._fire(Trigger.DONE)

    # Settling

    def _on_timer(self) -> list[Action]:
        if self.lease.until <= self._now:
            return self._on_expiry()
        if self._canary_until <= self._now:
            return self._fire(Trigger.READY) if self.state is State.QUEUE else self._on_expiry()
        if self._place and self._place.deadline <= self._now:
            self._place.grant(is_overdue=True)
            return self._confirm_turn()
        if self._quiet_at <= self._now:
            self._quiet_at = math.inf
            return [actions.Read()]  # a silent watch may just be lagging
        return []

    def _start_interval(self, *, is_first: bool) -> list[Action]:
        if is_first:
            self._intervals = list(self._draw_intervals() or ()) or [0]
            if self._place:  # it has had its random delay, and may be holding up the others
                self._intervals[0] = self._intervals[-1]
        self._quiet_at = self._now + self._intervals.pop(0)
        self._progress.is_quiet = True
        return []

    def _end_interval(self) -> list[Action]:
        progress = self._progress
        if self._intervals and not progress.is_quiet:
            return self._fire(Trigger.UNSETTLED)
        progress.is_settled = True
        return self._fire(self._when_settled if progress.target else Trigger.UNCHECKED)

    # Taking turns

    @property
    def _when_settled(self) -> Trigger:
        has_turn = self._place is not None and self._place.is_granted
        return Trigger.READY if has_turn or self._turn_seconds is None else Trigger.NEEDS_TURN

    def _join_queue(self) -> list[Action]:
        if self._place is None and self._turn_seconds is not None:
            self._place = Place(self._turn_seconds, self._now, goes_first=self._has_new_candidate)
        # Canary values only fit the newest keys.
        self._queued = None if self.lease.candidate else self._progress.target
        return []

    def _consider_in_queue(self, *, is_read: bool) -> list[Action]:
        if self._progress.target is None:  # the keys have changed
            return self._fire(Trigger.UNCHECKED)
        return self._fire(Trigger.READY) if is_read and not self.is_waiting else []

    def _on_queue_news(self, news: events.TurnAnswered | events.Unhealthy) -> list[Action]:
        if (place := self._place) is None:
            return []
        if isinstance(news, events.Unhealthy):
            place.grant()
        elif news.request is place.request:
            place.record(news.ahead, news.unreachable, self._now)
        return self._confirm_turn()

    def _confirm_turn(self) -> list[Action]:
        """Read the keys once the turn has come, since a silent watch may be hiding a revert."""
        return [actions.Read()] if self.state is State.QUEUE and not self.is_waiting else []

    # Searching

    def _should_search(self, verdict: Verdict) -> bool:
        newest = self._newest
        if verdict is Verdict.ACCEPTED or self._progress.search is not None:
            return False
        if not self._has_gap or newest.revision <= self._base.revision + 1:
            return False
        # An application that settles would restart for each try, so its search only validates. That
        # doesn't help if validation isn't the problem, or if a script is deleting all the keys.
        # Only the queue can have kept it from applying the keys before such a deletion.
        is_worthwhile = self._queued is not None or not self._is_emptied
        return not self._settles or (verdict is Verdict.INVALID and is_worthwhile)

    @property
    def _is_emptied(self) -> bool:
        return bool(self._prefixes.empty(self._newest.keys) - self._newest.expired)

    def _on_past_read(self, snapshot: Snapshot) -> list[Action]:
        if snapshot.cluster != self._newest.cluster:
            return self._pursue_target()
        attempt = self._progress.attempt = self._prefixes.keep_expired(snapshot, self._base)
        if attempt.revision <= self._search.good:
            return self._continue_search(is_good=True)
        if self._queued and self._is_emptied:  # a script may have deleted the keys one by one
            needed = self._queued.keys.keys() & self._stored.keys.keys()
            if not needed <= attempt.keys.keys():
                return self._continue_search(is_good=False)
        action = actions.Validate if self._settles else actions.Apply
        return [action(attempt, self.lease.candidate)]

    def _continue_search(self, *, is_good: bool) -> list[Action]:
        attempt = self._progress.attempt or self._newest
        self._search.record(attempt.revision, is_good=is_good)
        return self._pursue_target() if self._search.is_over else self._fire(Trigger.SKIPPED)

    @property
    def _search(self) -> Search:
        if self._progress.search is None:
            self._progress.search = Search(
                (self._queued or self._base).revision, self._newest.revision
            )
        return self._progress.search

    # Canary values

    def _on_assigned(self, lease: Lease) -> list[Action]:
        before, self._assigned = self._assigned, lease
        if lease.candidate is self.lease.candidate:
            self._set_lease(lease)
        # Without a read, a process could miss the keys that the rollout has just promoted.
        return [] if lease.candidate is before.candidate else [actions.Reconnect()]

    def _on_expiry(self) -> list[Action]:
        if self._assigned.candidate is self.lease.candidate:
            self._assigned = NO_LEASE
        self.lease = NO_LEASE
        # Falling back can also retry rejected keys, which has to wait for a turn.
        is_needless = self._turn_seconds is not None and not self._is_canary
        trigger = Trigger.READ_FAILED if is_needless else Trigger.CANARY_LOST
        return [actions.Reconnect(), *self._fire(trigger)]

    def _set_lease(self, lease: Lease) -> None:
        self.lease, running = lease, self._offered.candidate
        if lease.candidate is running:
            self._offered = lease
        elif running and running.apply_to(self._newest).keys == self._newest.keys:
            self._offered = Lease(running, math.inf)  # promoted values need no lease

    @property
    def _canary_until(self) -> float:
        """When the running canary values have to end, even if it isn't the process's turn."""
        return self._offered.until if self._is_canary else math.inf

    @property
    def _has_new_candidate(self) -> bool:
        return self.lease.candidate not in (None, self._offered.candidate)

    @property
    def _must_drop_canary(self) -> bool:
        """Whether the cluster has taken back canary values, and there's no turn to wait for."""
        return self._is_canary and self.lease.candidate is None and self._turn_seconds is None
