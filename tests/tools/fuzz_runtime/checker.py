"""The safety rules for every applied entry, write, read, and lease."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from raft.errors import Outcome, RaftError
from tests.tools.fuzz_runtime.virtual_time import Scheduler


@dataclass(slots=True)
class Write:
    """A proposed batch. Each command is unique within the run."""

    node: str
    commands: tuple[bytes, ...]
    outcome: tuple[bytes, ...] | RaftError | None = None


class Checker:
    """Compares what the nodes apply with what they tell their clients.

    :ivar visible_index: the highest index that a completed read or write has shown to a client.
    :ivar leases: each node's last published lease, as (true expiry time, commit index). A lease
        outlives a crash, because other processes may still be serving reads under it.
    :ivar counts: how often each kind of event occurred.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self.visible_index = 0
        self.leases: dict[str, tuple[float, int]] = {}
        self.counts: Counter[str] = Counter()
        self._scheduler = scheduler
        self._fail = scheduler.fail
        self._terms: dict[int, int] = {}
        self._commands: dict[int, bytes | None] = {}
        self._indexes: dict[bytes, int] = {}
        self._rejected: set[bytes] = set()

    def on_apply(self, entries: Sequence[tuple[int, int, bytes | None]]) -> None:
        """Check the (index, term, command) entries that a node is about to apply."""
        for index, term, command in entries:
            if self._terms.setdefault(index, term) != term:
                self._fail("agreement", f"index {index} has terms {self._terms[index]} and {term}")
            self._check_committed(index, command)

    def on_write(self, write: Write, outcome: tuple[bytes, ...] | RaftError) -> None:
        """Record and check a write's outcome."""
        self._scheduler.record(write.node, "completes", (write.commands, outcome))
        if write.outcome is not None:
            self._fail("one outcome", f"{write} completed again with {outcome!r}")
        write.outcome = outcome
        if isinstance(outcome, RaftError):
            self.counts[f"{outcome.outcome} writes"] += 1
            if outcome.outcome is Outcome.REJECTED:
                self._rejected.update(write.commands)
                for command in write.commands:
                    self._check_rejection(command)
            return
        self.counts["acknowledged writes"] += 1
        for command, result in zip(write.commands, outcome, strict=True):
            index, echo = result.split(b":")
            if echo != command:
                self._fail("results", f"{command!r} returned {result!r}")
            self._check_committed(int(index), command)
            self._make_visible(int(index))

    def on_read(self, node: str, required_index: int, outcome: int | RaftError) -> None:
        """Check that a read includes ``required_index``, which was visible when the read began."""
        self._scheduler.record(node, "reads", outcome)
        if isinstance(outcome, RaftError):
            return
        self.counts["reads"] += 1
        if outcome < required_index:
            self._fail("linearizable reads", f"{node} read index {outcome} after {required_index}")
        self._make_visible(outcome)

    def _check_committed(self, index: int, command: bytes | None) -> None:
        if (other := self._commands.setdefault(index, command)) != command:
            self._fail("agreement", f"index {index} holds both {other!r} and {command!r}")
        if command is None:
            return
        if (first := self._indexes.setdefault(command, index)) != index:
            self._fail("at most once", f"{command!r} committed at indexes {first} and {index}")
        self._check_rejection(command)

    def _check_rejection(self, command: bytes) -> None:
        if command in self._rejected and command in self._indexes:
            self._fail("rejected writes", f"{command!r} was rejected, but it committed")

    def _make_visible(self, index: int) -> None:
        self.visible_index = max(self.visible_index, index)
        for node, (expires_at, commit_index) in self.leases.items():
            if expires_at > self._scheduler.now and commit_index < self.visible_index:
                self._fail(
                    "linearizable reads",
                    f"{node} holds a lease at index {commit_index} after {self.visible_index}",
                )
