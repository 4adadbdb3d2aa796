"""The values that a rollout tests on a process, and how long the process may keep them."""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from kvorum.live.prefixes import Snapshot


@dataclass(frozen=True, eq=False)
class Candidate:
    """The values that a rollout is testing on this process before writing them to the store.

    Candidates are compared by identity, so values that are sent again get another chance.

    :ivar base: the minimum index of a snapshot that these values can be applied to.
    :ivar keys: the new values by full key name, with None for deletions.
    :ivar is_first: whether this instance is its group's first canary.
    """

    rollout: str
    base: int
    keys: Mapping[str, bytes | None] = field(repr=False)
    is_first: bool = False

    def apply_to(self, stored: Snapshot) -> Snapshot:
        """Return a copy of the snapshot ``stored`` with the rollout's changes applied."""
        keys = {**stored.keys, **self.keys}
        return replace(
            stored, keys={key: value for key, value in keys.items() if value is not None}
        )


class Lease(NamedTuple):
    """Permission to run canary values until a monotonic time, unless the cluster renews it."""

    candidate: Candidate | None
    until: float


NO_LEASE = Lease(None, math.inf)
