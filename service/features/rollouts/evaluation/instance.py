"""Tracks whether one application instance is healthy or failing during a rollout.

A rollout tracks every instance that uses one of its keys, and not only its canaries. Other modules
read an instance's fields, but change them only through its methods.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field

from service.domain.rollouts import Blame, CanaryRole, Failure, FailureKind, InstanceRecord, Names
from service.features.instances.model import WAITING
from service.features.instances.states import LatestReport

NEVER = -math.inf
FRESH_SECONDS = 15.0
"""A process that hasn't reported for this long may have crashed, so it can't become a canary."""
RECOVERY_SECONDS = 60.0
"""How long a failing instance must stay healthy to count as recovered."""
WORKER_RESPAWN_SECONDS = 30.0
"""How long, plus the start period, to wait for a server to respawn its last worker.

It matches Gunicorn's default limit for importing the application.
"""
CRASHES_MAX = 1
FAILURES_MAX = 2
"""An instance that exceeds either limit counts as failing for the rest of the rollout."""
FAILURE_WINDOW_SECONDS = 1800.0
"""The failure count resets if failures are at least this far apart."""
START_PERIOD_SECONDS_MAX = 3600.0
NAMES_MAX = 5


@dataclass(slots=True)
class ProcessStatus:
    """The health of one running process, derived from its latest report.

    :ivar joined_at: when its first known report arrived.
    :ivar heard_at: when its latest report arrived, plus any time that the node was unable to
        receive reports since then.
    :ivar latest: its latest report, or None if only a previous leader has seen the process.
    :ivar passed_at: when it was last known to be healthy, or ``NEVER`` if it has failed since.
    :ivar problem: the failure in its latest report, if any.
    """

    joined_at: float
    heard_at: float
    latest: LatestReport | None = None
    reported_at: float = NEVER
    passed_at: float = NEVER
    has_change: bool = False
    problem: Failure | None = None

    @property
    def accessor(self) -> str:
        """The accessor ID of the process's token, or an empty string if unknown."""
        return self.latest.process.accessor if self.latest else ""

    @property
    def is_unchecked_parent(self) -> bool:
        """Whether the process is neither a worker nor running a health check."""
        report = self.latest.process.report if self.latest else None
        return report is not None and not report.worker and report.check is None


