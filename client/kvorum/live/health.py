"""Runs the application's health check, and describes the results for the reports."""

import inspect
import logging
import math
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from queue import Empty, Queue
from typing import Any

from kvorum.live import process
from kvorum.live.errors import Invalid, description
from kvorum.live.reports import shortened
from kvorum.live.start import Timings

FAILURES_MIN = 3
"""This many failures in a row make a process unhealthy."""
_UNDEFINED_SECONDS = 30.0
"""For this time after the start, a check may use variables that the program has not yet set."""

log = logging.getLogger("kvorum")


class Health:
    """The health of one process. One thread calls the check, and another one keeps the time. So a
    check that hangs fails once in each period, and holds only one thread.

    :param check: fails if it raises, or if it returns something false other than None.
    :param values: returns the values that no text may show.
    :param rollout: returns the id of the present trial, or an empty text.
    :param changed: called when the process has turned healthy or unhealthy.
    """

    def __init__(
        self,
        check: Callable[[], object],
        timings: Timings,
        *,
        values: Callable[[], Iterable[bytes]],
        rollout: Callable[[], str],
        changed: Callable[[], None],
    ) -> None:
        self._check, self._timings = check, timings
        self._values, self._rollout, self._changed = values, rollout, changed
        self._lock, self._closed = threading.Lock(), threading.Event()
        self._failures, self._problem = 0, ""
        self._failed_rollout: str | None = None
        self._passed_at: float | None = None
        self._started_at = self._applied_at = self._excused_until = math.inf

    def start(self) -> None:
        """Begin to check. The first check follows after one period."""
        self._started_at = time.monotonic()
        self._begin_at(self._started_at)
        process.in_background("kvorum-health", self._keep_time)

    def close(self) -> None:
        """Begin no further check."""
        self._closed.set()

    @contextmanager
    def changing(self) -> Iterator[None]:
        """Surround a change of the settings. No check counts meanwhile, and no earlier success
        speaks for the new settings.
        """
        self._begin_at(math.inf)
        try:
            yield
        finally:
            self._begin_at(time.monotonic())

    def describe(self, rollout: str) -> dict[str, Any]:
        """The field ``Check`` of a report that names this rollout, or none."""
        with self._lock:
            is_failing = self._failures >= FAILURES_MIN or self._failed_rollout == rollout
            passed_at, problem = self._passed_at, self._problem
        return {
            "Failing": is_failing,
            "Passed": None if passed_at is None else time.monotonic() - passed_at,
            "Problem": problem if is_failing else "",
        }

    def _begin_at(self, moment: float) -> None:
        with self._lock:
            self._applied_at, self._passed_at = moment, None
            self._excused_until = moment + self._timings.start_period_seconds

    def _keep_time(self) -> None:
        calls: Queue[bool] = Queue()
        problems: Queue[str | None] = Queue()
        process.in_background("kvorum-check", self._serve, calls, problems)
        period = self._timings.check_seconds
        due, began = time.monotonic() + period, None
        while not self._closed.wait(max(0.0, due - time.monotonic())):
            due = time.monotonic() + period
            if began is None:
                began = time.monotonic()
                calls.put(True)
            try:
                problem = problems.get(timeout=period)
            except Empty:
                self._note(began, "the health check hangs")
            else:
                if problem is not None:
                    self._note(began, problem)
                began = None
        calls.put(False)

    def _serve(self, calls: Queue[bool], problems: Queue[str | None]) -> None:
        """Always the same thread, because many database drivers keep a connection for each."""
        while calls.get():
            problems.put(self._call())

    def _call(self) -> str | None:
        """Return the problem, an empty text for a success, or None if it is too early to say."""
        try:
            return _problem_of(self._check())
        except Invalid as error:
            return str(error) or "the health check failed"
        except BaseException as error:  # noqa: BLE001 - the application's code
            process.pass_on_kill(error)
            is_early = time.monotonic() < self._started_at + _UNDEFINED_SECONDS
            if is_early and isinstance(error, NameError):
                return None
            return f"the health check failed: {description(error, self._values())}"

    def _note(self, began: float, problem: str) -> None:
        with self._lock:
            was_failing = self._failures >= FAILURES_MIN
            if not problem and began >= self._applied_at:
                self._failures, self._passed_at, self._excused_until = 0, began, -math.inf
            elif problem and time.monotonic() >= self._excused_until:
                self._failures += 1
                self._passed_at, self._problem = None, shortened(problem)
                if self._failures >= FAILURES_MIN:  # a recovery must not hide this from a rollout
                    self._failed_rollout = self._rollout() or None
            is_failing = self._failures >= FAILURES_MIN
        if is_failing != was_failing and not self._closed.is_set():
            if is_failing:
                log.warning("this process is unhealthy: %s", problem)
            else:
                log.info("this process is healthy again")
            self._changed()


def _problem_of(result: object) -> str:
    if inspect.isawaitable(result):
        getattr(result, "close", lambda: None)()  # or else Python warns each time
        return "the health check returned an awaitable; it must be a plain function"
    return "" if result is None or result else "the health check returned false"
