"""Decides which processes may restart, so that a change doesn't stop a whole group at once.

The queue is derived from the reports, so any node can answer and there's nothing to recover.
"""

from collections import defaultdict
from collections.abc import Iterator

from service.features.instances.model import (
    CLAIMING,
    LOST_SECONDS,
    RESTARTING,
    WAITING,
    Process,
)
from service.features.instances.states import ClusterReports, LatestReport

BATCH_PERCENT = 25
"""The maximum percentage of instances that restart or act as first canaries at the same time."""

Places = dict[tuple[str, str], int]
"""How many batches each process has to wait for, by token accessor and process ID."""


def batch_size(count: int) -> int:
    """Return how many of ``count`` instances may restart at the same time."""
    return max(1, count * BATCH_PERCENT // 100)


def places(view: ClusterReports) -> Places:
    """Return the places of the processes that need or have a turn."""
    groups: dict[bytes, list[LatestReport]] = defaultdict(list)
    for latest in view.processes.values():
        if latest.process.report.turn and (latest.is_running() or _crashed_in_turn(latest)):
            groups[latest.process.report.group_id].append(latest)
    return {
        (process.accessor, process.id): ahead
        for members in groups.values()
        if sum(latest.is_running() for latest in members) > 1  # a lone process protects nobody
        for process, ahead in _queue([latest.process for latest in members])
    }


def _crashed_in_turn(latest: LatestReport) -> bool:
    """Return whether a process keeps its turn after a crash, which leaves time to revert a write.

    A canary doesn't, since the next restarts are the rollback. Nor does a process that was never
    healthy, or one crash loop would always hold up its group.
    """
    report = latest.process.report
    was_healthy = report.failure is not None and report.failure.good > 0
    is_recent = bool(report.crash) and latest.silent_seconds < LOST_SECONDS
    return is_recent and was_healthy and report.turn == RESTARTING and not report.trial


def _queue(members: list[Process]) -> Iterator[tuple[Process, int]]:
    healthy = [member for member in members if not member.report.is_failing]
    size = batch_size(len(healthy))
    holders = [member for member in members if member.report.turn in (CLAIMING, RESTARTING)]
    waiting = [member for member in healthy if member.report.turn == WAITING]
    waiting.sort(key=lambda member: (_priority(member), member.report.name, member.id))
    for member in holders:
        # A process that's already down can restart again at no cost, unless that starves others.
        is_excess = member.report.turn == CLAIMING and len(holders) > size
        is_overtaking = bool(waiting) and _priority(waiting[0]) < _priority(member)
        yield member, int(is_excess or is_overtaking)
    # Unhealthy and new processes start without asking, so there may be more than a batch of them.
    for position, member in enumerate(waiting, min(len(holders), size)):
        yield member, position // size


def _priority(process: Process) -> int:
    """Rank canaries first, and then by revision, so that frequent changes starve nobody."""
    return -1 if process.report.goes_first else process.report.index
