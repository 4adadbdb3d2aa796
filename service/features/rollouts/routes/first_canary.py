"""Selects the instance that gets a rollout's or a drill's change first."""

from collections import Counter
from sqlite3 import Connection

from service.domain.quoting import quote_short
from service.domain.rollouts import StartRollout
from service.features.history.errors import HistoryError
from service.features.rollouts import plan, preview, rows
from service.features.rollouts.audience import Audience
from service.features.rollouts.evaluation.instance import TrackedInstance
from service.features.rollouts.routes import errors

NAMES_LISTED_MAX = 20


def candidates(
    connection: Connection, command: StartRollout, members: list[TrackedInstance]
) -> list[TrackedInstance]:
    """Return the instances that could be the first canary, best first."""
    others = (other for other in rows.active(connection) if other.id not in command.aborts)
    busy = plan.busy(connection, others)
    available = (it for it in members if it.id not in busy and it.is_available(0))
    return sorted(available, key=lambda instance: (not instance.is_healthy(0), instance.rank(0)))


def named(
    wanted: str, members: list[TrackedInstance], available: list[TrackedInstance]
) -> list[TrackedInstance]:
    """Return the instances with this name, or else those on this host.

    :param available: the members that could be the first canary.
    :raises Problem: if none of those match.
    """
    matches = [instance for instance in members if instance.name == wanted] or [
        instance for instance in members if _is_on_host(instance, wanted)
    ]
    if usable := set(matches).intersection(available):
        return [instance for instance in matches if instance in usable]
    reason = "isn't the name or host of an instance that can test this change"
    if matches:
        reason = f"is {' or '.join(sorted(set(map(_why_unavailable, matches))))}"
    names = sorted({instance.name for instance in available})
    raise errors.canary_unavailable(f"{quote_short(wanted)} {reason}", list_names(names), names)


def in_group(
    wanted: str | None, members: list[TrackedInstance], affected: Audience
) -> list[TrackedInstance]:
    """Return the instances of the group that a drill tests.

    :param wanted: a group's name (``shop/west``) or label (``west``). None matches every group.
    :raises Problem: if instances are running, but not exactly one group name matches.
    """
    reports = (seen.process.report for seen in affected.processes.values())
    names = {report.group_id: report.group_name for report in reports}
    running = sorted({names[instance.group] for instance in members})
    if wanted in running:
        matches = [name for name in running if name == wanted]
    else:
        matches = [name for name in running if wanted is None or name.endswith(f"/{wanted}")]
    if len(matches) > 1:
        advice = f"Choose one with --group: {list_names(matches)}"
        raise errors.to_http_error(
            HistoryError(plan.GROUP_REQUIRED), advice, groups=matches[: preview.NAMED_MAX]
        )
    if wanted and running and not matches:
        advice = f"No instances are in group {quote_short(wanted)}; try {list_names(running)}"
        raise errors.to_http_error(HistoryError(plan.NO_INSTANCES), advice)
    return [instance for instance in members if names[instance.group] in matches]


def list_names(names: list[str]) -> str:
    """Quote and join the first few names of instances or groups."""
    listed = ", ".join(f'"{name}"' for name in names[:NAMES_LISTED_MAX])
    more = len(names) - NAMES_LISTED_MAX
    return f"{listed}, and {more} more" if more > 0 else listed


def why_none(members: list[TrackedInstance]) -> str:
    """Count the reasons why none of these instances could be chosen as the first canary."""
    reasons = Counter(map(_why_unavailable, members))
    counts = ", ".join(f"{count} {reason}" for reason, count in sorted(reasons.items()))
    return f"Instances found: {counts or 'none'}"


def _is_on_host(instance: TrackedInstance, host: str) -> bool:
    """Match a default name, which contains the host, or the host that accompanies another name."""
    reports = (it.latest.process.report for it in instance.processes.values() if it.latest)
    return f"@{host}:" in f"{instance.name}:" or any(report.host == host for report in reports)


def _why_unavailable(instance: TrackedInstance) -> str:
    if instance.is_available(0):
        return "busy with another rollout"
    return "failing" if instance.failure or instance.problem else "not reporting"
