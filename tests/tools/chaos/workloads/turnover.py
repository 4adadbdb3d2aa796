"""Checks that replacing instances during a rollout can't bypass the bake time.

Every other change has a one-hour bake time, and its canary is repeatedly replaced. The change may
move to a new canary, but must never be on two running instances at once.
"""

from contextlib import suppress

from kvorum import ClientError
from tests.tools.chaos.record import Guarantee, Step
from tests.tools.chaos.run import Run
from tests.tools.chaos.workloads.fleet import INSTANCES, Fleet, Pair
from tests.tools.chaos.workloads.rollout_series import Kind, Rollout, RolloutSeries

LEAVE_SECONDS = (5, 9)
REPLACED = "first instances replaced"


class Turnover(RolloutSeries):
    """The workload for :attr:`Guarantee.TURNOVER`."""

    PREFIX = "chaos/turnover/"
    PROMISE = Guarantee.TURNOVER
    KINDS = Kind.ABORTED, Kind.GOOD
    NEEDED = REPLACED, "done"
    STEPS = "75%", "100%"  # the first step needs two instances, even just after one has left

    def __init__(self, run: Run) -> None:
        super().__init__(run)
        self._fleet = Fleet(run, self.PREFIX, self._changed)
        self._left: set[str] = set()
        self._leave_at = 0.0

    def _set_up(self) -> None:
        self._stack.enter_context(self._fleet).start()
        self._leave_at = self._run.now() + max(LEAVE_SECONDS)

    def _tick(self) -> None:
        instances = self._fleet.instances
        if len(instances) < INSTANCES:
            with suppress(ClientError):  # a start needs the cluster
                name = self._fleet.join()
                self._seen_by[instances[name].current.number].add(name)
        elif self._run.now() >= self._leave_at:
            baking = [
                name for name, instance in instances.items() if self._is_unbaked(instance.current)
            ]
            name = self._rng.choice(baking or list(instances))
            self._left.add(name)  # before the cluster can know it
            self._fleet.leave(name)
            self._leave_at = self._run.now() + self._rng.uniform(*LEAVE_SECONDS)

    def _without(self, number: int) -> list[str]:
        return self._fleet.without(number)

    def _is_unbaked(self, settings: Pair) -> bool:
        return self._kinds.get(settings.number) is Kind.ABORTED

    def _changed(self, name: str, old: Pair, new: Pair) -> None:
        super()._changed(name, old, new)
        if not self._is_unbaked(new):
            return
        self._run.checked(self.PROMISE)
        if len(running := sorted(self._seen_by[new.number] - self._left)) > 1:
            now = self._run.now()
            steps = (
                Step(instance, f"is running and received {new}", now, now) for instance in running
            )
            self._violated("A change reached a second instance before any had baked it.", *steps)

    def _should_withdraw(self, rollout: Rollout, kind: Kind) -> bool:
        if kind is Kind.ABORTED:
            is_replaced = len(self._seen_by[int(rollout["Purpose"])]) > 1
            is_enough = is_replaced or (self._run.ended.is_set() and self._evidence[REPLACED])
            return self._rng.random() < (0.3 if is_enough else 0.01)
        # If a fault drops the shutdown report, it looks like a crash and stalls us for minutes.
        return "to recover" in rollout["Waiting"]

    def _judge_outcome(self, rollout: Rollout, kind: Kind, start: Step) -> None:
        super()._judge_outcome(rollout, kind, start)
        if kind is Kind.ABORTED:
            self._evidence[REPLACED] += max(0, len(self._seen_by[int(rollout["Purpose"])]) - 1)
