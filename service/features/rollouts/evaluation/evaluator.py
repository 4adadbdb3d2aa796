"""Decides whether a rollout advances, waits, or ends.

An :class:`Evaluator` lives in the leader's memory. After a failover, the new leader rebuilds it
from replicated records and restarts the current stage.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from service.domain.rollouts import (
    Cause,
    CauseKind,
    FleetRecord,
    GroupRecord,
    Progress,
    ReadyRecord,
    Remarks,
    RequestCounts,
)
from service.features.rollouts.evaluation import failures
from service.features.rollouts.evaluation.drill import DrillEvaluator
from service.features.rollouts.evaluation.error_rates import ErrorRates
from service.features.rollouts.evaluation.fleet import Fleet, FleetSnapshot, RolloutContext
from service.features.rollouts.evaluation.gates import Gate, gate_failure
from service.features.rollouts.evaluation.groups import Groups
from service.features.rollouts.evaluation.instance import NEVER, TrackedInstance, summarize_names
from service.features.rollouts.evaluation.stages import Pending, Stages, step_timeout_seconds
from service.features.rollouts.rows import CONFIRMING, DONE, UNCONFIRMED, WITHDRAWN, Rollout


class Decision(NamedTuple):
    """A state transition for a rollout.

    :param state: ``confirming`` to promote the change, or a final state.
    :param cause: why the rollout is ending, or None for ``confirming``.
    :param failed: the names of the instances that caused the outcome.
    :param requests: the requests whose error rates were evaluated, if any.
    :param reporters: the accessor IDs of the tokens that reported the instances' failures.
    """

    state: str
    cause: Cause | None = None
    failed: Sequence[str] = ()
    requests: RequestCounts | None = None
    reporters: Sequence[str] = ()


class Evaluator:
    """Evaluates one rollout against instance health, gates, and error rates.

    :param stored: the rollout's replicated instance and group records, by ID.
    :param now: the time of the first evaluation.
    """

    def __init__(
        self,
        rollout: Rollout,
        stored: Mapping[bytes, FleetRecord],
        context: RolloutContext,
        now: float,
    ) -> None:
        started_at = context.started_at
        # A baseline means that an earlier evaluation already recorded the preexisting failures.
        if rollout.progress and rollout.progress.baseline is not None:
            context = context._replace(started_at=NEVER)
        groups = (record for record in stored.values() if isinstance(record, GroupRecord))
        self.fleet = Fleet(context, stored.values(), now)
        self.error_rates = ErrorRates(rollout, self.fleet, now)
        self._groups = Groups(self.fleet, groups)
        self._stages = Stages(rollout, self.fleet, self._groups, now)
        drill = rollout.drill
        self._drill = (
            DrillEvaluator(
                rollout, drill, self.fleet, self.error_rates, started_at=started_at, now=now
            )
            if drill
            else None
        )

    @property
    def progress(self) -> Progress:
        """The progress to replicate, so that a new leader can resume the rollout."""
        return (self._drill or self._stages).progress

    @property
    def finding(self) -> Cause | None:
        """The failure that a drill detected, if any. This is also replicated."""
        return self._drill.finding if self._drill else None

    def records(self) -> dict[bytes, FleetRecord]:
        """Return the group and instance records to replicate, by ID."""
        instances = {id_: instance.record for id_, instance in self.fleet.instances.items()}
        stops = {record.id: record for record in self.fleet.stops.values()}
        ready = {record.id: record for record in map(ReadyRecord, self._ready_ids())}
        return {**self._groups.records, **instances, **stops, **ready}

    def evaluate(self, rollout: Rollout, snapshot: FleetSnapshot) -> Decision | None:
        """Process the latest reports and return a state transition, or None if there isn't one."""
        self.fleet.observe(rollout, snapshot)
        self.error_rates.observe(rollout, snapshot)
        passed_before = self.progress.passed
        if self._drill:
            decision = self._advance_drill(self._drill, snapshot)
        else:
            decision = self._advance(rollout, snapshot)
        if self.progress.passed > passed_before or (decision and decision.state == CONFIRMING):
            self.error_rates.complete_step()
        if decision and decision.requests is None:
            return decision._replace(requests=self.error_rates.evaluated())
        return decision

    def _advance_drill(self, drill: DrillEvaluator, snapshot: FleetSnapshot) -> Decision | None:
        if (cause := drill.evaluate(snapshot)) is None:
            return None
        root_cause = self.finding or cause
        has_failed = root_cause.failure or root_cause.kind is CauseKind.ERROR_RATE
        return Decision(WITHDRAWN, cause, [root_cause.instance] if has_failed else [])

    def _advance(self, rollout: Rollout, snapshot: FleetSnapshot) -> Decision | None:
        gates = [Gate(name, rollout.prefix, snapshot.gates, rollout.id) for name in rollout.gates]
        self._stages.observe(rollout, snapshot, gates)

        if cause := gate_failure(gates):
            return Decision(WITHDRAWN, cause)
        failing = failures.over_threshold(self.fleet)
        recovery_cutoff = snapshot.now - step_timeout_seconds(self.fleet, rollout.bake_ms / 1000)
        if failing and not failures.are_isolated(
            failing, self.fleet, self._groups, recovery_cutoff
        ):
            cause = failures.cause(failing, self.fleet, is_written=bool(rollout.written))
            names = [instance.name for instance in failing]
            reporters = [instance.reporter for instance in failing]
            return Decision(WITHDRAWN, cause, names, reporters=reporters)
        if rollout.promoted and not rollout.written:
            return Decision(CONFIRMING)
        if excess := self.error_rates.excess():
            cause = excess.cause()
            return Decision(WITHDRAWN, cause, [cause.instance], excess.counts)
        if not failing and self.error_rates.is_undecided() and not self._stages.is_timed_out():
            return None
        return self._advance_stage(rollout, failing, gates)

    def _advance_stage(
        self, rollout: Rollout, failing: Sequence[TrackedInstance], gates: Sequence[Gate]
    ) -> Decision | None:
        if pending := self._stages.pause_for(failing[0]) if failing else self._stages.advance():
            return self._time_out(rollout, pending) if self._stages.is_timed_out() else None
        if not rollout.written:
            return Decision(CONFIRMING)
        gate_statuses = tuple(gate.status for gate in gates)
        return Decision(
            DONE, Cause(CauseKind.CONFIRMED, gates=gate_statuses, remarks=self._remarks())
        )

    def _ready_ids(self) -> list[bytes]:
        """Return the IDs of the instances that are ready for gates to check."""
        if not self.progress.gates:
            return []
        if self._drill and self.finding:
            return self._drill.recovered()
        exposed = filter(self.fleet.is_exposed, self.fleet.running_instances())
        return [instance.id for instance in exposed if instance.is_ready]

    def _time_out(self, rollout: Rollout, pending: Pending) -> Decision:
        cause = Cause(CauseKind.OVERDUE, wait=pending.wait)
        blocking = [instance.name for instance in pending.blocking]
        if rollout.written:
            return Decision(UNCONFIRMED, replace(cause, remarks=self._remarks()), blocking)
        return Decision(WITHDRAWN, cause, blocking)

    def _remarks(self) -> Remarks:
        exempt = [instance for instance in self.fleet.instances.values() if instance.is_exempt]
        return Remarks(skipped=self._groups.skipped(), exempt=summarize_names(exempt))
