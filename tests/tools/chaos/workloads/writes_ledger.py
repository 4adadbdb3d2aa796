"""Compares the cluster's history with what the writers sent, and the watches with the history.

The history supplies only the order of the writes. The ledger computes the effect of each write
itself. A value is a short text here, and None means that the key does not exist.
"""

from bisect import bisect_right
from collections import defaultdict, deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from typing import NamedTuple

from tests.tools.chaos.connection import Outcome
from tests.tools.chaos.record import Promise, Step
from tests.tools.chaos.run import Run

Rows = Mapping[str, tuple[str, int]]
"""The value and the ModifyIndex of each key that exists."""


@dataclass(slots=True)
class Write:
    """A write with all its attempts.

    :ivar reason: is unique, so it identifies the write in the history.
    :ivar keys: the keys that get the value, in byte order.
    :ivar at: the index in the acknowledgement.
    :ivar steps: the first attempt, and the last one if there were several.
    """

    author: str
    reason: str
    keys: tuple[str, ...]
    value: str | None
    outcome: Outcome = Outcome.UNKNOWN
    at: int = 0
    steps: tuple[Step, ...] = ()


class Change(NamedTuple):
    """An entry of the history, or an event of a watch.

    :ivar keys: each changed key with its old and its new value.
    """

    at: int
    author: str
    reason: str
    keys: tuple[tuple[str, str | None, str | None], ...]

    def __str__(self) -> str:
        keys = ", ".join(f"{key} from {old} to {new}" for key, old, new in self.keys)
        return (
            f"the change {self.at} by {self.author!r} for {self.reason!r} ({keys or 'no effect'})"
        )


