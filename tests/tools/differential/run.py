"""Runs request sequences against both servers and minimizes failing ones."""

import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from tests.tools.differential.compare import Order, compare
from tests.tools.differential.differences import named
from tests.tools.differential.operations import Memory, Operation, Sequence
from tests.tools.differential.wire import Closed, Connection, Reply


@dataclass
class Counts:
    """Statistics for a run.

    :ivar named: how often each intentional difference occurred.
    """

    sequences: int = 0
    kinds: Counter[str] = field(default_factory=Counter)
    statuses: Counter[str] = field(default_factory=Counter)
    named: Counter[str] = field(default_factory=Counter)

    @property
    def operations(self) -> int:
        """The number of requests sent to each server."""
        return self.kinds.total()

    def add(self, other: "Counts") -> None:
        """Merge in another run's counts."""
        self.sequences += other.sequences
        self.kinds += other.kinds
        self.statuses += other.statuses
        self.named += other.named


@dataclass(frozen=True, slots=True)
class Failure:
    """An unexpected difference.

    :ivar position: the operation's index in its sequence.
    """

    position: int
    operation: Operation
    messages: tuple[str, ...]


class Session:
    """Connections to both servers, and the state observed since they started.

    :param ports: Consul's port and kvorum's port.
    """

    def __init__(self, ports: tuple[int, int]) -> None:
        self._connections = (Connection(ports[0]), Connection(ports[1]))
        self._order = Order()
        self._runs = 0
        self.counts = Counts()

    def run(self, sequence: Sequence) -> Failure | None:
        """Run a sequence under a unique prefix, then clean up."""
        self._runs += 1
        self.counts.sequences += 1
        prefix = f"q{self._runs}/"
        memories = (Memory(prefix, sequence.keys), Memory(prefix, sequence.keys))
        try:
            for position, operation in enumerate(sequence.operations):
                messages, ends = self._step(operation, memories)
                if messages:
                    self._order = Order()
                    return Failure(position, operation, tuple(messages))
                if ends:
                    # Only one server may have applied this write and advanced its index.
                    self._order = Order()
                    break
            return None
        finally:
            self._clean_up(memories)

    def _step(
        self, operation: Operation, memories: tuple[Memory, Memory]
    ) -> tuple[list[str], bool]:
        """Send a request to both servers and compare the responses.

        :returns: the differences, and whether the sequence has to stop.
        """
        replies = self._ask(operation, memories)
        self.counts.kinds[operation.kind] += 1
        self.counts.statuses[str(replies[0].status)] += 1
        for memory, reply in zip(memories, replies, strict=True):
            memory.learn(operation, reply)
        messages = compare(operation, memories, replies, self._order)
        if not messages:
            return [], False
        meant = named(operation, replies, messages)
        if meant is None:
            return messages, True
        self.counts.named[meant.name] += 1
        return [], meant.ends

    def _ask(self, operation: Operation, memories: tuple[Memory, Memory]) -> tuple[Reply, Reply]:
        """Send to both servers before reading either response, so that they work in parallel."""
        for connection, memory in zip(self._connections, memories, strict=True):
            connection.send(memory.request(operation))
        found = []
        for connection in self._connections:
            try:
                found.append(connection.receive(operation.method))
            except Closed as error:
                found.append(Reply(0, {}, str(error).encode()))
        return found[0], found[1]

    def _clean_up(self, memories: tuple[Memory, Memory]) -> None:
        count = max(len(memory.sessions) for memory in memories)
        for number in range(count):
            self._ask(Operation("", "PUT", f"/v1/session/destroy/<S{number}>"), memories)
        self._ask(Operation("", "DELETE", "/v1/kv/?recurse"), memories)


def shorten(
    sequence: Sequence,
    failure: Failure,
    run: Callable[[Sequence], Failure | None],
    seconds: float = 20.0,
) -> tuple[Sequence, Failure]:
    """Minimize a sequence while keeping it failing on the same operation.

    :param seconds: the time limit, after which the best result so far is returned.
    """
    deadline = time.monotonic() + seconds
    operations = sequence.operations[: failure.position + 1]
    size = max(1, len(operations) // 2)
    while time.monotonic() < deadline:
        position = 0
        removed = False
        while position < len(operations) - 1 and time.monotonic() < deadline:
            fewer = Sequence(
                sequence.keys,
                operations[:position] + operations[min(position + size, len(operations) - 1) :],
            )
            again = run(fewer)
            if again is not None and again.operation == failure.operation:
                operations = fewer.operations[: again.position + 1]
                failure = again
                removed = True
            else:
                position += size
        if size == 1 and not removed:
            break
        size = max(1, size // 2)
    return Sequence(sequence.keys, operations), failure
