"""Collects the request counts with which each group's canaries are compared to their baseline.

Processes report cumulative request counters. The leader adds up their increases in memory,
separately for each group and step, and replicates only the result. Error rates never mark an
instance as failing: outsiders can provoke errors, so nothing here may have an effect after
promotion. See "Error rates" in docs/design/rollouts.md.
"""

import operator
from collections import defaultdict
from functools import reduce
from typing import NamedTuple

from msgspec.structs import replace

from service.domain.rollouts import RequestCounts
from service.features.instances.model import LOST_SECONDS, NO_TRAFFIC, Requests, Traffic
from service.features.instances.states import LatestReport
from service.features.rollouts.evaluation.comparison import Comparison, has_enough_traffic
from service.features.rollouts.evaluation.fleet import Fleet, FleetSnapshot
from service.features.rollouts.evaluation.instance import FRESH_SECONDS, TrackedInstance
from service.features.rollouts.rows import Rollout

HOLD_REPORTS = 3
"""How many report intervals an excess must last, since a canary may report an outage first."""


class _Reading(NamedTuple):
    """A process's counters in the last report that the leader evaluated."""

    sequence: int
    rollout_id: int
    requests: Requests
    seen_at: float


class ErrorRates:
    """Evaluates the error rates of one rollout during its canary phase.

    :ivar completed: the requests that were evaluated in completed steps, or None before the first
        step completes. Only this is replicated, so a new leader recounts the current step.
    """

    def __init__(self, rollout: Rollout, fleet: Fleet, now: float) -> None:
        self.completed = rollout.requests
        self._rollout = rollout
        self._fleet = fleet
        self._now = self._created_at = now
        self._is_active = False
        self._comparisons: dict[bytes, Comparison] = {}
        self._readings: dict[bytes, _Reading] = {}
        self._histories: dict[bytes, Traffic] = {}  # by instance ID

    def observe(self, rollout: Rollout, snapshot: FleetSnapshot) -> None:
        """Count the requests in new reports. The fleet must have observed the same snapshot."""
        self._rollout = rollout
        elapsed_seconds = snapshot.now - self._now
        self._now = snapshot.now
        self._is_active = not (rollout.ignore_error_rates or rollout.written or rollout.finding)
        if not self._is_active:
            self._comparisons.clear()
            self._readings.clear()
            return

        if not self._comparisons:  # a step is starting
            self._read_histories(snapshot)
        for latest in snapshot.processes.values():
            report = latest.process.report
            if report.rollout_id == rollout.id and report.group_id not in self._comparisons:
                self._comparisons[report.group_id] = Comparison(self._now, rollout.bake_ms / 1000)
        for group, comparison in self._comparisons.items():
            self._count_instances(group, comparison, elapsed_seconds)
        for key, latest in snapshot.processes.items():
            if not latest.process.report.requests.is_empty:
                self._count_requests(key, latest)

        # Readings outlive a node's brief absence, so that its reports aren't counted twice.
        self._readings = {
            key: reading
            for key, reading in self._readings.items()
            if self._now - reading.seen_at < LOST_SECONDS
        }
        for comparison in self._comparisons.values():
            comparison.evaluate(self._now)

    def excess(self) -> Comparison | None:
        """Return a comparison that has been over the threshold for long enough to abort, if any."""
        hold_seconds = HOLD_REPORTS * self._rollout.report_interval_seconds
        for comparison in self._comparisons.values():
            if comparison.has_failed(hold_seconds):
                return comparison
        return None

    def is_undecided(self) -> bool:
        """Return whether the step must wait, because an abort may be imminent."""
        bake_seconds = self._rollout.bake_ms / 1000
        return any(
            comparison.is_undecided(bake_seconds) for comparison in self._comparisons.values()
        )

    def evaluated(self) -> RequestCounts | None:
        """Return the requests evaluated so far, or None if error rates never applied.

        Groups and steps with too little traffic are left out. If that leaves nothing, return the
        one with the most unsuccessful requests, so that the outcome can still mention them.
        """
        if not self._is_active:
            return self.completed
        samples = [comparison.counts for comparison in self._comparisons.values()]
        samples.append(self.completed or RequestCounts())
        if sufficient := [counts for counts in samples if has_enough_traffic(counts)]:
            return reduce(operator.add, sufficient)
        worst = max(samples, key=lambda counts: counts.canary_unsuccessful)
        return worst if worst.canary_unsuccessful else RequestCounts()

    def complete_step(self, excess: Comparison | None = None) -> None:
        """Record the result of the current step, and start counting from zero.

        :param excess: the comparison that ended a drill, which is then the whole result.
        """
        self.completed = excess.counts if excess else self.evaluated()
        self._comparisons.clear()

    def _read_histories(self, snapshot: FleetSnapshot) -> None:
        """Remember each instance's traffic without the change, since its workers may not last."""
        totals = defaultdict[bytes, Traffic](Traffic)
        workers = defaultdict[bytes, int](int)
        for latest in snapshot.processes.values():
            process = latest.process
            if process.history and latest.silent_seconds < LOST_SECONDS:
                id_ = process.report.instance_id
                totals[id_] += process.history
                workers[id_] += latest.is_running()
        # Running workers served side by side, while those that exited came before them.
        histories = {
            id_: replace(total, seconds=total.seconds / max(1, workers[id_]))
            for id_, total in totals.items()
        }
        for id_, instance in self._fleet.instances.items():
            if instance.is_canary and id_ in self._histories:
                histories[id_] = self._histories[id_]
        self._histories = histories

    def _count_instances(self, group: bytes, comparison: Comparison, seconds: float) -> None:
        """Record that a group's instances have been serving for another ``seconds``."""
        members = self._fleet.running_instances(group)
        peers = [member for member in members if not member.is_canary]
        canaries = [member for member in members if member.has_change and self._counts(member)]
        histories = [self._histories.get(canary.id, NO_TRAFFIC) for canary in canaries]
        comparison.advance(
            seconds if self._now > comparison.started_at else 0, len(peers), histories
        )

    def _counts(self, instance: TrackedInstance) -> bool:
        """Return whether an instance is a canary whose requests count against the change."""
        is_warming_up = instance.start_period > 0 and instance.changed_at > self._now
        return instance.is_canary and not (instance.is_exempt or is_warming_up)

    def _count_requests(self, key: bytes, latest: LatestReport) -> None:
        """Add a process's new and stuck requests to the canaries, their peers, or neither."""
        process, report = latest.process, latest.process.report
        increase = self._new_requests(key, latest)
        if not (increase or report.requests.stuck):
            return
        comparison = self._comparisons.get(report.group_id)
        instance = self._fleet.instances.get(report.instance_id)
        if comparison is None or instance is None:
            return
        stuck = report.requests.stuck
        if report.rollout_id == self._rollout.id and self._counts(instance):
            side = comparison.canaries
            stuck -= process.checkpoint.stuck  # long polls and streams that predate the change
            failed = increase.failed if increase else 0
            comparison.failures[instance.name, process.accessor] += failed
        elif instance.is_canary or report.rollout_id:  # other rollouts' canaries aren't peers
            return
        else:
            side = comparison.peers
        if increase:
            side.add(increase, self._now)
        if latest.is_running():
            side.add_stuck(max(0, stuck))

    def _new_requests(self, key: bytes, latest: LatestReport) -> Requests | None:
        """Return a process's uncounted requests, if it served them all with its current values."""
        process = latest.process
        report = process.report
        previous = self._readings.get(key)
        if previous and report.sequence <= previous.sequence:
            self._readings[key] = previous._replace(seen_at=self._now)
            return None
        self._readings[key] = _Reading(
            report.sequence, report.rollout_id, report.requests, self._now
        )

        checkpoint_age = latest.age_seconds + process.received_at - process.checkpoint_at
        if previous and previous.rollout_id == report.rollout_id:
            previous_counts = previous.requests
        elif checkpoint_age < FRESH_SECONDS and self._now > self._created_at:
            previous_counts = process.checkpoint
        else:
            return None

        return report.requests.since(previous_counts)