@dataclass(slots=True, eq=False)
class TrackedInstance:
    """The processes and health of one instance that uses a rollout's keys.

    The replicated fields are described in :class:`service.domain.rollouts.InstanceRecord`.

    :ivar processes: the running processes by hashed ID, oldest first.
    :ivar joined_at: when it appeared, or ``NEVER`` if it was present at this leader's first
        evaluation.
    :ivar changed_at: when it first reported healthy with the change, or infinity if it hasn't.
    :ivar healthy_at: when it last became healthy, or infinity while it's unhealthy.
    :ivar ended_at: when its most recently exited process last reported.
    :ivar expected_until: until this time, it counts as present even with no processes, because a
        worker may be respawning.
    :ivar recycled: the last worker that exited in good health. It still vouches for the instance,
        whose workers may spend nearly all of their time starting.
    :ivar in_other_rollout_until: until this time, its failures are attributed to another rollout.
    :ivar is_present: false if it has shut down or died.
    :ivar died_while_exempt: whether it died while its failures were ignored. Such an instance is
        retained so that the outcome can name it, and so that a repair doesn't replace a canary that
        it killed.
    :ivar reporter: the accessor ID of the token that reported its latest failure. This is kept
        after it recovers, since past crashes still count.
    :ivar has_checked_workers: whether any of its worker processes has reported a health check.
    """

    id: bytes
    name: str
    group: bytes
    role: CanaryRole = CanaryRole.NONE
    blame: Blame = Blame.NEW
    failure: Failure | None = None
    failures: int = 0
    crashes: int = 0
    processes: dict[bytes, ProcessStatus] = field(default_factory=dict)
    joined_at: float = NEVER
    chosen_at: float = NEVER
    changed_at: float = math.inf
    healthy_at: float = math.inf
    failed_at: float = NEVER
    crashed_at: float = NEVER
    ended_at: float = NEVER
    expected_until: float = NEVER
    recycled: ProcessStatus | None = None
    in_other_rollout_until: float = NEVER
    is_present: bool = True
    died_while_exempt: bool = False
    reporter: str = ""
    has_health_check: bool = False
    has_checked_workers: bool = False
    restarts: bool = False
    start_period: float = 0.0

    @classmethod
    def restored(cls, record: InstanceRecord, now: float) -> "TrackedInstance":
        """Rebuild an instance from its replicated record, restarting all timers."""
        instance = cls(record.id, record.name, record.group, record.role, record.blame)
        instance.failures = record.failures
        instance.crashes = record.crashes
        instance.chosen_at = instance.failed_at = now
        if isinstance(record.failure, Failure):
            instance.failure = record.failure
            instance.reporter = record.failure.accessor
        elif record.failure:
            instance.failure = Failure(FailureKind.UNKNOWN, record.failure)
        if record.process:
            instance.add_process(record.process, NEVER, now)
        elif record.role and not record.failure:  # its worker is being respawned
            instance.expected_until = now + WORKER_RESPAWN_SECONDS
        instance.died_while_exempt = instance.is_exempt and not record.process
        return instance

    # --- queries

    @property
    def record(self) -> InstanceRecord:
        """The part of this instance's state that is replicated, so a new leader can continue."""
        oldest = next(iter(self.processes), b"")
        return InstanceRecord(
            id=self.id,
            name=self.name,
            group=self.group,
            process=oldest,
            role=self.role,
            blame=self.blame,
            failure=self.failure or "",
            failures=self.failures,
            crashes=self.crashes,
        )

    @property
    def is_canary(self) -> bool:
        return bool(self.role)

    @property
    def is_first(self) -> bool:
        """Whether the instance is the first canary of its group."""
        return self.role is CanaryRole.FIRST

    @property
    def has_change(self) -> bool:
        """Whether any of its processes runs the change."""
        return any(process.has_change for process in self.processes.values())

    @property
    def is_ready(self) -> bool:
        """Whether it has loaded the change, and its last health check with it has passed."""
        return self.changed_at < math.inf and any(process.has_change for process in self._passed)

    @property
    def _passed(self) -> list[ProcessStatus]:
        """The processes whose last health check passed."""
        # A server that's stopping also ends its workers. Only a new one shows that it recycles.
        is_recycling = self.recycled and (self.processes or self.recycled.joined_at > NEVER)
        processes = [*self.processes.values(), self.recycled if is_recycling else None]
        return [process for process in processes if process and process.passed_at > NEVER]

    @property
    def has_reported(self) -> bool:
        """Whether this leader has received a report from each of the instance's processes."""
        return all(process.latest for process in self.processes.values())

    @property
    def is_blocked(self) -> bool:
        """Whether a health check is hanging, so it's too early to tell if the instance is well."""
        reports = (process.latest for process in self.processes.values() if process.latest)
        return any((check := latest.process.report.check) and check.blocked for latest in reports)

    @property
    def is_restarting(self) -> bool:
        """Whether it's restarting to load the change and is neither healthy nor failing yet."""
        if not (self.restarts and self.is_canary):
            return False
        return not (self.failure or self.problem or self.was_healthy_after(self.chosen_at))

    @property
    def is_queued(self) -> bool:
        """Whether it's waiting for its turn to restart."""
        reports = (process.latest for process in self.processes.values() if process.latest)
        return any(latest.process.report.turn == WAITING for latest in reports)

    @property
    def is_exempt(self) -> bool:
        """Whether the rollout ignores this instance's failures, as they began before the change."""
        return self.blame in (Blame.NEVER_HEALTHY, Blame.OLD_FAILURE)

    @property
    def is_unrepaired(self) -> bool:
        """Whether it's a canary in a repair and hasn't been healthy with the change yet."""
        return self.is_canary and self.blame is Blame.OLD_FAILURE

    @property
    def exceeds_failure_limit(self) -> bool:
        """Whether the instance has failed or crashed too often to count as healthy again."""
        return self.crashes > CRASHES_MAX or self.failures > FAILURES_MAX

    @property
    def problem(self) -> Failure | None:
        """The first failure that any of its processes currently reports, or None."""
        return next(
            (process.problem for process in self.processes.values() if process.problem), None
        )

    def is_available(self, now: float) -> bool:
        """Return whether the instance has reported recently and isn't failing.

        Unlike :meth:`is_healthy`, this doesn't require a passing health check.
        """
        is_fresh = any(
            now - process.heard_at < FRESH_SECONDS for process in self.processes.values()
        )
        return (is_fresh or now < self.expected_until) and not (self.failure or self.problem)

    def is_healthy(self, now: float) -> bool:
        """Return whether the instance is available and has passed a health check."""
        return bool(self._passed) and self.is_available(now)

    def was_healthy_after(self, since: float, *, with_change: bool = True) -> bool:
        """Return whether every process that existed at ``since`` has reported healthy after it.

        At least one healthy report is required, and newer processes must not be failing.

        :param with_change: only count reports from processes that are running the change.
        """

        def has_passed(process: ProcessStatus) -> bool:
            return process.passed_at >= since and (process.has_change or not with_change)

        for process in self.processes.values():
            if not has_passed(process) and (process.joined_at <= since or process.problem):
                return False
        # A prefork parent never runs the health check, so it can't vouch for workers that are
        # restarting or haven't passed their first check yet.
        return any(
            has_passed(process) and not (self.has_checked_workers and process.is_unchecked_parent)
            for process in self._passed
        )

    def has_reverted_after(self, since: float) -> bool:
        """Return whether it's back on the stored values and reported healthy after ``since``."""
        rejects = any(
            process.latest and process.latest.process.report.rejected
            for process in self.processes.values()
        )
        is_healthy = self.was_healthy_after(since, with_change=False)
        return is_healthy and not (self.has_change or rejects)

    def was_healthy_for(self, seconds: float) -> bool:
        """Return whether the instance has been healthy for ``seconds``.

        For a canary, only the time since it applied the change counts.
        """
        since = max(self.healthy_at, self.changed_at if self.is_canary else NEVER)
        return self.was_healthy_after(since + seconds, with_change=self.is_canary)

    def rank(self, now: float) -> tuple[bool, bool, int, str]:
        """Return a sort key that puts the best canary candidates first.

        In order of importance, prefer instances with no failures, a health check, and a recent
        report.
        """
        silent_seconds = max(
            (now - process.heard_at for process in self.processes.values()), default=0
        )
        has_failed = self.is_exempt or self.failures > 0
        return has_failed, not self.has_health_check, int(silent_seconds), self.name

    # --- process events

    def add_process(self, key: bytes, joined_at: float, now: float) -> None:
        """Start tracking the process whose hashed ID is ``key``."""
        self.processes[key] = ProcessStatus(joined_at, now)
        self.died_while_exempt = False

    def read_report(
        self,
        key: bytes,
        latest: LatestReport,
        problem: Failure | None,
        now: float,
        *,
        has_change: bool,
    ) -> None:
        """Record a process's latest report, along with the fleet's interpretation of it."""
        process = self.processes[key]
        report = latest.process.report
        if process.latest is None:
            self.has_health_check |= report.check is not None
            self.restarts |= report.restarts
            self.start_period = min(report.start_period, START_PERIOD_SECONDS_MAX)
        self.has_checked_workers |= report.worker and report.check is not None
        if process.has_change and not has_change:  # it lost contact and fell back to old values
            self.changed_at = math.inf
            self.chosen_at = now
        process.latest = latest
        process.reported_at = now - latest.age_seconds
        process.heard_at = now - latest.silent_seconds
        process.has_change = has_change
        process.problem = problem
        # Without a health check, the report itself counts as a pass.
        seconds_since_pass = 0.0 if report.check is None else report.check.passed
        process.passed_at = (
            NEVER
            if seconds_since_pass is None or problem
            else process.reported_at - seconds_since_pass
        )

    def expect_worker(self, ended: ProcessStatus) -> None:
        """Keep the instance present while its parent process respawns the ``ended`` worker."""
        until = ended.heard_at + WORKER_RESPAWN_SECONDS + self.start_period
        self.expected_until = max(self.expected_until, until)
        if ended.passed_at > NEVER and ended.latest and not ended.latest.process.report.stopped:
            self.recycled = ended

    def end_process(self, key: bytes) -> None:
        """Remove a process that exited, crashed, or stopped reporting."""
        process = self.processes.pop(key)
        self.ended_at = process.reported_at
        if self.is_unrepaired and process.problem:  # a liveness probe may have stopped it
            self.died_while_exempt = True

    def forget_process(self, key: bytes) -> None:
        """Remove a process that no longer uses the keys, or whose last report is gone."""
        del self.processes[key]

    def update_presence(self, now: float) -> None:
        """Update ``is_present``. A canary that shuts down without failing loses its role."""
        self.is_present = bool(self.processes) or now < self.expected_until
        if not self.is_present:
            self.changed_at = self.healthy_at = math.inf
            self.recycled = None
            if not (self.failure or (self.is_unrepaired and self.died_while_exempt)):
                self.role = CanaryRole.NONE

    # --- role and health events

    def mark_previously_healthy(self) -> None:
        """Count this instance's failures, since it was healthy before the first evaluation."""
        if self.blame is Blame.NEW:
            self.blame = Blame.COUNTS

    def exempt(self) -> None:
        """Ignore failures until the instance is healthy with the change or is a first canary."""
        self.blame = Blame.OLD_FAILURE

    def mark_in_other_rollout(self, until: float) -> None:
        """Attribute failures to another rollout until ``until`` plus the start period."""
        self.in_other_rollout_until = until + self.start_period

    def inherit_failures(self, replaced: "TrackedInstance") -> None:
        """Take over the failure counts of the dead instance that this one replaces."""
        self.failures = replaced.failures
        self.crashes = replaced.crashes
        self.reporter = replaced.reporter
        self.failed_at = replaced.failed_at

    def choose(self, role: CanaryRole, now: float) -> None:
        """Make this instance a canary.

        A first canary's failures always count, even if it was failing before.
        """
        self.role = role
        self.chosen_at = now
        self.in_other_rollout_until = NEVER
        if role is CanaryRole.FIRST:
            self.blame = Blame.COUNTS

    def fail(self, failure: Failure, now: float, *, is_exposed: bool) -> bool:
        """Record a failure and return whether it counts against the rollout.

        :param is_exposed: whether the instance may have received the change.
        """
        self.healthy_at = math.inf
        self.recycled = None
        if self.blame is Blame.NEW:
            self.blame = Blame.COUNTS if is_exposed else Blame.NEVER_HEALTHY
        if self.is_exempt or now < self.in_other_rollout_until:
            return False
        if not self.failure:
            self.failures = (
                self.failures + 1 if now - self.failed_at < FAILURE_WINDOW_SECONDS else 1
            )
            self.failure = failure
            self.reporter = failure.accessor
            self.failed_at = now
        return True

    def crash(
        self, process: ProcessStatus, failure: Failure, now: float, *, is_exposed: bool
    ) -> None:
        """Record a process crash. Processes that die together count as a single crash."""
        is_new_crash = not (self.failure and self.crashes) or process.joined_at > self.crashed_at
        if self.fail(failure, now, is_exposed=is_exposed) and is_exposed and is_new_crash:
            self.crashes = self.crashes + 1
            self.crashed_at = process.reported_at
        self.died_while_exempt = self.is_exempt

    def assess(self, now: float, *, is_exposed: bool) -> None:
        """Update the instance's health from the last reports of its processes."""
        processes = self.processes.values()
        # changed_at and healthy_at are infinite until they're set, so "> now" means "not yet".
        if self.changed_at > now and any(process.has_change for process in self._passed):
            lagging = (process for process in processes if not process.has_change)
            if all(process.joined_at > self.chosen_at for process in lagging):
                self.changed_at = now
        if problem := self.problem:
            self.fail(problem, now, is_exposed=is_exposed)
            return
        if self.healthy_at > now and self._passed:
            self.healthy_at = now
        if self.blame is Blame.OLD_FAILURE:
            if self.was_healthy_after(self.changed_at):
                self.blame = Blame.COUNTS
        elif self.healthy_at <= now:
            self.blame = Blame.COUNTS
        if (
            self.failure
            and not self.exceeds_failure_limit
            and self.was_healthy_for(RECOVERY_SECONDS)
        ):
            self.failure = None


def summarize_names(instances: Sequence[TrackedInstance]) -> Names:
    """Return the first few instance names and a count of the rest."""
    first = tuple(instance.name for instance in instances[:NAMES_MAX])
    return Names(first, len(instances) - len(first))
