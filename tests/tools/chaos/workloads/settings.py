"""Checks that live settings are never invalid, partially updated, or out of order.

A writer sets two keys to increasing numbers, using negative ones for invalid changes. At the end,
every instance must have the last valid value, and every node must report that it does.
"""

from collections.abc import Callable
from functools import partial

from tests.tools.chaos.connection import Answer, Outcome
from tests.tools.chaos.record import Guarantee, Step
from tests.tools.chaos.run import NothingChecked, Run
from tests.tools.chaos.workloads.fleet import Fleet, Pair, eventually, transaction

PREFIX = "chaos/settings/"
CHANGES_PER_SECOND = 2
INVALID_SHARE = 0.2


class Settings:
    """The writer and the instances."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._fleet = Fleet(run, PREFIX, self.changed)
        self._connection = run.connect("settings-writer")
        self._number = 0
        self._request = transaction(PREFIX, 0)
        self._writes: dict[int, Step] = {}
        self._shown: dict[str, tuple[Pair, Step]] = {}

    def clients(self) -> list[Callable[[], None]]:
        """Write the initial settings and start the instances."""
        self._connection.send_with_retries("GET", f"/v1/settings?prefix={PREFIX}").expect(200)
        self._finish_write()
        self._fleet.start()
        return [self._write]

    def changed(self, name: str, old: Pair, new: Pair) -> None:
        """Check the values passed to an instance's change callback."""
        now = self._run.now()
        before, earlier = self._shown.get(name) or (old, Step(name, f"started with {old}", 0, 0))
        step = Step(name, f"changed to {new}", now, now)
        self._shown[name] = new, step
        self._run.checked(Guarantee.SETTINGS)
        if problem := _problem(before, new):
            writes = filter(None, map(self._writes.get, sorted({new.number, new.twin}, key=abs)))
            self._run.violated(
                Guarantee.SETTINGS, f"{name} showed {problem}.", earlier, *writes, step
            )

    def check(self) -> None:
        """Check the instance list after a valid change, an invalid change, and shutdown."""
        with self._fleet as fleet:
            self._finish_write()
            self._prepare(is_valid=True)
            number = self._number
            index = self._finish_write()
            if not eventually(lambda: not fleet.without(number)):
                self._report_stale(number, "never got the last valid settings")
                return
            self._check_list(dict.fromkeys(fleet.instances, ("current", index)))
            self._prepare(is_valid=False)
            self._finish_write()
            self._check_list(dict.fromkeys(fleet.instances, ("rejected", index)))
            self._report_stale(number, "did not keep the last valid settings")
        self._check_list({})
        if not self._shown:
            raise NothingChecked("no instance has called its callback")

    def _write(self) -> None:
        """Retry each change until it completes, so that it can't overwrite a later one."""
        rng = self._run.random("settings")
        for _ in self._run.paced(CHANGES_PER_SECOND):
            if self._number in self._writes:
                self._prepare(is_valid=rng.random() > INVALID_SHARE)
            if (answer := self._connection.send(*self._request)).outcome is Outcome.ANSWERED:
                self._note(answer)

    def _prepare(self, *, is_valid: bool) -> None:
        self._number = (abs(self._number) + 1) * (1 if is_valid else -1)
        self._request = transaction(PREFIX, self._number)

    def _finish_write(self) -> int:
        return self._note(self._connection.send_with_retries(*self._request))

    def _note(self, answer: Answer) -> int:
        index = int(answer.expect(200).json()["Results"][0]["KV"]["ModifyIndex"])
        text = f"one transaction set number and twin to {self._number} at index {index}"
        self._writes[self._number] = answer.step(text)
        return index

    def _report_stale(self, number: int, problem: str) -> None:
        for name in self._fleet.without(number):
            now = self._run.now()
            step = Step(name, f"has {self._fleet.instances[name].current}", now, now)
            self._run.violated(Guarantee.SETTINGS, f"{name} {problem}.", self._writes[number], step)

    def _check_list(self, states: dict[str, tuple[str, int]]) -> None:
        """Check that every node eventually lists exactly these instances, states, and revisions."""
        steps: dict[str, Step] = {}

        def is_right(node: str) -> bool:
            answer = self._connection.send_with_retries(
                "GET", f"/v1/clients?prefix={PREFIX}", node=node
            )
            found = answer.expect(200).json()
            reporting = (
                instance for instance in found["Clients"] if instance["State"] != "fetched"
            )
            listed = {
                instance["Name"]: (instance["State"], instance["Index"]) for instance in reporting
            }
            steps[node] = answer.step(f"listed {listed}; unreachable: {found['Unreachable']}")
            return listed == states and not found["Unreachable"]

        for node in self._run.urls:
            self._run.checked(Guarantee.SETTINGS)
            if not eventually(partial(is_right, node)):
                sentence = f"The instance list on {node} never converged; expected {states}."
                self._run.violated(
                    Guarantee.SETTINGS, sentence, self._writes[self._number], steps[node]
                )
                return


def _problem(before: Pair, new: Pair) -> str:
    if new.number != new.twin:
        return "half of a change: the two keys differ, but they are always written together"
    if new.number < 0:
        return "invalid settings: the model allows no negative number"
    if new.number <= before.number:
        return "settings that are not newer than those it had before"
    return ""
