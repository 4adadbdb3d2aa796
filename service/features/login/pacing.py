"""Limits how often each identity may log in or out at one worker."""

from collections import OrderedDict
from time import monotonic

from service.api.native.problems import Problem
from service.features.login.problems import RETRY_SOON

IDENTITIES_MAX = 10_000


class Pace:
    """A token bucket for each of the most recent identities.

    :param what: names the requests in the error message.
    """

    def __init__(self, what: str, *, burst: int, per_second: float) -> None:
        self._what = what
        self._burst = burst
        self._per_second = per_second
        self._full_at: OrderedDict[str, float] = OrderedDict()

    def spend(self, accessor: str) -> None:
        """Count a request; raise ``Problem`` with status 429 if the identity's bucket is empty."""
        now = monotonic()
        full_at = max(now, self._full_at.get(accessor, now))
        if (full_at - now) * self._per_second > self._burst - 1:
            limit = f"{self._burst} {self._what} at once, and then {self._per_second:g} a second"
            raise Problem(429, f"an identity may have {limit}", RETRY_SOON)
        self._full_at[accessor] = full_at + 1 / self._per_second
        self._full_at.move_to_end(accessor)
        if len(self._full_at) > IDENTITIES_MAX:
            self._full_at.popitem(last=False)
