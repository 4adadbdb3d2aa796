"""The JSON of an incident: since when instances fail, and which changes are suspects."""

from collections import defaultdict
from collections.abc import Hashable
from functools import cached_property
from sqlite3 import Connection
from typing import Annotated, NamedTuple, TypedDict

from service.api.openapi.annotations import note, one_of
from service.domain.acl.authorizer import Authorizer
from service.domain.acl.rules import READ, WRITE
from service.features.clients import wording
from service.features.clients.onsets import REPORT_MS, Onsets, ProcessFailure
from service.features.clients.states import ClusterReports, LatestReport
from service.features.clients.suspects import (
    CAUSES,
    CHANGES_MAX,
    HIDDEN,
    KEYS_MAX,
    ROLLOUT,
    UNKNOWN,
    Finding,
    Search,
)
from service.features.history.changes import Change
from service.features.history.web.documents import Attribution, attribution, time_text

SEARCHES_MAX = 20
"""Reports come from clients, so only the most common onsets are looked up."""


class Suspect(Attribution):
    """A change that may have caused the failure."""

    Keys: Annotated[list[str], note(f"Up to {KEYS_MAX} of its keys that the instances use.")]
    Writable: Annotated[bool, note("Whether the token may write these keys.")]


class Incident(TypedDict):
    """Why instances are unhealthy or lost, or reject their keys."""

    Cause: Annotated[str, one_of(*CAUSES)]
    Since: Annotated[str | None, note("When the failure began (RFC 3339); null if it is hidden.")]
    Summary: Annotated[str, note("The cause, for people.")]
    Suspects: Annotated[list[Suspect], note("Newest first; only for the cause change.")]
    More: Annotated[bool, note("Whether a limit or the token's rights may hide further suspects.")]
    LastChange: Annotated[Attribution | None, note("Without suspects: the change before it.")]
    Rollout: Annotated[str, note("For the cause rollout: its id.")]
    RejectedKeys: Annotated[dict[str, str], note("The rule of each key; text from a client.")]


class _Case(NamedTuple):
    failure: ProcessFailure
    search: Search
    finding: Finding


class Incidents:
    """Explains failures to one token, in one transaction.

    Even the time of a failure can reveal a change. So a process is evidence only if the token may
    read all of its prefixes.

    :param cluster: the id of this cluster.
    """

    def __init__(
        self, who: Authorizer, connection: Connection, view: ClusterReports, cluster: str
    ) -> None:
        self._who = who
        self._connection = connection
        self._view = view
        self._cluster = cluster

    def describe(self, failing: list[LatestReport]) -> Incident | None:
        """Explain the failure of some processes of the view. Return None if there are none."""
        if not failing:
            return None
        readable = list(filter(self._may_read, failing))
        failures = self._distinct(readable)
        cases = list(map(self._case, failures[:SEARCHES_MAX]))
        hidden = [HIDDEN] if len(readable) < len(failing) else []
        cause = min([case.finding.cause for case in cases] + hidden, key=CAUSES.index)
        first = min(
            (case for case in cases if case.finding.cause == cause),
            key=lambda case: case.failure.onset.since_ms,
            default=None,
        )
        last = first.finding.last if first else None
        delay_ms = first.failure.onset.since_ms - last.stamp_ms if first and last else 0
        suspects = self._suspects(cases)
        return Incident(
            Cause=cause,
            Since=time_text(first.failure.onset.since_ms) if first else None,
            Summary=wording.incident(cause, len(suspects), delay_ms),
            Suspects=suspects,
            More=bool(hidden) or len(failures) > SEARCHES_MAX or len(suspects) >= CHANGES_MAX,
            LastChange=attribution(last.index, last) if last else None,
            Rollout=first.failure.onset.rollout if first and cause == ROLLOUT else "",
            RejectedKeys=_rejected_keys(cases),
        )

    @cached_property
    def _onsets(self) -> Onsets:
        return Onsets(self._view)

    def _may_read(self, seen: LatestReport) -> bool:
        prefixes = seen.process.report.prefixes
        return all(self._who.may_on_all(READ, prefix.encode()) for prefix in prefixes)

    def _distinct(self, failing: list[LatestReport]) -> list[ProcessFailure]:
        """Return the earliest of each set of like failures, the largest set first."""
        alike: dict[Hashable, list[ProcessFailure]] = defaultdict(list)
        for seen in failing:
            report = seen.process.report
            for failure in self._onsets.failures(seen):
                onset = failure.onset
                # Without a reported revision, only the time tells two onsets apart.
                beginning = onset.index or onset.since_ms // REPORT_MS, onset.good, onset.rollout
                rejection = report.index, report.rejected, seen.is_running()
                details = rejection if failure.is_rejection else beginning
                alike[report.prefixes, report.cluster, details].append(failure)
        return [
            min(failures, key=lambda failure: failure.onset.since_ms)
            for failures in sorted(alike.values(), key=len, reverse=True)
        ]

    def _case(self, failure: ProcessFailure) -> _Case:
        report = failure.seen.process.report
        search = Search(self._connection, report)
        if report.cluster not in ("", self._cluster):
            return _Case(failure, search, Finding(UNKNOWN))
        explain = search.explain_rejection if failure.is_rejection else search.explain_bad_health
        return _Case(failure, search, explain(failure.onset))

    def _suspects(self, cases: list[_Case]) -> list[Suspect]:
        keys: dict[Change, set[bytes]] = defaultdict(set)
        for case in cases:
            for change in case.finding.suspects:
                keys[change].update(changed.key for changed in case.search.differences(change))
        return [
            {
                **attribution(change.index, change),
                "Keys": [key.decode(errors="replace") for key in sorted(keys[change])[:KEYS_MAX]],
                "Writable": all(self._who.may(WRITE, "key", key) for key in keys[change]),
            }
            for change in sorted(keys, reverse=True)[:CHANGES_MAX]
        ]


def _rejected_keys(cases: list[_Case]) -> dict[str, str]:
    found = {}
    for failure, search, _ in cases:
        rejected = failure.seen.process.report.rejected
        if rejected and failure.seen.is_running() and (key := search.rejected_key()):
            found[key.decode()] = str(rejected)
    return found
