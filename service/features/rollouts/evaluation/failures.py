"""The failure thresholds that pause or abort a rollout."""

from collections.abc import Sequence

from service.domain.rollouts import Cause, CauseKind, Failure, FailureKind
from service.features.rollouts.evaluation.fleet import Fleet
from service.features.rollouts.evaluation.groups import Groups, percent_of
from service.features.rollouts.evaluation.instance import TrackedInstance

FAILING_PERCENT = 10
ISOLATED_GROUPS_MAX = 2
"""If more groups than this each have one failure, it's no longer treated as a coincidence."""


def over_threshold(fleet: Fleet) -> list[TrackedInstance]:
    """Return the instances that put their groups over a failure threshold.

    They're ordered by failure time, except that those that crashed and then recovered come last.
    """
    instances = []
    for members in fleet.groups.values():
        failed = _over_threshold_in_group(fleet, members)
        if len(failed) > 1 or (failed and failed[0].failure):  # ignore a lone, recovered crash
            instances += failed
    return sorted(instances, key=lambda instance: (not instance.failure, instance.failed_at))


def _over_threshold_in_group(fleet: Fleet, members: list[TrackedInstance]) -> list[TrackedInstance]:
    """Return a group's failed instances if they reach a threshold."""
    failing = [member for member in members if member.failure]
    crashed = [member for member in members if member.crashes]
    # Count current failures and past crashes separately, and use whichever is higher.
    if not (failed := max(failing, crashed, key=len)):
        return []
    return _reaching_threshold(fleet, members, failed)


def _reaching_threshold(
    fleet: Fleet, members: list[TrackedInstance], failed: list[TrackedInstance]
) -> list[TrackedInstance]:
    """Return the ``failed`` members of a group that reach a threshold.

    The thresholds are 10% of the group, 10% of its canaries, or its first canary alone.
    """
    counted = [member for member in members if not member.is_exempt]
    if len(failed) >= percent_of(len(counted), FAILING_PERCENT):
        return failed
    exposed = list(filter(fleet.is_exposed, failed))
    if len(exposed) >= percent_of(sum(map(fleet.is_exposed, counted)), FAILING_PERCENT):
        return exposed
    return [
        member for member in exposed if member.is_first and (member.failure or member.is_blocked)
    ]


def unrepaired(fleet: Fleet) -> list[TrackedInstance]:
    """Return the canaries that a repair hasn't fixed, if they're 10% of their group's canaries."""
    instances = []
    for members in fleet.groups.values():
        canaries = [member for member in members if member.is_canary]
        blocking = [canary for canary in canaries if canary.is_unrepaired]
        if len(blocking) >= percent_of(len(canaries), FAILING_PERCENT):
            instances += blocking
    return instances


def blocked(fleet: Fleet) -> list[TrackedInstance]:
    """Return the instances whose blocked health checks would reach a threshold if they failed."""
    instances = []
    for members in fleet.groups.values():
        if hanging := [member for member in members if member.is_blocked and not member.is_exempt]:
            instances += _reaching_threshold(fleet, members, hanging)
    return instances


def are_isolated(
    failing: Sequence[TrackedInstance], fleet: Fleet, groups: Groups, since: float
) -> bool:
    """Return whether the failures could be a coincidence, so the rollout should only pause.

    That requires each instance to be the only failure in its group, and still able to recover.

    :param since: instances that started failing by this time have run out of time to recover.
    """
    if len(failing) > min(len({instance.group for instance in failing}), ISOLATED_GROUPS_MAX):
        return False
    return all(
        (groups.has_baked(instance.group) or not instance.is_first)
        and any(other is not instance for other in fleet.running_instances())
        and not instance.exceeds_failure_limit
        and instance.failed_at > since
        for instance in failing
    )


def cause(failing: Sequence[TrackedInstance], fleet: Fleet, *, is_written: bool) -> Cause:
    """Build the cause for an abort, naming the first of the failing instances."""
    return Cause(
        CauseKind.INSTANCE_FAILED,
        instance=failing[0].name,
        failure=failing[0].failure or Failure(FailureKind.CRASHED),
        count=len(failing),
        total=len({*fleet.running_instances(), *failing}),
        is_written=is_written,
        none_had_change=not any(map(fleet.is_exposed, failing)),
    )
