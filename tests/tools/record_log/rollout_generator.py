"""Generates commands for rollouts and protection rules."""

from collections.abc import Callable
from functools import partial
from itertools import cycle
from random import Random

from msgspec.structs import replace

from service.domain import rollouts
from service.domain.commands import Command, IfSchemaUnchanged, KvExpiring, KvPut
from service.domain.history import Purge, Revert, SetRetention
from service.domain.origin import NO_ORIGIN, Origin
from service.domain.rollouts import (
    CanaryRole,
    Instance,
    InstanceRecord,
    NewValue,
    Progress,
    RolloutPolicy,
)
from service.features.protection import enforcement
from service.features.protection import rows as protection_rows
from service.features.rollouts import rows
from service.features.schemas import rows as schema_rows
from service.store.reader import Reader
from tests.tools.record_log.texts import ODD_BYTES, RECENT

UUID_END = "-0000-4000-8000-000000000000"
ORIGINS = [
    NO_ORIGIN,
    *(Origin(f"{n}c000000{UUID_END}", "r", RECENT, "änne", "10.0.0.1") for n in "12"),
]
PREFIXES = [b"a/", b"a/b/", b"r/", b"r/s/", b"r/t/", b"s/"]
NAMES = ["web-1", "web-2", "web-3", RECENT]

_SOME = rollouts.Names((RECENT,), 2)
_GATE = rollouts.GateStatus(RECENT, output=RECENT)
_SKIPPED = rollouts.GroupRecord(ODD_BYTES, RECENT, rollouts.GroupState.LATE)
FAILURES = [
    rollouts.Failure(kind, RECENT, seconds=3, stops=3, missing_line=RECENT, is_newcomer=True)
    for kind in rollouts.FailureKind
]
WAITS = [
    rollouts.Wait(kind, _SOME, stage, RECENT, _GATE, RECENT, failure, 1, 3)
    for kind, stage, failure in zip(rollouts.WaitKind, cycle(rollouts.Stage), cycle(FAILURES))
]
REQUESTS = rollouts.RequestCounts(38, 12, 39, 0)
COLLAPSE = replace(
    REQUESTS,
    uses_history=True,
    canary_rejected=26,
    canary_stuck=3,
    expected_successes=40,
    lacks_success_baseline=True,
)
CAUSES = [
    rollouts.Cause(
        kind,
        instance=RECENT,
        failure=wait.failure,
        gates=(_GATE,),
        wait=wait,
        detail=RECENT,
        key=ODD_BYTES,
        remarks=rollouts.Remarks((_SKIPPED,), exempt=_SOME, unread=_SOME),
        not_reverted=obstacle,
        none_had_change=obstacle is None,
    )
    for kind, wait, obstacle in zip(
        rollouts.CauseKind, cycle(WAITS), cycle([None, *rollouts.RevertObstacle])
    )
]


