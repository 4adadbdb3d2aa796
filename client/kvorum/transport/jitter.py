"""Random delays, which keep clients from acting at the same moment."""

from random import SystemRandom


def jitter(low: float, high: float) -> float:
    """Return a number in this range. The program's own, possibly seeded generator is not used."""
    return SystemRandom().uniform(low, high)