class Ledger:
    """The writes and the changes of a run. One thread checks; any thread may add writes.

    :ivar writes: by their reasons. A writer adds a write before its first attempt.
    :ivar finished: the writes that are no longer repeated, and that are not yet checked.
    :ivar known: the index up to which the ledger has all changes.
    """

    def __init__(self, run: Run) -> None:
        self.writes: dict[str, Write] = {}
        self.finished: deque[Write] = deque()
        self.known = 0
        self._run = run
        self._changes: list[Change] = []
        self._applied: dict[str, tuple[int, Step]] = {}
        self._revisions: dict[str, list[tuple[int, str | None]]] = defaultdict(list)

    def take_history(
        self, after: int, until: int, changes: Sequence[Change], read: Step
    ) -> list[Write]:
        """Check all changes that a node lists between two indexes, oldest first.

        :param read: a consistent read. So it must show each write that was acknowledged before it.
        :returns: the acknowledged writes that the node lacks.
        """
        missing = []
        repeated = [change for change in changes if change.at <= self.known]
        expected = self._between(after, min(until, self.known))
        if difference := _first_difference(expected, repeated):
            sentence = f"Two nodes have different histories: {read.node} {difference}."
            self._run.violated(Promise.HISTORY, sentence, *self._proof(expected, repeated), read)
            absent = {change.reason for change in expected} - {change.reason for change in repeated}
            missing = [self.writes[reason] for reason in sorted(absent & self.writes.keys())]
        for change in changes[len(repeated) :]:
            self._append(change, read)
        self.known = max(self.known, until)
        while self.finished and _ended(self.finished[0]) < read.called:
            missing += self._settle(self.finished.popleft())
        return [write for write in missing if write.outcome is Outcome.ANSWERED]

    def check_event(
        self, prefix: str, after: int, at: int, got: list[Change], *steps: Step
    ) -> None:
        """Check that a watch has moved from one id to the next with exactly the right changes."""
        expected = [
            change for change in self._between(after, at) if change.keys[0][0].startswith(prefix)
        ]
        difference = "goes back" if at < after else _first_difference(expected, got)
        if difference:
            sentence = f"Between the ids {after} and {at}, the watch of {prefix} {difference}."
            self._run.violated(Promise.WATCH, sentence, *self._proof(expected, got), *steps)
        self._run.checked(Promise.WATCH)

    def check_rows(
        self, promise: Promise, keys: Sequence[str], at: int, rows: Rows, read: Step
    ) -> None:
        """Check that a read shows the state of some keys at an index."""
        expected = self._rows(keys, at)
        for key in sorted(expected.keys() | rows.keys()):
            if rows.get(key) != expected.get(key):
                sentence = (
                    f"A read shows {key} with the value and index {rows.get(key)}, but the writes"
                    f" up to index {at} result in {expected.get(key)}."
                )
                last = self._between(0, expected[key][1])[-1:] if key in expected else []
                self._run.violated(promise, sentence, *self._proof(last, []), read)
                break
        self._run.checked(promise)

    def check_revisions(self, key: str, count: int, got: Sequence[Change], read: Step) -> None:
        """Check the newest revisions of a key, oldest first. They have no old values."""
        expected = [
            self._between(at - 1, at)[0]._replace(keys=((key, None, value),))
            for at, value in self._revisions[key][-count:]
        ]
        if difference := _first_difference(expected, got):
            sentence = f"The list of the revisions of {key} {difference}."
            self._run.violated(Promise.HISTORY, sentence, *self._proof(expected, got), read)
        self._run.checked(Promise.HISTORY)

    def _append(self, change: Change, read: Step) -> None:
        write = self.writes.get(change.reason)
        violated = self._run.violated
        if write is None:
            violated(Promise.HISTORY, f"The history has {change}, which no client sent.", read)
        elif change != (expected := self._effect(write, change.at)):
            sentence = f"The history has {change}, but this write would cause {expected}."
            violated(Promise.HISTORY, sentence, *write.steps, read)
        elif write.reason in self._applied:
            first, first_read = self._applied[write.reason]
            sentence = f"One write was applied twice: at index {first}, and as {change}."
            violated(Promise.ONCE, sentence, *write.steps, first_read, read)
        elif write.outcome is Outcome.REJECTED:
            violated(Promise.ONCE, f"A rejected write caused {change}.", *write.steps, read)
        else:
            self._applied[write.reason] = (change.at, read)
        self._changes.append(change)
        for key, _, value in change.keys:
            self._revisions[key].append((change.at, value))

    def _settle(self, write: Write) -> Iterator[Write]:
        """Compare the outcome of a write with the history. Yield the write if it is missing."""
        if write.outcome is Outcome.UNKNOWN:
            return
        self._run.checked(Promise.ONCE)
        if write.reason not in self._applied:
            # The deletion of a key that does not exist is not a change.
            if self._effect(write, write.at).keys:
                yield write
            return
        at, read = self._applied[write.reason]
        if at != write.at:
            told = f"acknowledged at index {write.at}" if write.at else "rejected"
            sentence = f"A write took effect at index {at}, but it was {told}."
            self._run.violated(Promise.ONCE, sentence, *write.steps, read)

    def _effect(self, write: Write, at: int) -> Change:
        old = {key: value for key, (value, _) in self._rows(write.keys, at - 1).items()}
        keys = ((key, old.get(key), write.value) for key in write.keys)
        return Change(at, write.author, write.reason, tuple(k for k in keys if k[1] != k[2]))

    def _rows(self, keys: Sequence[str], at: int) -> Rows:
        rows = {}
        for key in keys:
            if count := bisect_right(self._revisions[key], at, key=lambda revision: revision[0]):
                index, value = self._revisions[key][count - 1]
                if value is not None:
                    rows[key] = (value, index)
        return rows

    def _between(self, after: int, until: int) -> list[Change]:
        start, end = (bisect_right(self._changes, at, key=lambda c: c.at) for at in (after, until))
        return self._changes[start:end]

    def _proof(self, expected: Sequence[Change], got: Sequence[Change]) -> tuple[Step, ...]:
        """Return the attempts of the first write in which two lists differ."""
        pairs = zip_longest(expected, got)
        change = next((wanted or other for wanted, other in pairs if wanted != other), None)
        return self.writes[change.reason].steps if change and change.reason in self.writes else ()


def _ended(write: Write) -> float:
    return write.steps[-1].returned or write.steps[-1].called


def _first_difference(expected: Sequence[Change], got: Sequence[Change]) -> str:
    for wanted, other in zip_longest(expected, got):
        if wanted and (not other or wanted.at < other.at):
            return f"lacks {wanted}"
        if wanted != other:
            return f"has {other} instead of {wanted or 'nothing'}"
    return ""