class RolloutGenerator:
    """Generates mostly valid commands, so that rollouts reach every possible outcome.

    :param acl_index: returns an ACL index, usually the current one.
    """

    def __init__(self, reader: Reader, random: Random, acl_index: Callable[[], int]) -> None:
        self._reader = reader
        self._random = random
        self._acl_index = acl_index
        self._choose = random.choice

    def checks_version(self, name: bytes) -> int:
        """Return the schema version for a key or prefix, or occasionally a wrong one."""
        checks, _ = self._reader.tables(schema_rows.checks)
        return self._choose([checks.version, checks.version_for([name])]) + self._chance(0.1)

    def protection(self) -> Command:
        """Set or remove a rule, or give a key a TTL, which prevents a rule."""
        prefix = self._choose(PREFIXES)
        origin = self._choose(ORIGINS)
        if self._chance(0.4):
            return KvExpiring(KvPut(prefix + b"b", b"1"), 600_000)
        return rollouts.SetProtection(prefix, self._choose([None, self._trial()]), origin)

    def command(self) -> Command:
        """Return the start of a rollout, or a command for an active one."""
        active, _ = self._reader.tables(rows.active)
        if not active or self._chance(0.3):
            return self._start([rollout.id for rollout in active if self._chance(0.1)])
        rollout = self._choose(active)
        origin = self._choose(ORIGINS)
        if self._chance(0.15):
            return self._interference(rollout)
        chosen = [Instance(self._choose(NAMES), [b"process"])]
        guards = self._acl_index(), self.checks_version(rollout.prefix)
        write = rollouts.WriteRollout(rollout.id, rollout.step, chosen, *guards, origin)
        reason = self._choose(["it failed", self._choose(CAUSES)])
        end = rollouts.EndRollout(rollout.id, self._chance(0.5), reason, ["web-1"], origin=origin)
        expected = self._choose([None, (rollout.state, rollout.step)])
        end = replace(end, expected=expected, confirms=self._chance(0.5))
        requests = COLLAPSE if end.confirms else REQUESTS
        end = replace(end, requests=requests if end.aborts else None)
        end = replace(end, unregistered=[] if end.confirms else [RECENT])
        promote = rollouts.PromoteRollout(rollout.id, origin)
        update = self._update(rollout)
        likely = end if rollout.written else write
        options: list[Command] = [likely, update, update, update, update, write, promote, end]
        return self._choose(options)

    def _chance(self, share: float) -> bool:
        return self._random.random() < share

    def _interference(self, rollout: rows.Rollout) -> Command:
        """Revert a recent change to a rollout's key, or drop its old values."""
        if rollout.written:
            return Purge(rollout.prefix, tree=True)
        if (row := self._reader.get(rollout.prefix + b"b").row) and self._chance(0.7):
            return Revert(row.modify_index)
        return SetRetention(rules=dict.fromkeys(PREFIXES) | {rollout.prefix: False})

    def _trial(self) -> RolloutPolicy:
        steps = self._choose([["1"], ["1", "50%"]])
        gates = self._random.sample(["errors", "smoke"], self._choose([0, 1, 2]))
        return RolloutPolicy(
            steps, self._choose([1_000, 1_500]), self._choose([1_000, 60_000]), gates
        )

    def _start(self, aborts: list[int]) -> Command:
        prefix = self._choose(PREFIXES)
        first = self._instance(CanaryRole.FIRST)
        rules, _ = self._reader.tables(partial(protection_rows.covering, prefix=prefix))
        trial = enforcement.strictest(rules) if rules and self._chance(0.7) else self._trial()
        keys = [
            NewValue(b"b", self._choose([b"", b"1", b"v" * 900]), self._choose([None, 3])),
            NewValue(b"c", self._choose([None, b"c"])),
        ]
        if (row := self._reader.get(prefix + b"b").row) and self._chance(0.3):
            keys[0] = NewValue(b"b", row.value)  # this clears the key's TTL
        start = rollouts.StartRollout(prefix, keys, origin=self._choose(ORIGINS))
        if self._chance(0.3):
            start = replace(start, emergency=self._chance(0.4), is_unused=self._chance(0.5))
        else:
            chosen = [Instance(first.name, [b"process"])]
            start = replace(start, steps=trial.steps, bake_ms=trial.bake_ms, chosen=chosen, total=3)
            if self._chance(0.8):  # otherwise it begins as at level 4
                start = replace(start, first=first, confirm_ms=trial.confirm_ms, gates=trial.gates)
                start = replace(start, repair=self._chance(0.2), drill=self._chance(0.15))
        return IfSchemaUnchanged(self.checks_version(prefix), replace(start, aborts=aborts))

    def _instance(self, role: CanaryRole) -> InstanceRecord:
        name = self._choose(NAMES)
        blame = self._choose(list(rollouts.Blame))
        failures = self._choose([("", 0, 0), ("crashed", 2, 1), (self._choose(FAILURES), 1, 0)])
        return InstanceRecord(name.encode(), name, b"group", b"process", role, blame, *failures)

    def _update(self, rollout: rows.Rollout) -> Command:
        before = rollout.progress or Progress(rollout.bake_ms)
        passed = before.passed + self._chance(0.5)
        total = self._choose([0, 4])
        waiting = self._choose(["a report", self._choose(WAITS)])
        progress = replace(before, baseline=3, passed=passed, total=total, waiting=waiting)
        group = rollouts.GroupRecord(b"group", "web", self._choose(list(rollouts.GroupState)), 1)
        instance = self._instance(self._choose(list(CanaryRole)))
        changed: list[rollouts.FleetRecord] = [group, instance]
        if self._chance(0.2):
            changed.append(rollouts.StopRecord(instance.id, group.id, self._choose([1, 3])))
        if self._chance(0.2):
            changed.append(rollouts.ReadyRecord(instance.id))
        finding = self._choose([None, self._choose(CAUSES)]) if rollout.drill else None
        removed = [name.encode() for name in NAMES if self._chance(0.1)]
        version = rollout.version + self._chance(0.1)
        requests = REQUESTS if passed > before.passed else None
        unread = [RECENT] if requests else []
        return rollouts.UpdateRollout(
            rollout.id, version, progress, changed, removed, finding, requests, unread
        )
