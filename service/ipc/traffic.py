"""The durations of the requests that a web worker has served."""

from collections import Counter
from typing import Annotated

import msgspec

BOUNDS_SECONDS = tuple(
    float(f"{digits}e{power}")
    for power in range(-5, 2)
    for digits in (1, 1.25, 1.5, 2, 2.5, 3, 4, 5, 6, 8)
)
"""The upper limits of the buckets for the durations of requests. One more bucket has no limit."""
Histogram = dict[Annotated[int, msgspec.Meta(ge=0, le=len(BOUNDS_SECONDS))], int]
"""The number of requests in each bucket that is not empty, by the number of the bucket."""


class Traffic(msgspec.Struct, array_like=True, frozen=True):
    """Histograms of the durations of read and write requests in one sampling interval."""

    reads: Histogram = {}
    writes: Histogram = {}

    def plus(self, other: "Traffic") -> "Traffic":
        """Return the sum of these histograms and those of ``other``."""
        return Traffic(
            dict(Counter(self.reads) + Counter(other.reads)),
            dict(Counter(self.writes) + Counter(other.writes)),
        )
