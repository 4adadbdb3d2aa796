"""Checks good, bad, and manually aborted rollouts while instances restart."""

from tests.tools.chaos.record import Guarantee
from tests.tools.chaos.workloads.fleet import Fleet, Pair
from tests.tools.chaos.workloads.rollout_series import TICK_SECONDS, Kind, RolloutSeries

RESTART_SECONDS = 20
"""The mean time between two restarts."""


class Rollouts(RolloutSeries):
    """The workload for :attr:`Guarantee.ROLLOUTS`."""

    PREFIX = "chaos/rollouts/"
    PROMISE = Guarantee.ROLLOUTS
    KINDS = Kind.ABORTED, Kind.GOOD, Kind.INVALID, Kind.REGRETTED, Kind.UNHEALTHY, Kind.GOOD
    NEEDED = ("withdrawn",)

    def _set_up(self) -> None:
        self._fleet = Fleet(self._run, self.PREFIX, self._changed, self._is_healthy)
        self._stack.enter_context(self._fleet).start()

    def _tick(self) -> None:
        if not self._run.ended.is_set() and self._rng.random() < TICK_SECONDS / RESTART_SECONDS:
            name = self._rng.choice(list(self._fleet.instances))
            self._seen_by[self._fleet.restart(name).number].add(name)

    def _without(self, number: int) -> list[str]:
        return self._fleet.without(number)

    def _is_healthy(self, settings: Pair) -> bool:
        return self._kinds.get(settings.number) is not Kind.UNHEALTHY
