"""The thread that passes events to a planner and carries out its actions.

It only blocks in a read or in the application's code. Every other wait is in one place, which any
news interrupts.
"""

import logging
import math
import threading
import time
from collections.abc import Callable
from typing import Any, assert_never

from kvorum.errors import ClientError
from kvorum.live.candidate import NO_LEASE, Candidate, Lease
from kvorum.live.errors import redacted_traceback
from kvorum.live.planning import actions, events
from kvorum.live.planning.actions import Action
from kvorum.live.planning.events import Event, Verdict
from kvorum.live.planning.planner import Planner
from kvorum.live.prefixes import Snapshot
from kvorum.live.run import Run
from kvorum.live.switch import SettingsSwitcher
from kvorum.transport import threads

log = logging.getLogger("kvorum")


class Driver:
    """Keeps the switcher in step with the cluster until the run stops.

    :param missed_callbacks: the callbacks that have to catch up. Other threads add to this.
    """

    def __init__(
        self,
        run: Run,
        switch: SettingsSwitcher[Any],
        missed_callbacks: list[Callable[[Any, Any], object]],
    ) -> None:
        self._run = run
        self._context = run.context
        self._switch = switch
        self._missed_callbacks = missed_callbacks
        self._answer: events.TurnAnswered | None = None
        inherited = switch.status.candidate
        until = time.monotonic() + self._context.timings.canary_seconds
        self._start_planner(Lease(inherited, until) if inherited else NO_LEASE)

    def start(self) -> threading.Thread:
        """Start the thread."""
        return threads.in_background("kvorum-settings", self._loop)

    def _start_planner(self, lease: Lease) -> None:
        self._assigned = NO_LEASE
        self._planner = Planner(
            self._context.prefixes,
            self._context.application.debounce_intervals,
            newest=self._switch.status.newest,
            stored=self._switch.status.stored.snapshot,
            lease=lease,
            is_canary=self._switch.is_canary,
            turn_seconds=self._context.application.turn_seconds,
        )

    def _loop(self) -> None:
        run = self._run
        self._schedule_cache_write()
        while not run.is_stopped:
            try:
                run.wakeup.clear()
                self._catch_up()
                if (event := self._next_event()) is not None:
                    self._handle(event)
                elif not (run.feed.has_news or run.is_stopped):
                    self._wait(min(self._planner.deadline, run.feed.read_at))
            except BaseException as error:  # noqa: BLE001 - this thread must never end
                threads.reraise_greenlet_exit(error)
                prefixes = self._context.prefixes
                log.error("failed to watch %s\n%s", prefixes, redacted_traceback(error))  # noqa: TRY400 - the message may contain a secret
                run.feed.back_off()
                self._start_planner(self._planner.lease)  # the old one may be awaiting a result
                self._wait(run.feed.read_at)

    def _wait(self, until: float) -> None:
        self._run.wakeup.wait(None if until == math.inf else max(0, until - time.monotonic()))

    def _catch_up(self) -> None:
        if missed := self._missed_callbacks:
            self._switch.catch_up(*[missed.pop(0) for _ in range(len(missed))])
            self._schedule_cache_write()
            self._run.reporter.wake()

    def _next_event(self) -> Event | None:
        """Return the most urgent event. Those that need no request come first."""
        run = self._run
        if self._switch.has_failed_canary:
            return events.CanaryRejected()
        run.caught_up.set()
        if (lease := run.rollout_tracker.lease) is not self._assigned:
            self._assigned = lease
            return events.Assigned(lease)
        if time.monotonic() >= self._planner.deadline:
            return events.TimerFired()
        if run.wants_retry:
            return events.RetryWanted()
        if time.monotonic() >= run.feed.read_at:
            return self._read()
        return self._queue_news() or run.feed.take(is_canary=self._switch.is_canary)

    def _queue_news(self) -> Event | None:
        if not self._planner.is_waiting:
            return None
        if self._run.health.is_failing:
            return events.Unhealthy()
        before, self._answer = self._answer, self._run.turns.answer
        return None if self._answer is before else self._answer

    def _handle(self, event: Event | None) -> None:
        """Pass an event to the planner, and then each result, until it has nothing more to ask."""
        while event is not None:
            planned, event = self._planner.step(event, time.monotonic()), None
            self._run.turns.show(self._planner.turn_request)
            for action in planned:
                if self._run.is_stopped:
                    return
                event = self._perform(action)

    def _perform(self, action: Action) -> Event | None:
        feed = self._run.feed
        match action:
            case actions.Read():
                return self._read()
            case actions.ReadPast():
                return self._read_past(action.index)
            case actions.Validate():
                return self._switch.preview(action.snapshot, action.candidate)
            case actions.Apply():
                return self._apply(action.snapshot, action.candidate)
            case actions.FallBack():
                return self._apply(self._switch.status.newest, action.rejected)
            case actions.Follow():
                feed.follow(action.snapshot)
            case actions.Reconnect():
                feed.reconnect()
            case actions.AvoidNode():
                feed.avoid_node()
            case actions.Rewind():
                self._rewind()
            case actions.Restore():
                self._switch.retry()
                self._run.wants_retry = False
            case _:
                assert_never(action)
        return None

    def _read(self) -> Event:
        tracker = self._run.rollout_tracker
        reported_index = tracker.index
        if (snapshot := self._run.feed.read(is_canary=self._switch.is_canary)) is None:
            if self._planner.turn_request is None:  # there's no queue to join during an outage
                self._switch.repair()
            return events.ReadFailed()
        if snapshot.is_confirmed and snapshot.index < reported_index:
            tracker.index = 0  # the cluster has lost changes, so its receipts would look outdated
        return events.KeysRead(snapshot)

    def _read_past(self, index: int) -> Event:
        remote = self._context.remote
        try:
            return events.PastRead(remote.read_from(remote.node.url, index))
        except ClientError:
            return events.ReadFailed()

    def _apply(self, snapshot: Snapshot, candidate: Candidate | None) -> Event:
        switch = self._switch
        if switch.offer(snapshot, candidate):
            self._run.reporter.wake()
        switch.repair()
        self._schedule_cache_write()
        verdict = Verdict.ACCEPTED
        if rejected := switch.status.rejected:
            verdict = Verdict.REFUSED if rejected.is_from_callback else Verdict.INVALID
        return events.Applied(verdict, switch.status.stored.snapshot, switch.is_canary)

    def _rewind(self) -> None:
        prefixes = self._context.prefixes
        log.warning("the cluster has lost changes to %s, reloading its values", prefixes)
        self._context.cache.forget()
        self._switch.rewind()

    def _schedule_cache_write(self) -> None:
        """Schedule caching of the last stored settings that the application ran."""
        context = self._context
        if (state := self._switch.accepted.last).source != "copy" and not self._run.is_stopped:
            context.cache.store_after(context.timings.cache_delay_seconds, state.snapshot)
