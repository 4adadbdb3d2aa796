"""Checks that a protected prefix only changes through rollouts that pass its gate.

A client keeps attempting direct writes, and none may be acknowledged or appear in the history.

The gate is a real ``kvorum gate``, which prints each verdict before reporting it. The check relies
on that output, because a delayed rollout can receive a verdict intended for another.
"""

import itertools
import json
import re
from collections import defaultdict
from http import HTTPStatus
from uuid import uuid4

from tests.tools.chaos.record import Guarantee, Step
from tests.tools.chaos.run import Run
from tests.tools.chaos.workloads.fleet import Fleet, addresses, encoded, transaction
from tests.tools.chaos.workloads.program import Program
from tests.tools.chaos.workloads.rollout_series import Kind, Rollout, RolloutSeries, has_passed

PARENT = "chaos/protection/"
PREFIX = f"{PARENT}prod/"
FORBIDDEN = 10**9
"""The value used by direct writes and never by rollouts."""
_VALUE = b"%d" % FORBIDDEN
_APPLY = {"Prefix": PARENT, "Keys": encoded(PREFIX, FORBIDDEN, "New")}
PLAIN_WRITES: list[tuple[str, str, bytes | None]] = [
    ("PUT", f"/v1/kv/{PREFIX}number", _VALUE),
    ("PUT", f"/v1/kv/{PREFIX}number?ttl=1h", _VALUE),
    ("PUT", f"/v1/kv/{PREFIX}new?cas=0", _VALUE),
    ("DELETE", f"/v1/kv/{PREFIX}twin", None),
    ("DELETE", f"/v1/kv/{PARENT}?recurse", None),
    ("POST", "/v1/rollouts", json.dumps(_APPLY).encode()),
    transaction(PREFIX, FORBIDDEN)[:3],
]
GATE_COMMAND = "sh", "-c", 'read -r code <verdict; exit "${code:-75}"'
EXIT_CODES = {Kind.VETOED: 1, Kind.UNDECIDED: 75}
REFUSED = "plain writes refused"
STOPPED = "stopped by the gate"


class Protection(RolloutSeries):
    """The workload for :attr:`Guarantee.PROTECTION` and :attr:`Guarantee.GATES`."""

    PREFIX = PREFIX
    PROMISE = Guarantee.PROTECTION
    KINDS = Kind.UNDECIDED, Kind.GOOD, Kind.VETOED, Kind.REGRETTED
    NEEDED = REFUSED, STOPPED, "done"

    def __init__(self, run: Run) -> None:
        super().__init__(run)
        self._fleet = Fleet(run, PREFIX, self._changed)
        self._writer = run.connect("careless-writer")
        self._writes = itertools.cycle(PLAIN_WRITES)
        self._exit_codes: dict[str, set[int]] = defaultdict(set)

    def _set_up(self) -> None:
        rule = json.dumps({"Steps": self.STEPS, "Bake": "1s", "Gates": ["errors"]})
        self._connection.send_with_retries("PUT", f"/v1/protection/{PREFIX}", rule.encode()).expect(
            200
        )
        options = "errors", "--prefix", PREFIX, "--interval", "1", "--", *GATE_COMMAND
        self._gate = self._stack.enter_context(Program(addresses(self._run, 0), "gate", *options))
        self._stack.enter_context(self._fleet).start()

    def _tick(self) -> None:
        method, path, body = next(self._writes)
        headers = self._rng.choice([None, {"Idempotency-Key": str(uuid4())}])
        answer = self._writer.send(method, path, body, headers)
        if answer.status == HTTPStatus.OK:
            step = answer.step(f"{method} {path} was acknowledged")
            self._run.violated(self.PROMISE, "A direct write to a protected key succeeded.", step)
        elif b"is protected" in answer.body:
            self._run.checked(self.PROMISE)
            self._evidence[REFUSED] += 1

    def _without(self, number: int) -> list[str]:
        return self._fleet.without(number)

    def _start(self, kind: Kind) -> None:
        self._read_verdicts()  # this also notices a gate that has ended
        (self._gate.folder / "verdict").write_text(f"{EXIT_CODES.get(kind, 0)}\n")
        super()._start(kind)

    def _should_withdraw(self, rollout: Rollout, kind: Kind) -> bool:
        if kind is Kind.UNDECIDED:  # it would be overdue only after two minutes
            return "which last reported" in rollout["Waiting"] and self._rng.random() < 0.2
        return super()._should_withdraw(rollout, kind)

    def _judge_outcome(self, rollout: Rollout, kind: Kind, start: Step) -> None:
        super()._judge_outcome(rollout, kind, start)
        self._read_verdicts()
        self._run.checked(Guarantee.GATES)
        if 0 in (codes := self._exit_codes[rollout["ID"]]):
            return
        if has_passed(rollout):
            sentence = f"Rollout {rollout['ID']} advanced, but its gate only exited with {codes}."
            self._run.violated(Guarantee.GATES, sentence, start, *self._looked)
        elif codes:
            self._evidence[STOPPED] += 1

    def _read_verdicts(self) -> None:
        for line in self._gate.new_lines():
            if found := re.search(r"rollout (\d+): exit code (\d+)", line):
                self._exit_codes[found[1]].add(int(found[2]))
