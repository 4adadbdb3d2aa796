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
        if latest.process.report.turn and (latest.is_running() or _ended_in_turn(latest)):
            groups[latest.process.report.group_id].append(latest)
    return {
        (process.accessor, process.id): ahead
        for members in groups.values()
        for process, ahead in _queue(_without_replaced(members))
    }


def _ended_in_turn(latest: LatestReport) -> bool:
    """Return whether a process that has exited keeps its turn, as it would if it had been killed.

    After a signal, that leaves time for a replacement to start, and after a crash, to revert a
    write. A canary's crash doesn't count, since the next restarts are the rollback. Nor does that
    of a process that was never healthy, or one crash loop would always hold up its group.
    """
    report = latest.process.report
    if latest.silent_seconds >= LOST_SECONDS:
        return False
    if report.goodbye:
        return report.stopped and report.turn in (CLAIMING, RESTARTING)
    was_healthy = report.failure is not None and report.failure.good > 0
    return was_healthy and report.turn == RESTARTING and not report.trial


def _without_replaced(members: list[LatestReport]) -> list[Process]:
    """Leave out the processes that ended before any of the other running ones had started.

    A process that was killed still seems to be running, so it takes a namesake to replace it.
    """
    running = [it for it in members if it.is_running()]

    def is_replaced(member: LatestReport) -> bool:
        if any(it is not member and it.known_seconds > member.age_seconds for it in running):
            return False
        names = (it.process.report.name for it in running if it is not member)
        return not member.is_running() or member.process.report.name in names

    return [it.process for it in members if not is_replaced(it)]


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
