"""Tracks whether one application instance is healthy or failing during a rollout.

Every instance that uses a key of the rollout is a *witness*, even if it has not received the
change. This module does no I/O. All times are seconds on the leader's monotonic clock.
"""

import math
from dataclasses import dataclass, field

from service.domain.rollouts import Standing, TrialRole, WitnessRecord
from service.features.clients.states import LatestReport

NEVER = -math.inf
FRESH_SECONDS = 15.0
"""A process that has been silent for longer may have crashed, so it is not chosen."""
RECOVERY_SECONDS = 60.0
"""An instance is failing until it has been healthy for this time."""
WORKER_SECONDS = 10.0
"""The time in which a parent replaces its last worker."""
CRASHES_MAX, FAILURES_MAX = 1, 2
"""More crashes with the change, or more failures of any kind, are not chance."""
FORGIVEN_SECONDS = 1800.0
"""Failures that lie further apart don't add up."""


@dataclass(slots=True)
class ProcessStatus:
    """The health of a running client process during a rollout, derived from its last report.

    :ivar joined_at: when its first known report arrived.
    :ivar heard_at: when its last report arrived, moved later by any outage of the receiving node.
    :ivar seen: its last report; None if only an earlier leader has seen the process.
    :ivar passed_at: when it was last known to be healthy; ``NEVER`` if it has failed since.
    :ivar problem: a phrase such as "rejected the change"; empty if all is well.
    """

    joined_at: float
    heard_at: float
    seen: LatestReport | None = None
    reported_at: float = NEVER
    passed_at: float = NEVER
    has_change: bool = False
    problem: str = ""

    def signed(self, text: str) -> str:
        """Append the accessor of the process's token to a text, so false reports can be traced."""
        return self.seen.signed(text) if self.seen else text


