"""Evaluates a drill, which sends a deliberately bad change to one instance to test its checks.

A drill has two phases:

1. *Canary phase.* The instance runs the change until something detects a failure. That failure is
   called the *finding*.
2. *Recovery.* The instance returns to the stored values and must become healthy again. If a gate
   caught the change, it must now pass on the same instance after a full bake time. These *control*
   runs show that the gate doesn't always fail.

The drill is inconclusive if other instances fail too, or if the health check keeps failing on the
stored values.
"""

import math
from collections.abc import Sequence

from msgspec.structs import replace

from service.domain.rollouts import (
    CanaryRole,
    Cause,
    CauseKind,
    FailureKind,
    Names,
    Progress,
    Wait,
    WaitKind,
)
from service.features.instances.model import CanaryStatus
from service.features.rollouts.evaluation import failures
from service.features.rollouts.evaluation.error_rates import ErrorRates
from service.features.rollouts.evaluation.fleet import Fleet, FleetSnapshot
from service.features.rollouts.evaluation.gates import Gate, first_pending, gate_failure
from service.features.rollouts.evaluation.instance import TrackedInstance
from service.features.rollouts.evaluation.stages import step_timeout_seconds
from service.features.rollouts.rows import Drill, Rollout

RECOVERY_GRACE_SECONDS = 5.0
"""About how long it takes to fail three health checks after the start period. An instance that
needs longer to recover would have been reported as unhealthy with a good change, too.
"""


