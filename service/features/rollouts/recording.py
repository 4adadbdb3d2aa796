"""Turns a rollout's progress into log commands, so that the next leader can continue it."""

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import TypeVar

import msgspec

from service.domain.rollouts import (
    AdvanceRollout,
    FleetRecord,
    Instance,
    RolloutCommand,
    UpdateRollout,
)
from service.features.rollouts.evaluation import Evaluator
from service.features.rollouts.rows import EVIDENCE_LEVEL, TRYING, Rollout
from service.features.rollouts.witnesses import Witness

Item = TypeVar("Item")


class Recorder:
    """Creates the log commands that replicate the leader's in-memory progress of one rollout.

    :param stored: the records of instances and groups that are already replicated.
    :ivar version: the version that the rollout has once all commands created so far are applied.
    """

    def __init__(
        self, evaluator: Evaluator, stored: Mapping[bytes, FleetRecord], version: int
    ) -> None:
        self.evaluator, self.version, self._stored = evaluator, version, stored

    def updates(self, rollout: Rollout, level: int, room: int) -> Iterator[RolloutCommand]:
        """Return the commands that replicate what the last evaluation has changed.

        Feature level 4 can record only the beginning of a step.

        :param level: the feature level of the cluster.
        :param room: the most bytes of records in one command.
        """
        progress = self.evaluator.progress
        if level < EVIDENCE_LEVEL:
            if rollout.state == TRYING and rollout.step <= progress.passed < len(rollout.steps):
                chosen = _instances(self.chosen(), room)
                yield AdvanceRollout(rollout.id, rollout.step, chosen, progress.total)
            return
        before, now = self._stored, self.evaluator.records()
        new = (one for id_, one in now.items() if before.get(id_) != one)
        items: Iterable[FleetRecord | bytes] = chain(new, before.keys() - now.keys())
        parts, self._stored = list(_parts(items, room)), now
        for part in parts if parts[0] or progress != rollout.progress else ():
            changed = [one for one in part if not isinstance(one, bytes)]
            removed = [one for one in part if isinstance(one, bytes)]
            # If the last part is lost, the next leader must not believe that it knows everything.
            reached = progress if part is parts[-1] else rollout.progress or progress
            self.version += 1
            yield UpdateRollout(rollout.id, self.version - 1, reached, changed, removed)

    def chosen(self) -> list[Witness]:
        """The instances that were chosen to try the change."""
        return [one for one in self.evaluator.fleet.witnesses.values() if one.role]

    def watched(self, room: int) -> list[Instance]:
        """List the running instances without problems, in at most ``room`` bytes.

        If a node of release 1.1 becomes the leader, it watches them after the keys are written.
        """
        witnesses = self.evaluator.fleet.witnesses.values()
        return _instances((one for one in witnesses if one.processes and not one.problem), room)


def _instances(witnesses: Iterable[Witness], room: int) -> list[Instance]:
    return next(_parts((Instance(one.name, sorted(one.processes)) for one in witnesses), room))


def _parts(items: Iterable[Item], room: int) -> Iterator[list[Item]]:
    """Split items into at least one list, each of at most ``room`` bytes."""
    part, used = list[Item](), 0
    for item in items:
        size = len(msgspec.msgpack.encode(item))
        if part and used + size > room:
            yield part
            part, used = [], 0
        part.append(item)
        used += size
    yield part
