"""Finds the instances that a change would affect, and chooses those that try it."""

import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from functools import cache
from sqlite3 import Connection
from typing import NamedTuple

from kvorum.live import fields
from service.domain.acl.authorizer import Range
from service.domain.rollouts import Instance, NewValue
from service.features.clients.model import digest
from service.features.clients.states import Seen, View
from service.features.history import past

FRESH_SECONDS = 15.0
"""A process that has been silent for longer may have crashed, and is not counted."""
NAMES_MAX = 200_000
"""The number of keys that are read to find out whether later prefixes override a change."""


class Member(NamedTuple):
    """An instance with its running processes that use some of the changed keys."""

    name: str
    processes: list[Seen]

    @property
    def is_checked(self) -> bool:
        """Whether a process has a health check."""
        return any(one.process.report.check for one in self.processes)

    @property
    def instance(self) -> Instance:
        """What the log says about it."""
        found = (digest(one.process.accessor, one.process.id) for one in self.processes)
        return Instance(self.name, sorted(found))


def audience(
    connection: Connection, view: View, prefix: bytes, keys: Sequence[NewValue]
) -> list[Member]:
    """The running instances whose settings a change would alter. This can take long."""
    is_affected = cache(_Layers(connection, prefix, keys).are_affected)
    found: dict[str, list[Seen]] = defaultdict(list)
    for seen in view.processes.values():
        report = seen.process.report
        has_started = report.index or not report.rejected
        is_running = has_started and not report.goodbye and seen.silent_seconds < FRESH_SECONDS
        if is_running and is_affected(report.prefixes):
            found[report.name].append(seen)
    return [Member(*item) for item in found.items()]


def healthy(members: Iterable[Member]) -> list[Member]:
    """The instances whose failure would say something about a change, the most telling first.

    Instances that reject the stored values count only if all do. The change may then be the remedy.
    """
    well = [one for one in members if not any(s.process.report.is_failing for s in one.processes)]
    content = [one for one in well if not any(s.process.report.rejected for s in one.processes)]
    return sorted(content or well, key=_rank)


def _rank(member: Member) -> tuple[bool, bool, int, str]:
    checks = [one.process.report.check for one in member.processes]
    is_unsure = any(check and check.passed is None for check in checks)
    silent_seconds = max(one.silent_seconds for one in member.processes)
    return is_unsure, not member.is_checked, int(silent_seconds), member.name


def choose(
    step: str,
    members: Sequence[Member],
    chosen: Sequence[Instance],
    busy: Collection[str],
    bytes_max: int,
) -> tuple[list[Instance], int]:
    """Return the instances of a step, and the number of all instances. If too few instances are
    healthy and free, the step has fewer than it asks for.

    :param step: a number, or a percentage of all instances, which is rounded up.
    :param chosen: the instances of the earlier steps, which stay.
    :param busy: the names of the instances that try another candidate.
    :param bytes_max: the room for instances in the log entry.
    """
    earlier = {one.name for one in chosen}
    total = len(earlier | {one.name for one in members})
    wanted = math.ceil(total * int(step[:-1]) / 100) if step.endswith("%") else int(step)
    free = [one for one in healthy(members) if one.name not in earlier and one.name not in busy]
    more = [one.instance for one in free[: max(0, wanted - len(chosen))]]
    return [*chosen, *fitting(more, bytes_max - sum(map(_size, chosen)))], total


def fitting(instances: Iterable[Instance], bytes_max: int) -> list[Instance]:
    """As many instances as fit into some bytes of a log entry."""
    found = []
    for one in instances:
        if (size := _size(one)) <= bytes_max:
            found.append(one)
            bytes_max -= size
    return found


def _size(instance: Instance) -> int:
    return 8 + len(instance.name.encode()) + 10 * len(instance.processes)


def _cost_of_folders(keys: Iterable[str]) -> int:
    """Merging makes the name of each folder of a key. So a very deep key counts as many keys."""
    return sum(len(key) * key.count("/") // 200 for key in keys)


class _Layers:
    """Says whether a change gets through the prefixes of a process, of which later ones win."""

    def __init__(self, connection: Connection, prefix: bytes, keys: Sequence[NewValue]) -> None:
        self._connection = connection
        self._prefix = prefix.decode(errors="replace")
        self._keys = [(prefix + one.name).decode(errors="replace") for one in keys]
        self._budget = NAMES_MAX
        self._stored = cache(self._read)

    def are_affected(self, prefixes: tuple[str, ...]) -> bool:
        for place, one in enumerate(prefixes):
            if not (one.startswith(self._prefix) or self._prefix.startswith(one)):
                continue
            self._budget -= len(self._keys)
            if self._budget < 0:
                return True
            # A key belongs to the longest prefix that it has.
            longer = tuple(other for other in prefixes if other != one and other.startswith(one))
            changed = {
                key.removeprefix(one): b"changed"
                for key in self._keys
                if key.startswith(one) and not key.startswith(longer)
            }
            later = [self._stored(other) for other in prefixes[place + 1 :]] if changed else []
            self._budget -= sum(map(len, later)) + sum(map(_cost_of_folders, [changed, *later]))
            if self._budget < 0 or any(fields.merge([changed, *later]).values()):
                return True
        return False

    def _read(self, prefix: str) -> dict[str, bytes]:
        """The names of the keys below a prefix, each with an empty value."""
        condition, parameters = past.within([Range.below(prefix.encode())])
        found = self._connection.execute(
            f"SELECT key FROM kv WHERE {condition} LIMIT {max(self._budget, 0)}", parameters
        )
        return {key.decode(errors="replace").removeprefix(prefix): b"" for (key,) in found}
