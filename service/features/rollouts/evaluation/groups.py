"""Tracks which groups of instances have tested a change and which were skipped."""

import math
from collections.abc import Collection, Iterable

from msgspec.structs import replace

from service.domain.rollouts import GroupRecord, GroupState
from service.features.rollouts.evaluation.fleet import Fleet
from service.features.rollouts.evaluation.instance import TrackedInstance

_SKIPPED = GroupState.EMPTY, GroupState.UNHEALTHY, GroupState.SHORT_LIVED, GroupState.LATE


class Groups:
    """The first-canary status of each group in a fleet.

    :ivar records: the replicated records, by group ID.
    """

    def __init__(self, fleet: Fleet, stored: Iterable[GroupRecord]) -> None:
        self._fleet = fleet
        self.records = {group.id: group for group in stored}

    def in_state(self, state: GroupState) -> list[GroupRecord]:
        return [group for group in self.records.values() if group.state is state]

    def skipped(self) -> tuple[GroupRecord, ...]:
        """Return the groups that the canary phase skipped."""
        return tuple(group for group in self.records.values() if group.state in _SKIPPED)

    def has_baked(self, id_: bytes) -> bool:
        """Return whether the group's first canary stayed healthy for the bake time."""
        return id_ in self.records and self.records[id_].state is GroupState.BAKED

    def mark(self, id_: bytes, state: GroupState) -> None:
        """Set a group's state."""
        self.records[id_] = replace(self.records[id_], state=state)

    def record_attempt(self, id_: bytes) -> None:
        """Record that a first canary was selected for the group."""
        record = self.records[id_]
        self.records[id_] = replace(record, state=GroupState.TRYING, attempts=record.attempts + 1)

    def discover(self, state: GroupState) -> None:
        """Add a record in ``state`` for each new group.

        If ``state`` is ``PENDING``, also retry any group that was skipped as empty or unhealthy but
        now has an eligible instance.
        """
        for id_ in self._fleet.groups:
            if members := self._fleet.running_instances(id_):
                new = GroupRecord(id_, self._fleet.group_names.get(id_, members[0].name), state)
                record = self.records.setdefault(id_, new)
                is_retryable = record.state in (GroupState.EMPTY, GroupState.UNHEALTHY)
                if is_retryable and state is GroupState.PENDING and self._fleet.eligible(members):
                    self.mark(id_, state)


def failing_groups(running: Collection[TrackedInstance]) -> set[bytes]:
    """Return the IDs of the groups in which every running instance is failing."""
    usable = {instance.group for instance in running if not instance.problem}
    return {instance.group for instance in running} - usable


def percent_of(count: int, percent: int) -> int:
    """Return ``percent`` percent of ``count``, rounded up."""
    return math.ceil(count * percent / 100)
