"""Tracking of the canary values that a rollout has assigned to this process.

The cluster sends these values in its responses to status reports. They work like a lease, expiring
unless later responses renew them.
"""

import math
import time
from base64 import b64decode
from collections.abc import Callable, Mapping
from typing import Any

from kvorum.formats.values import tag_value
from kvorum.history.records import decoding
from kvorum.live.candidate import NO_LEASE, Candidate, Lease

_NEXT_SECONDS_MIN = 0.05


class RolloutTracker:
    """The cluster's latest rollout instructions. Only the reporting thread modifies them.

    :param canary_seconds: how long canary values remain valid without being renewed.
    :param changed: called when :attr:`lease` is for different values.
    :ivar lease: the canary values that the process should run, if any, and until when.
    :ivar next_seconds: the maximum delay before the next report.
    :ivar has_active_rollout: whether the last response indicated a rollout under the process's
        prefixes. Unlike :attr:`is_watched`, it keeps its value during an outage.
    :ivar index: the index of the newest response. The watcher resets it if the cluster loses data.
    """

    def __init__(
        self, candidate: Candidate | None, canary_seconds: float, changed: Callable[[], None]
    ) -> None:
        self.next_seconds = math.inf
        self.has_active_rollout = False
        self.index = 0
        self._canary_seconds = canary_seconds
        self._on_change = changed
        self._cluster = ""
        self.lease = self._lease_for(candidate)

    @property
    def candidate(self) -> Candidate | None:
        """The canary values that the process should run, if any."""
        return self.lease.candidate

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
        self._set_candidate(candidate)

    def on_report_failed(self) -> None:
        """Return to the normal report interval, unless this process is a canary."""
        if self.candidate is None:
            self.next_seconds = math.inf

    def expire(self) -> None:
        """Drop the canary values if they've expired."""
        if time.monotonic() >= self.lease.until:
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
        before, self.lease = self.lease, self._lease_for(candidate)
        if candidate is not before.candidate:
            self._on_change()

    def _lease_for(self, candidate: Candidate | None) -> Lease:
        return Lease(candidate, time.monotonic() + self._canary_seconds) if candidate else NO_LEASE
