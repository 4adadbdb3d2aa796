"""Tracking of the canary values that a rollout has assigned to this process.

The cluster sends these values in its responses to status reports. They work like a lease, expiring
unless later responses renew them.
"""

import math
import time
from base64 import b64decode
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from kvorum.formats.values import tag_value
from kvorum.history.records import decoding
from kvorum.live.errors import Invalid
from kvorum.live.prefixes import Snapshot

_NEXT_SECONDS_MIN = 0.05


@dataclass(eq=False)
class Candidate:
    """The values that a rollout is testing on this process before writing them to the store.

    :ivar base: the minimum index of a snapshot that these values can be applied to.
    :ivar keys: the new values by full key name, with None for deletions.
    :ivar is_first: whether this instance is its group's first canary.
    :ivar until: the monotonic time at which the values expire unless they're renewed.
    :ivar problem: why this process rejected the values, if it did.
    """

    rollout: str
    base: int
    keys: Mapping[str, bytes | None] = field(repr=False)
    is_first: bool = False
    until: float = 0.0
    problem: Invalid | None = None

    @property
    def has_expired(self) -> bool:
        """Whether the cluster failed to renew these values in time."""
        return time.monotonic() >= self.until

    def apply_to(self, stored: Snapshot) -> Snapshot:
        """Return a copy of the snapshot ``stored`` with the rollout's changes applied."""
        keys = {**stored.keys, **self.keys}
        return replace(
            stored, keys={key: value for key, value in keys.items() if value is not None}
        )


class RolloutTracker:
    """The cluster's latest rollout instructions. Only the reporting thread modifies them.

    :param canary_seconds: how long canary values remain valid without being renewed.
    :param changed: called when :attr:`candidate` changes.
    :ivar candidate: the canary values that the process should run, if any.
    :ivar next_seconds: the maximum delay before the next report.
    :ivar has_active_rollout: whether the last response indicated a rollout under the process's
        prefixes. Unlike :attr:`is_watched`, it keeps its value during an outage.
    :ivar index: the index of the newest response. The watcher resets it if the cluster loses data.
    """

    def __init__(
        self, candidate: Candidate | None, canary_seconds: float, changed: Callable[[], None]
    ) -> None:
        self.candidate = candidate
        self.next_seconds = math.inf
        self.has_active_rollout = False
        self.index = 0
        self._canary_seconds = canary_seconds
        self._on_change = changed
        self._cluster = ""

    @property
    def is_watched(self) -> bool:
        """Whether a rollout is monitoring this process."""
        return self.candidate is not None or self.next_seconds < math.inf

    def receive(self, response_body: Mapping[str, Any], cluster: str) -> None:
        """Update the candidate and report interval from a response, unless it's out of date.

        :raises ClientError: if the response is malformed.
        """
        with decoding():
            if (index := response_body.get("Index")) is not None:
                if cluster == self._cluster and int(index) < self.index:
                    return
                self._cluster, self.index = cluster, int(index)
            self.next_seconds = max(_NEXT_SECONDS_MIN, float(response_body.get("Next") or math.inf))
            self.has_active_rollout = self.next_seconds < math.inf
            candidate = (
                self._decode_candidate(assignment)
                if (assignment := response_body.get("Trial"))
                else None
            )
        if candidate is not None:
            candidate.until = time.monotonic() + self._canary_seconds
        self._set_candidate(candidate)

    def on_report_failed(self) -> None:
        """Return to the normal report interval, unless this process is a canary."""
        if self.candidate is None:
            self.next_seconds = math.inf

    def expire(self) -> None:
        """Drop the canary values if they've expired."""
        if self.candidate is not None and self.candidate.has_expired:
            self._set_candidate(None)

    def _decode_candidate(self, assignment: Mapping[str, Any]) -> Candidate | None:
        rollout = str(assignment["Rollout"])
        if self.candidate is not None and self.candidate.rollout == rollout:
            return self.candidate
        if assignment.get("Keys") is None:  # we just expired it; a later response resends the keys
            return None
        keys = {
            str(row["Key"]): None
            if row["New"] is None
            else tag_value(b64decode(row["New"], validate=True), row.get("Flags", 0))
            for row in assignment["Keys"]
        }
        return Candidate(
            rollout, int(assignment.get("Base", 0)), keys, bool(assignment.get("First"))
        )

    def _set_candidate(self, candidate: Candidate | None) -> None:
        if candidate is not self.candidate:
            self.candidate = candidate
            self._on_change()
