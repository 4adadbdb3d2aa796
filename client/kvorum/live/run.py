"""The threads and connections of one watcher in one process. A fork doesn't inherit them."""

import mmap
import os
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Protocol

from kvorum.live.application import Application
from kvorum.live.canary import RolloutTracker
from kvorum.live.candidate import Candidate
from kvorum.live.disk_cache import DiskCache
from kvorum.live.feed import Feed
from kvorum.live.health import HealthMonitor
from kvorum.live.lifecycle import celery, process
from kvorum.live.lifecycle.onset import OnsetTracker
from kvorum.live.prefixes import Prefixes
from kvorum.live.relay import Relay
from kvorum.live.remote import Remote
from kvorum.live.report_fields import Report
from kvorum.live.reports import Reporter
from kvorum.live.state import State
from kvorum.live.timings import Timings
from kvorum.live.turns import Turns


@dataclass(frozen=True)
class Context:
    """What all of a watcher's runs have in common, including those in forked workers.

    :ivar failed_workers: one shared byte that counts the consecutive workers that exited unhealthy.
    """

    prefixes: Prefixes
    application: Application[Any]
    timings: Timings
    remote: Remote
    cache: DiskCache
    failed_workers: mmap.mmap = field(default_factory=lambda: mmap.mmap(-1, 1))
    celery_children: celery.Children = field(default_factory=celery.Children)

    @property
    def is_instance(self) -> bool:
        """Whether the process currently takes part in rollouts."""
        return process.current.role.is_registered or not self.application.requires_registration

    @property
    def health_check(self) -> Callable[[], object] | None:
        """The application's health check, if this process should run it."""
        if self.is_instance and not process.current.role.is_prefork_parent:
            return self.application.healthy
        return None


class _Watcher(Protocol):
    """What a run needs from its watcher. None of it is available until the run has started."""

    relay: Relay

    @property
    def state(self) -> State[Any]: ...

    @property
    def rollout(self) -> str: ...


class Run:
    """The health monitor, reporter, and feed, and the flags that they share with the driver.

    :param describe: builds a report, given whether the application has crashed.
    :param candidate: the canary values that a worker takes over from its parent.
    :ivar wakeup: set when there may be something for the driver to do.
    :ivar caught_up: set once the callbacks that missed a change have run.
    :ivar thread: the driver's thread, once it has started.
    """

    def __init__(
        self,
        context: Context,
        watcher: _Watcher,
        describe: Callable[["Run", bool], Report],
        candidate: Candidate | None = None,
    ) -> None:
        self.context = context
        self.pid = os.getpid()
        self.is_closed = False
        self.wants_retry = False
        self.wakeup = threading.Event()
        self.caught_up = threading.Event()
        self.thread: threading.Thread | None = None
        self.onsets = OnsetTracker()
        timings = context.timings
        self.rollout_tracker = RolloutTracker(candidate, timings.canary_seconds, self.wakeup.set)
        self.turns = Turns(lambda: self.reporter.wake(), self.wakeup.set)  # noqa: PLW0108 - the reporter is created below

        def on_check(has_passed: bool) -> None:
            revision = watcher.state.snapshot.revision
            self.onsets.note_check(revision, watcher.rollout, has_passed=has_passed)
            if self.reporter.is_restarting:  # the next batch is waiting to hear that it's over
                self.reporter.wake()

        self.health = HealthMonitor(
            context.health_check,
            timings,
            values=lambda: watcher.state.keys.values(),  # noqa: PLW0108 - the state changes
            changed=self._on_health_change,
            checked=on_check,
        )
        self.reporter: Reporter = Reporter(
            context.remote.node,
            lambda has_crashed: describe(self, has_crashed),
            self.rollout_tracker,
            self.health.check_early,
            timings,
            children=context.celery_children,
            turns=self.turns,
        )
        self.feed = Feed(
            context.remote,
            self.reporter,
            timings.backoff_seconds,
            arrived=self.wakeup.set,
            set_cut_off=lambda is_cut_off: watcher.relay.set_cut_off(is_cut_off=is_cut_off),
        )

    def _on_health_change(self) -> None:
        self.reporter.wake()
        if self.turns.request is not None:  # an unhealthy process stops waiting
            self.wakeup.set()

    @property
    def is_stopped(self) -> bool:
        """Whether the run has been closed, or belongs to this process's parent."""
        return self.is_closed or self.pid != os.getpid()

    def stop(self) -> None:
        """Stop everything but the reporter, which the caller closes with a final report."""
        self.is_closed = True
        self.wakeup.set()
        self.feed.close()
        self.health.close()
