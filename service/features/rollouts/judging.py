"""Decides from the reports whether a step has passed or failed. This module does no I/O.

A :class:`Judge` lives in the leader's memory for one step. A new leader has new judges, so all
timers start again, and the time without a leader does not count. Silence is never success: a step
passes only if the processes say that they are well *after* the bake time.
"""

import math
from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from service.domain.rollouts import Instance
from service.features.clients.model import LOST_SECONDS, Rejection, Report, digest
from service.features.clients.states import Seen, View
from service.features.rollouts.rows import TRYING, Rollout, overlap

APPLY_SECONDS = 60.0
"""The time in which a chosen process must apply the candidate."""
OVERDUE_SECONDS = 900.0
"""After the bake time and this time, an instance that has not said that it is well has failed."""
FAILING_SHARE = 0.1
"""A written change is reverted if this share of the instances fails."""
FAILED_NAMED_MAX = 1_000


class Verdict(NamedTuple):
    """The end of a step.

    :param reason: why the step has failed; empty if it has passed.
    :param failed: the names of the instances that have failed.
    """

    reason: str = ""
    failed: tuple[str, ...] = ()


class Look:
    """What the leader knows about all processes at one moment.

    :param now: on the leader's monotonic clock, in seconds.
    :param goodbyes: the digests of processes that have ended, but are no longer in the view.
    """

    def __init__(self, view: View, now: float, goodbyes: Collection[bytes] = ()) -> None:
        self.now, self.goodbyes, self.unreachable = now, goodbyes, set(view.unreachable)
        self._by_name: dict[str, list[Seen]] = defaultdict(list)
        for seen in view.processes.values():
            self._by_name[seen.process.report.name].append(seen)

    def processes(self, name: str, prefix: str) -> dict[bytes, Seen]:
        """The processes of an instance that use keys below a prefix, by their digests. Any client
        can choose any name, but only prefixes that it may read.
        """
        return {
            digest(one.process.accessor, one.process.id): one
            for one in self._by_name.get(name, ())
            if any(overlap(prefix, own) for own in one.process.report.prefixes)
        }


@dataclass(slots=True)
class _Process:
    """A process that takes part.

    :ivar seen: its last report; None if this leader has found none.
    :ivar reported_at: when this report arrived.
    :ivar heard_at: the same, but later by the time in which its node could not receive reports.
    :ivar waiting_since: since when it has been without the change; None while it has the change.
    """

    heard_at: float
    waiting_since: float | None
    seen: Seen | None = None
    reported_at: float = 0.0

    def was_well_after(self, moment: float) -> bool:
        if self.seen is None or self.waiting_since is not None:
            return False
        check = self.seen.process.report.check
        passed = 0.0 if check is None else check.passed
        return passed is not None and self.reported_at - passed >= moment


@dataclass(slots=True)
class _Instance:
    """An instance that takes part, with its processes that have not said goodbye.

    :ivar failure: continues a sentence that begins with the name. A failure is final.
    """

    running: dict[bytes, _Process]
    failure: str = ""
    ended: set[bytes] = field(default_factory=set)