class DrillEvaluator:
    """The state machine for one drill. A new leader restarts the current phase's timer.

    :param started_at: when the drill started, on the same clock as ``now``.
    :ivar progress: the replicated progress.
    :ivar finding: the detected failure, or None during the canary phase. This is also replicated.
    """

    def __init__(
        self,
        rollout: Rollout,
        drill: Drill,
        fleet: Fleet,
        error_rates: ErrorRates,
        *,
        started_at: float,
        now: float,
    ) -> None:
        self.progress = rollout.progress or Progress(rollout.bake_ms)
        self.finding = drill.finding
        self._rollout = rollout
        self._canary_id = drill.instance
        self._names = Names(tuple(canary.name for canary in rollout.chosen))
        self._fleet = fleet
        self._error_rates = error_rates
        self._bake_seconds = rollout.bake_ms / 1000
        self._phase_started_at = now
        self._recovered_at = math.inf
        # A new leader assumes that the instance dropped the change right after the finding.
        self._had_change_at = started_at + drill.detection_ms / 1000
        self._recovers_slowly = False

    def evaluate(self, snapshot: FleetSnapshot) -> Cause | None:
        """Return the reason to end the drill, or None to continue.

        Call :meth:`Fleet.observe` with the same snapshot first.
        """
        result = (
            self._run_recovery_phase(snapshot, self.finding)
            if self.finding
            else self._run_canary_phase(snapshot)
        )
        if isinstance(result, Cause):
            return result
        total = len(self._fleet.running_instances())
        self.progress = replace(self.progress, baseline=1, total=total, waiting=result)
        if snapshot.now >= self._phase_started_at + step_timeout_seconds(
            self._fleet, self._bake_seconds
        ):
            return Cause(CauseKind.OVERDUE, wait=result)
        return None

    def recovered(self) -> list[bytes]:
        """Return a list with the canary's ID if it has recovered, or else an empty list."""
        return [self._canary_id] if self._recovered_at < math.inf else []

    def _run_canary_phase(self, snapshot: FleetSnapshot) -> Cause | Wait:
        fleet = self._fleet
        instance = fleet.instances.get(self._canary_id)
        gates = self._gates(self._rollout.gates, snapshot)
        excess = self._error_rates.excess()
        if instance and instance.failure and (cause := self._reported_failure(instance, snapshot)):
            self.finding = cause
        elif excess:
            self.finding = excess.cause()
        else:
            self.finding = gate_failure(gates)
        if self.finding:
            self._error_rates.complete_step(excess)
            self._phase_started_at = self._had_change_at = snapshot.now
            return Wait(WaitKind.RECOVERY, self._names)
        if failing := failures.over_threshold(fleet):
            return failures.cause(failing, fleet, is_written=False)
        if instance is None:
            return Wait(WaitKind.REPORT, self._names)
        if fleet.eligible([instance]):  # the canary was stopped and has restarted
            instance.choose(CanaryRole.FIRST, snapshot.now)
        baked_at = instance.changed_at + self._bake_seconds
        if not instance.was_healthy_after(baked_at) or self._error_rates.is_undecided():
            return Wait(WaitKind.BAKE if instance.has_change else WaitKind.APPLY, self._names)
        gate_statuses = tuple(gate.status for gate in gates)
        unnoticed = Cause(CauseKind.UNNOTICED, instance.name, gates=gate_statuses)
        return first_pending(gates, snapshot.now - baked_at) or unnoticed

    def _reported_failure(self, instance: TrackedInstance, snapshot: FleetSnapshot) -> Cause | None:
        """Return the finding for a failing instance, if it reported the failure with the change."""
        cause = failures.cause([instance], self._fleet, is_written=False)
        failure = cause.failure
        if failure and failure.stops:  # only stops with the change are counted
            return cause
        canary_status = self._failed_canary_status(snapshot)
        if not (failure and canary_status):
            return None
        if canary_status.crashed:
            return replace(cause, failure=replace(failure, kind=FailureKind.CRASHED))
        # Only blame the restart if the instance hasn't been healthy since. A later failure could
        # have happened with a reload alone.
        if canary_status.restarted and instance.changed_at == math.inf:
            return replace(cause, kind=CauseKind.FAILED_AFTER_RESTART)
        return cause

    def _failed_canary_status(self, snapshot: FleetSnapshot) -> CanaryStatus | None:
        """Return what a failing process of the instance reported about this drill, if any did."""
        reports = (latest.process.report for latest in snapshot.processes.values())
        statuses = (
            report.trial
            for report in reports
            if report.trial and int(report.trial.rollout) == self._rollout.id
            if report.instance_id == self._canary_id
            if report.trial.rejected or report.is_failing or report.crash
        )
        return next(statuses, None)

    def _run_recovery_phase(self, snapshot: FleetSnapshot, finding: Cause) -> Cause | Wait:
        gates = self._gates([gate.name for gate in finding.gates], snapshot)
        if failure := gate_failure(gates):
            return replace(failure, kind=CauseKind.CONTROL_FAILED)
        instances = self._fleet.instances
        if others := [
            other for other in instances.values() if other.failure and other.id != self._canary_id
        ]:
            return failures.cause(others, self._fleet, is_written=False)
        instance = instances.get(self._canary_id)
        if instance is None or not instance.has_reverted_after(self._phase_started_at):
            if instance and finding.failure and finding.failure.kind is FailureKind.UNHEALTHY:
                self._check_recovery_time(instance, snapshot.now)
            self._recovered_at = math.inf
            return Wait(WaitKind.RECOVERY, self._names)
        if self._recovers_slowly:
            return Cause(CauseKind.CONTROL_FAILED, instance.name)
        self._recovered_at = min(self._recovered_at, snapshot.now)
        baked_at = self._recovered_at + self._bake_seconds
        recovered = Cause(CauseKind.RECOVERED, instance.name)
        return first_pending(gates, snapshot.now - baked_at) or recovered

    def _check_recovery_time(self, instance: TrackedInstance, now: float) -> None:
        """Note whether the health check is still failing a start period after the switch back."""
        if instance.has_change:
            self._had_change_at = now
        deadline = self._had_change_at + instance.start_period + RECOVERY_GRACE_SECONDS
        self._recovers_slowly |= any(
            process.problem and process.reported_at >= deadline
            for process in instance.processes.values()
        )

    def _gates(self, names: Sequence[str], snapshot: FleetSnapshot) -> list[Gate]:
        rollout = self._rollout
        return [
            Gate(name, rollout.prefix, snapshot.gates, rollout.id, is_control=bool(self.finding))
            for name in names
        ]
