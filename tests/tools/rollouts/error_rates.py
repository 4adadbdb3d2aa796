"""Measures how often error rates abort good and bad changes in fleets under traffic."""

from collections.abc import Iterable
from typing import NamedTuple

from service.domain.rollouts import CauseKind
from tests.tools.rollouts.scenario import FAULTS, Scenario, Traffic
from tests.tools.rollouts.world import World

GOOD = Scenario((10,), "1,25%", bake=120, confirm=120, traffic=Traffic(1, 0.01, 0.01))
BAD = GOOD._replace(traffic=Traffic(1, 0.01, 0.2))
_DISRUPTIONS = (*FAULTS, "recycling")


class Case(NamedTuple):
    """A scenario, and the percentage of its rollouts that error rates must and may abort."""

    scenario: Scenario
    percent_min: int = 0
    percent_max: int = 100

    def allows(self, aborted: int, total: int) -> bool:
        """Return whether ``aborted`` out of ``total`` rollouts meets the target."""
        return self.percent_min * total <= 100 * aborted <= self.percent_max * total


CASES = {
    "good": Case(GOOD, percent_max=1),
    "bad": Case(BAD, percent_min=95),
    "good-with-faults": Case(GOOD._replace(workers=3, events=_DISRUPTIONS), percent_max=1),
    "bad-with-faults": Case(BAD._replace(workers=3, events=_DISRUPTIONS), percent_min=95),
    # These two are known limitations, so they have no target.
    "slightly-bad": Case(GOOD._replace(traffic=Traffic(1, 0.01, 0.05))),
    "bad-with-low-traffic": Case(GOOD._replace(traffic=Traffic(0.1, 0.01, 0.2))),
}


def aborted_seeds(scenario: Scenario, seeds: Iterable[int]) -> list[int]:
    """Run a scenario once per seed, and return the seeds for which error rates aborted it."""
    aborted = []
    for seed in seeds:
        world = World(scenario._replace(seed=seed))
        cause = world.roll_out().cause
        if cause and cause.kind is CauseKind.ERROR_RATE:
            assert not world.cluster.rollout.written, f"seed {seed} was reverted after promotion"
            aborted.append(seed)
    return aborted


def measure(name: str, start: int, count: int) -> bool:
    """Print how many rollouts of a case were aborted, and return whether that meets its target."""
    case = CASES[name]
    aborted = len(aborted_seeds(case.scenario, range(start, start + count)))
    target = f"{case.percent_min}% to {case.percent_max}%"
    print(f"{name}: {aborted} of {count} aborted (target {target}, first seed {start})", flush=True)
    return case.allows(aborted, count)
