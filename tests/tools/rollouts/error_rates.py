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


_WEB = Traffic(1, 0.01, 0.01, bots=0.2)
_BURSTY = _WEB._replace(is_bursty=True)
_DENIED = _WEB._replace(error_rate_with_change=0, denied_with_change=1)
_PATTERNS = {
    # The traffic, and the minimum and maximum percentage of rollouts to abort.
    "steady": (_WEB, 0, 1),
    "background-10": (_WEB._replace(error_rate=0.1, error_rate_with_change=0.1), 0, 1),
    "bursty": (_BURSTY, 0, 1),
    "bursty-with-assets": (_BURSTY._replace(assets=10), 0, 1),
    "bursty-with-bots": (_BURSTY._replace(bots=3), 0, 5),
    "bursty-with-scans": (_BURSTY._replace(scans=0.1), 0, 5),
    "all-500": (_WEB._replace(error_rate_with_change=1), 95, 100),
    "all-403": (_DENIED, 95, 100),
    "all-403-with-assets": (_DENIED._replace(assets=10), 95, 100),
    "all-hang": (_WEB._replace(hangs_with_change=True), 95, 100),
    # The rest are only measured.
    "background-40": (_WEB._replace(error_rate=0.4, error_rate_with_change=0.4), 0, 100),
    "half-500": (_WEB._replace(error_rate_with_change=0.5), 0, 100),
    "fifth-500": (_WEB._replace(error_rate_with_change=0.2), 0, 100),
    "half-403": (_WEB._replace(denied_with_change=0.5), 0, 100),
}
CASES = {
    "good": Case(GOOD, percent_max=1),
    "bad": Case(BAD, percent_min=95),
    "good-with-faults": Case(GOOD._replace(workers=3, events=_DISRUPTIONS), percent_max=1),
    "bad-with-faults": Case(BAD._replace(workers=3, events=_DISRUPTIONS), percent_min=95),
    "background-10-with-faults-on-1": Case(
        GOOD._replace(groups=(1,), workers=3, events=_DISRUPTIONS, traffic=Traffic(1, 0.1, 0.1)),
        percent_max=1,
    ),
    # These two are known limitations, so they have no target.
    "slightly-bad": Case(GOOD._replace(traffic=Traffic(1, 0.01, 0.05))),
    "bad-with-low-traffic": Case(GOOD._replace(traffic=Traffic(0.1, 0.01, 0.2))),
} | {
    f"{name}-on-{size}": Case(GOOD._replace(groups=(size,), traffic=traffic), low, high)
    for name, (traffic, low, high) in _PATTERNS.items()
    for size in (1, 10)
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
