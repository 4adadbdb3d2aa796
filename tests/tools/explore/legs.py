"""The legs of an exploration: what each one is to do, and what became of it."""

from collections import Counter
from typing import NamedTuple

from tests.tools.explore.search import Outcome


class Leg(NamedTuple):
    """What one process does at a time.

    :param seed: of the walks; 0 for breadth-first.
    :param states: how many distinct ones to look for.
    """

    part: str
    seed: int
    states: int
    bounds: dict[str, int]
    mutant: str = ""
    seconds: float = float("inf")


class Report(NamedTuple):
    """What became of a leg."""

    leg: Leg
    outcome: Outcome
    tried: Counter[str]
    seconds: float
    cpu_s: float = 0.0

    def text(self) -> str:
        """A line for people."""
        name = f"{self.leg.part} {'walk ' + str(self.leg.seed) if self.leg.seed else 'breadth'}"
        count, ended = len(self.outcome.seen), ", all there are" if self.outcome.exhausted else ""
        return (
            f"{name:<28} {count:>10,} distinct, depth {self.outcome.depth:>3}, {self.seconds:6.1f}"
            f" s, {count / self.seconds:>8,.0f}/s{ended}"
        )
