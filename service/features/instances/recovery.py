"""Separates the current failure from earlier ones.

Nodes keep a lost process's last report for an hour, usually long after it has stopped mattering.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import NamedTuple

from service.features.instances.states import SIBLING_SECONDS, ClusterReports, LatestReport

RELAPSE_SECONDS = 300.0
"""How long an intermittent failure must stay away before it's considered over."""
CRASH_LOOP_GAP_SECONDS = 600.0
"""The longest gap within one crash loop. Kubernetes delays a restart by up to five minutes."""


class InstanceReports(NamedTuple):
    """The processes of one instance, excluding those that shut down gracefully.

    :param current: the processes that determine the instance's state. Never empty.
    :param replaced: the lost processes that the instance has recovered from, newest first.
    """

    current: list[LatestReport]
    replaced: list[LatestReport]


def by_instance(view: ClusterReports) -> Iterator[InstanceReports]:
    """Group processes by instance, setting aside the lost ones that have been replaced."""
    healthy: dict[tuple[tuple[str, ...], str], list[LatestReport]] = defaultdict(list)
    for latest in view.processes.values():
        report = latest.process.report
        if latest.process.was_healthy and report.index and latest.is_running():
            healthy[report.prefixes, report.name].append(latest)
    for processes in _group(view):
        report = processes[0].process.report
        namesakes = healthy.get((report.prefixes, report.name), [])
        running = [latest for latest in processes if latest.is_running()]
        lost = [] if _has_left(processes) else _lost(processes)
        streak = _latest_streak([it for it in lost if not _is_superseded_refusal(it, namesakes)])
        if streak and _has_recovered(streak, running):
            streak = []
        if current := running + streak:
            counted = set(map(id, streak))
            yield InstanceReports(current, [it for it in lost if id(it) not in counted])


def obsolete(view: ClusterReports) -> list[LatestReport]:
    """Return the lost processes to forget, before the reports that show their recovery expire."""
    return [it for processes in _group(view) if _has_left(processes) for it in _lost(processes)]


def current_failure(failing: list[LatestReport]) -> list[LatestReport]:
    """Select the failing processes that an incident should explain.

    Instances that are running and failing come first. If there are none, the incident is about the
    most recently lost ones. Either way, an instance's earlier crashes show when its failure began.
    """
    current = [latest for latest in failing if latest.is_running()]
    if failing and not current:
        age_max = min(latest.age_seconds for latest in failing) + RELAPSE_SECONDS
        current = [latest for latest in failing if latest.age_seconds < age_max]
    instances = {latest.process.report.instance_id for latest in current}
    return [latest for latest in failing if latest.process.report.instance_id in instances]


def is_steadily_healthy(processes: Iterable[LatestReport]) -> bool:
    """Return whether an instance is healthy, and not just between two intermittent failures."""
    return all(
        latest.is_running()
        and latest.process.report.is_passing
        and not latest.process.report.rejected
        and latest.process.received_at - latest.process.failed_until >= RELAPSE_SECONDS
        for latest in processes
    )


def _group(view: ClusterReports) -> Iterable[list[LatestReport]]:
    instances: dict[tuple[bytes, str], list[LatestReport]] = defaultdict(list)
    for latest in view.processes.values():
        instances[latest.process.report.group_id, latest.process.report.name].append(latest)
    return instances.values()


def _lost(processes: list[LatestReport]) -> list[LatestReport]:
    lost = (it for it in processes if not (it.is_running() or it.process.report.goodbye))
    return sorted(lost, key=lambda latest: latest.age_seconds)


def _has_left(processes: list[LatestReport]) -> bool:
    """Return whether an instance recovered from losing a process, and has since shut down."""
    if not (lost := _lost(processes)) or any(latest.is_running() for latest in processes):
        return False
    # A crash can make a server stop its other workers, so those prove nothing.
    successors = [latest for latest in processes if _started_after(latest, lost[0])]
    return _has_recovered(_latest_streak(lost), successors)


def _started_after(latest: LatestReport, lost: LatestReport) -> bool:
    uptime = latest.process.received_at - latest.process.first_seen_at
    return latest.age_seconds + uptime < lost.age_seconds


def _is_superseded_refusal(lost: LatestReport, namesakes: list[LatestReport]) -> bool:
    """Return whether a process refused to start, and a healthy one has its name and prefixes.

    Refusals don't come and go like crashes, so there's no relapse to wait for. A release with other
    fields is in another group, but so is another application on the same host, which is why such a
    process only counts if it started later.
    """
    report = lost.process.report
    return report.could_not_start and any(
        other.process.report.group == report.group or _started_after(other, lost)
        for other in namesakes
    )


def _latest_streak(newest_first: list[LatestReport]) -> list[LatestReport]:
    """Return the most recent lost processes that could belong to a single crash loop."""
    for count, (newer, older) in enumerate(pairwise(newest_first), 1):
        if older.age_seconds - newer.age_seconds > CRASH_LOOP_GAP_SECONDS:
            return newest_first[:count]
    return newest_first


def _has_recovered(streak: list[LatestReport], running: list[LatestReport]) -> bool:
    newest, oldest = streak[0], streak[-1]
    # Workers that died at about the same time count as one crash.
    is_crash_loop = oldest.age_seconds - newest.age_seconds > SIBLING_SECONDS
    if is_crash_loop and newest.age_seconds < RELAPSE_SECONDS:
        return False
    return any(
        latest.process.was_healthy and latest.age_seconds < newest.age_seconds for latest in running
    )