class Judge:
    """Follows one step of a rollout, or its time for confirming.

    :param cluster: the id of this cluster.
    :param now: see :class:`Look`.
    :ivar missing: the digests of the processes that take part, but were not in the last look.
    """

    def __init__(self, rollout: Rollout, cluster: str, now: float) -> None:
        self.missing: set[bytes] = set()
        self._rollout, self._cluster = rollout, cluster
        self._is_trial = rollout.state == TRYING
        self._bake_seconds = rollout.bake_ms / 1000
        self._began_at = self._timers_since = now
        self._baking_since = None if self._is_trial else now
        self._unreachable: set[str] | None = None
        self._instances = {
            one.name: _Instance({process: _Process(now, now) for process in one.processes})
            for one in (rollout.chosen if self._is_trial else rollout.watched)
        }

    def instances(self) -> list[Instance]:
        """The instances with their running processes."""
        return [Instance(name, sorted(one.running)) for name, one in self._instances.items()]

    def judge(self, look: Look) -> Verdict | None:
        """Take in the reports. Return None while the outcome is open."""
        is_first = self._unreachable is None
        if not look.unreachable <= (self._unreachable or set()):
            self._timers_since = look.now  # the clients of a dead node need time to find another
        self._unreachable, self.missing = look.unreachable, set()
        for name, instance in self._instances.items():
            if not instance.failure:
                found = look.processes(name, self._rollout.prefix.decode())
                instance.failure = self._follow(instance, look, found, is_first)
        self._time_the_baking(look.now)
        unsure = [one for one in self._instances.values() if not self._is_settled(one)]
        if look.now >= self._began_at + self._bake_seconds + OVERDUE_SECONDS:
            for instance in unsure:
                instance.failure = "has not said that it is healthy with the change"
        failed = [name for name, one in self._instances.items() if one.failure]
        limit = 1 if self._is_trial else max(1, math.ceil(len(self._instances) * FAILING_SHARE))
        if len(failed) >= limit:
            return Verdict(self._reason(failed), tuple(failed[:FAILED_NAMED_MAX]))
        return (
            Verdict() if look.now >= self._baked_at and len(failed) + len(unsure) < limit else None
        )

    @property
    def _baked_at(self) -> float:
        return math.inf if self._baking_since is None else self._baking_since + self._bake_seconds

    def _follow(
        self, instance: _Instance, look: Look, found: dict[bytes, Seen], is_first: bool
    ) -> str:
        """Update the processes of an instance, and return why it has failed."""
        for key in list(instance.running):
            if key not in found and key in look.goodbyes:
                del instance.running[key]
        # A process that replaces the last one does not make up for that one's end.
        lives_on = (
            is_first
            or not self._is_trial
            or any(
                key not in found or not found[key].process.report.goodbye
                for key in instance.running
            )
        )
        for key, seen in found.items():
            report = seen.process.report
            joins = lives_on and (self._has_it(report) or self._rejection(report))
            if key in instance.ended or not (key in instance.running or joins):
                continue
            process = instance.running.setdefault(key, _Process(look.now, look.now))
            self._update(process, seen, look.now)
            if failure := self._said(report, look.now):
                return failure + _token_of(process)
            if report.goodbye:
                instance.ended.add(key)
                del instance.running[key]
        self.missing |= instance.running.keys() - found.keys()
        if self._is_trial and not instance.running:
            return f"stopped{self._after(look.now)}"
        return self._overdue(instance.running.values(), look.now)

    def _update(self, process: _Process, seen: Seen, now: float) -> None:
        if process.seen and process.seen.process.report.sequence > seen.process.report.sequence:
            return  # the node with the newer report has not answered this time
        process.seen = seen
        process.reported_at, process.heard_at = now - seen.age_seconds, now - seen.silent_seconds
        if self._has_it(seen.process.report):
            process.waiting_since = None
        elif process.waiting_since is None:
            process.waiting_since = now
            if self._is_trial:  # it had lost the cluster, and has returned to the stored values
                self._baking_since = None

    def _has_it(self, report: Report) -> bool:
        if self._is_trial:
            return report.trial is not None and int(report.trial.rollout) == self._rollout.id
        return report.cluster in ("", self._cluster) and report.index >= self._rollout.written

    def _rejection(self, report: Report) -> Rejection | None:
        if self._is_trial:
            return report.trial.rejected if report.trial and self._has_it(report) else None
        is_new = report.rejected and report.rejected.index >= self._rollout.written
        return report.rejected if is_new else None

    def _said(self, report: Report, now: float) -> str:
        """The failure that a report tells of."""
        if rejection := self._rejection(report):
            return f"rejected the change: {rejection}".removesuffix(": ")
        tries_another = report.trial and int(report.trial.rollout) != self._rollout.id
        if report.check and report.check.failing and not tries_another:
            return f"turned unhealthy{self._after(now)}: {report.check.problem}".removesuffix(": ")
        return ""

    def _overdue(self, processes: Iterable[_Process], now: float) -> str:
        """The failure that consists of a missing report."""
        for one in processes:
            if now - max(one.heard_at, self._timers_since) >= LOST_SECONDS:
                return f"fell silent, so it may have crashed{_token_of(one)}"
            waits = self._is_trial and one.waiting_since is not None
            if waits and now - max(one.waiting_since or 0, self._timers_since) >= APPLY_SECONDS:
                return f"has not applied the change in {APPLY_SECONDS:.0f} s{_token_of(one)}"
        return ""

    def _time_the_baking(self, now: float) -> None:
        """A step bakes from the moment at which all of its processes have the candidate."""
        processes = (one for found in self._instances.values() for one in found.running.values())
        if self._baking_since is None and all(one.waiting_since is None for one in processes):
            self._baking_since = now

    def _is_settled(self, instance: _Instance) -> bool:
        moment = self._baked_at
        return bool(instance.failure) or all(
            one.was_well_after(moment) for one in instance.running.values()
        )

    def _after(self, now: float) -> str:
        return f" after {now - self._began_at:.0f} s"

    def _reason(self, failed: list[str]) -> str:
        first = f"{failed[0]} {self._instances[failed[0]].failure}"
        if self._is_trial:
            return first
        count = f"{len(failed)} of {len(self._instances)} instances"
        return f"{count} failed after the keys were written; {first}"


def _token_of(process: _Process) -> str:
    """Every client that may read the keys can report, so an outcome says which one has."""
    accessor = process.seen.process.accessor if process.seen else ""
    return f" (token {accessor})" if accessor else ""