@dataclass(slots=True, eq=False)
class Witness:
    """An application instance that uses a rollout's keys, with its processes and its health.

    For the first fields, see :class:`service.domain.rollouts.WitnessRecord`.

    :ivar processes: its running processes by their hashed ids, the oldest first.
    :ivar joined_at: when it appeared; ``NEVER`` if it was running at this leader's first
        evaluation.
    :ivar changed_at: when it was first healthy with the change; infinite while it does not run it.
    :ivar healthy_at: since when it is healthy; infinite while it is not.
    :ivar ended_at: the time of the final report of its most recently ended process.
    :ivar expected_until: until when it counts as present without processes, because its parent
        process may be restarting a worker.
    :ivar distracted_until: until when its failures may be due to the trial of another rollout.
    :ivar is_present: False if it has left or is dead.
    """

    id: bytes
    name: str
    group: bytes
    role: TrialRole = TrialRole.NONE
    standing: Standing = Standing.NEW
    failure: str = ""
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
    distracted_until: float = NEVER
    is_present: bool = True
    is_checked: bool = False
    restarts: bool = False
    start_period: float = 0.0

    @classmethod
    def restored(cls, one: WitnessRecord, now: float) -> "Witness":
        """Rebuild an instance from the record that a leader has stored. All timers begin again."""
        processes = {one.process: ProcessStatus(NEVER, now)} if one.process else {}
        kept = one.role, one.standing, one.failure, one.failures, one.crashes
        witness = cls(one.id, one.name, one.group, *kept, processes, chosen_at=now, failed_at=now)
        if one.role and not (one.process or one.failure):  # it is between two workers
            witness.expected_until = now + WORKER_SECONDS
        return witness

    @property
    def record(self) -> WitnessRecord:
        """The part of this instance's state that is replicated, so a new leader can continue."""
        kept = self.role, self.standing, self.failure, self.failures, self.crashes
        return WitnessRecord(self.id, self.name, self.group, next(iter(self.processes), b""), *kept)

    @property
    def is_excused(self) -> bool:
        """Whether the rollout ignores this instance's failures, as they began before the change."""
        return self.standing in (Standing.SICK, Standing.OLD_FAILURE)

    @property
    def is_hopeless(self) -> bool:
        """Whether the instance has failed or crashed too often to count as healthy again."""
        return self.crashes > CRASHES_MAX or self.failures > FAILURES_MAX

    @property
    def problem(self) -> str:
        """The first problem that a process of this instance now reports; empty if there is none."""
        return next((one.signed(one.problem) for one in self.processes.values() if one.problem), "")

    def can_begin(self, now: float) -> bool:
        """Whether the instance has reported recently and has no problem.

        Unlike :meth:`is_healthy`, this does not require that a health check has passed.
        """
        is_fresh = any(now - one.heard_at < FRESH_SECONDS for one in self.processes.values())
        return (is_fresh or now < self.expected_until) and not (self.failure or self.problem)

    def is_healthy(self, now: float) -> bool:
        """Whether the instance has passed a health check, reported recently, and has no problem."""
        return any(one.passed_at > NEVER for one in self.processes.values()) and self.can_begin(now)

    def was_healthy_after(self, moment: float, *, with_change: bool = True) -> bool:
        """Whether each process that this instance had at ``moment`` has reported good health since
        then.

        :param with_change: count only the reports of processes that run the rollout's change.
        """
        has_evidence = False
        for one in self.processes.values():
            if one.passed_at >= moment and (one.has_change or not with_change):
                has_evidence = True
            elif one.joined_at <= moment or one.problem:
                return False
        return has_evidence

    def choose(self, role: TrialRole, now: float) -> None:
        """Select this instance to try the change.

        If it is the first of its group, its failures count even if it was failing before.
        """
        self.role, self.chosen_at, self.distracted_until = role, now, NEVER
        if role is TrialRole.FIRST:
            self.standing = Standing.COUNTS

    def fail(self, why: str, now: float, *, is_exposed: bool) -> bool:
        """Record a failure of this instance, and return whether it counts against the rollout.

        :param is_exposed: whether the instance may have got the change.
        """
        self.healthy_at = math.inf
        if self.standing is Standing.NEW:
            self.standing = Standing.COUNTS if is_exposed else Standing.SICK
        if self.is_excused or now < self.distracted_until:
            return False
        if not self.failure:
            self.failures = self.failures + 1 if now - self.failed_at < FORGIVEN_SECONDS else 1
            self.failure, self.failed_at = why, now
        return True

    def crash(self, process: ProcessStatus, why: str, now: float, *, is_exposed: bool) -> None:
        """Record the crash of a process. Processes that die together are one crash."""
        is_another = not (self.failure and self.crashes) or process.joined_at > self.crashed_at
        if self.fail(process.signed(why), now, is_exposed=is_exposed) and is_exposed and is_another:
            self.crashes, self.crashed_at = self.crashes + 1, process.reported_at

    def assess(self, now: float, *, is_exposed: bool) -> None:
        """Update the instance's health from the last reports of its processes."""
        processes = self.processes.values()
        if self.changed_at > now and any(x.has_change and x.passed_at > NEVER for x in processes):
            lagging = (one for one in processes if not one.has_change)
            if all(one.joined_at > self.chosen_at for one in lagging):
                self.changed_at = now
        if problem := self.problem:
            self.fail(problem, now, is_exposed=is_exposed)
            return
        if self.healthy_at > now and any(one.passed_at > NEVER for one in processes):
            self.healthy_at = now
        if self.standing is Standing.OLD_FAILURE:
            if self.was_healthy_after(self.changed_at):
                self.standing = Standing.COUNTS
        elif self.healthy_at <= now:
            self.standing = Standing.COUNTS
        if self.failure and not self.is_hopeless and self.has_lasted(RECOVERY_SECONDS):
            self.failure = ""

    def has_lasted(self, seconds: float) -> bool:
        """Whether the instance has been healthy for ``seconds``.

        If it was chosen to try the change, only the time since it applied the change counts.
        """
        since = max(self.healthy_at, self.changed_at if self.role else NEVER)
        return self.was_healthy_after(since + seconds, with_change=bool(self.role))

    def rank(self, now: float) -> tuple[bool, bool, int, str]:
        """Return a sort key that puts the best instances for a trial first.

        These have not failed, have a health check, and have reported recently.
        """
        silent_seconds = max((now - one.heard_at for one in self.processes.values()), default=0)
        has_failed = self.is_excused or self.failures > 0
        return has_failed, not self.is_checked, int(silent_seconds), self.name
