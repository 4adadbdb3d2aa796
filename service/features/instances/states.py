"""Merges all nodes' reports and classifies processes as current, behind, rejected, or lost."""

import time
from collections.abc import Iterable
from sqlite3 import Connection
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from service.domain.acl.authorizer import Range
from service.features.history import past
from service.features.instances.model import (
    LOST_SECONDS,
    CachedOnset,
    Entry,
    Fetcher,
    Page,
    Process,
    Report,
)

STATES = LOST, REJECTED, BEHIND, CURRENT = "lost", "rejected", "behind", "current"
"""Process states, from worst to best."""
FETCHED = "fetched"
UNHEALTHY = "unhealthy"
"""Counted separately from ``STATES``, since a running process in any state can be unhealthy."""
UNREGISTERED = "unregistered"
"""Also counted separately, since an unregistered process can be current, behind, or rejected."""

SIBLING_SECONDS = 15.0
"""Workers whose last reports are this close together may have been stopped by the same signal."""

_ENTRIES = msgspec.msgpack.Decoder(list[Entry])


class LatestReport(NamedTuple):
    """A process's most recent report to any node, which may be its exit report.

    :param age_seconds: the time since it was received.
    :param silent_seconds: the age, excluding any time when the node couldn't receive reports.
    """

    process: Process
    age_seconds: float
    silent_seconds: float

    @property
    def known_seconds(self) -> float:
        """The time since the process first reported to the same node."""
        return self.age_seconds + self.process.received_at - self.process.first_seen_at

    def is_running(self, silent_seconds_max: float = LOST_SECONDS) -> bool:
        """Return whether the process has reported recently and hasn't exited."""
        report = self.process.report
        return self.silent_seconds < silent_seconds_max and not (report.goodbye or report.crash)


class ClusterReports:
    """A merged view of the client entries from every node.

    :ivar processes: each application process's latest report, by (token accessor, process ID).
    :ivar gates: each gate process's latest report, keyed the same way.
    :ivar unreachable: the names of the nodes that didn't respond.
    :ivar cached_onsets: the failure onsets that the nodes have cached.
    :ivar startup_crashes: the keys of the ``processes`` that crashed before they could register.
    :ivar now_ms: when the reports were collected, in Unix milliseconds.
    """

    def __init__(self, unreachable: list[str]) -> None:
        self.processes: dict[tuple[str, str], LatestReport] = {}
        self.gates: dict[tuple[str, str], LatestReport] = {}
        self.fetchers: list[Fetcher] = []
        self.unreachable = unreachable
        self.cached_onsets: list[CachedOnset] = []
        self.now_ms = int(1000 * time.time())
        self.startup_crashes: set[tuple[str, str]] = set()
        self._commands: set[bytes] = set()

    def add(self, page: Page) -> None:
        """Merge in a page of one node's client records, keeping each process's newest report."""
        self.cached_onsets += page.cached_onsets
        self._commands.update(page.commands)
        for chunk in page.chunks:
            for entry in _ENTRIES.decode(chunk):
                age = page.now - entry.received_at
                if isinstance(entry, Process):
                    latest = LatestReport(entry, age, page.heard - entry.heard_at)
                    newest = self.gates if entry.report.gate else self.processes
                    existing = newest.setdefault((entry.accessor, entry.id), latest)
                    if existing is not latest and _recency(latest) > _recency(existing):
                        newest[entry.accessor, entry.id] = latest
                elif age < LOST_SECONDS:
                    self.fetchers.append(entry)

    def finish(self) -> None:
        """Reconcile the nodes' entries. Call this after adding the last page."""
        # Nodes disagree about a process that has just gained or lost the permission to report.
        oldest_first = sorted(self.fetchers, key=lambda it: (it.sequence, it.index))
        self.fetchers = []
        for key, fetcher in {(it.accessor, it.id): it for it in oldest_first}.items():
            latest = self.processes.get(key)
            if latest is None or latest.process.report.sequence < fetcher.sequence:
                self.processes.pop(key, None)
                self.fetchers.append(fetcher)
        self._resolve_unregistered_exits()

    def _resolve_unregistered_exits(self) -> None:
        """Remove the unregistered processes that are gone.

        The exception is a process that died during startup and whose command has registered before.
        It would have become an instance, so it's kept as a crashed one.
        """
        exited = [
            (key, latest)
            for key, latest in self.processes.items()
            if latest.process.report.unregistered and not latest.is_running()
        ]
        first_silent: dict[bytes, LatestReport] = {}
        for key, latest in sorted(exited, key=lambda item: item[1].age_seconds, reverse=True):
            report = latest.process.report
            if report.command_id not in self._commands:
                has_crashed = False
            elif report.goodbye:
                has_crashed = bool(report.startup_crash)
            else:
                # Unregistered processes have no signal handler, so the first silence may only be
                # a SIGTERM during import.
                first = first_silent.setdefault(report.instance_id, latest)
                has_crashed = _is_later_attempt(latest, first)
            if has_crashed:
                latest.process.report = _as_crashed_instance(report)
                self.startup_crashes.add(key)
            else:
                del self.processes[key]


def _is_later_attempt(latest: LatestReport, first: LatestReport) -> bool:
    if latest.process.report.worker:
        return first.age_seconds - latest.age_seconds > SIBLING_SECONDS
    return latest is not first


def _as_crashed_instance(report: Report) -> Report:
    crash = f"{report.startup_crash} during startup" if report.startup_crash else ""
    return replace(report, unregistered=False, rollouts=True, goodbye=False, crash=crash)


def _recency(latest: LatestReport) -> tuple[int, bool, float]:
    return latest.process.report.sequence, latest.process.report.goodbye, -latest.silent_seconds


def prefix_ranges(prefixes: Iterable[str]) -> list[Range]:
    """Convert each prefix to the range of the keys that begin with it."""
    return [Range.for_prefix(prefix.encode()) for prefix in prefixes]


class Revisions:
    """Checks whether processes are up to date. Only valid within a single read transaction.

    :param cluster: this cluster's ID.
    """

    def __init__(self, connection: Connection, cluster: str) -> None:
        self._connection = connection
        self._cluster = cluster
        self._current_index = past.current_index(connection)
        self._last_change_cache: dict[Range, int] = {}

    def last_change(self, ranges: Iterable[Range]) -> int:
        """Return the index of the most recent change to any key in ``ranges``."""
        index = 0
        for key_range in ranges:
            if key_range not in self._last_change_cache:
                self._last_change_cache[key_range] = past.last_change(
                    self._connection, key_range, self._current_index
                )
            index = max(index, self._last_change_cache[key_range])
        return index

    def state(self, report: Report, silent_seconds: float, revision: int) -> str:
        """Classify a process as ``lost``, ``rejected``, ``behind``, or ``current``.

        :param revision: the index that the process must have reached to be ``current``.
        """
        if silent_seconds >= LOST_SECONDS or report.crash:
            return LOST
        # An older rejection says nothing about this revision.
        if report.rejected and not 0 < report.rejected.index < revision:
            return REJECTED
        return CURRENT if self.is_reached(report, revision) else BEHIND

    def is_reached(self, report: Report, revision: int) -> bool:
        """Return whether a process loaded ``revision`` or later from this cluster."""
        # An index ahead of ours may only mean that this node is lagging, so we only take it as a
        # sign of another cluster when the report has no cluster ID.
        is_same_cluster = (
            report.cluster == self._cluster
            if report.cluster
            else report.index <= self._current_index
        )
        return is_same_cluster and report.index >= revision
