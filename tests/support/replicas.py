"""Simulated replicas that apply the same log with different batch boundaries.

The test controls which node is the leader, its clock, and when followers catch up.
"""

import io
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

from service.domain import codec
from service.domain.commands import Command
from service.features.state import REGISTRY
from service.ipc import protocol
from service.store.machine import KvMachine
from tests.support.api_worker import Worker


class Replicas:
    """In-process web workers that share one log.

    :ivar now_ms: the leader's wall-clock time.
    """

    def __init__(self, directory: Path, random: Random, count: int = 3, **settings: Any) -> None:
        self.now_ms = 1_700_000_000_000
        self.workers: list[Worker] = []
        self._random = random
        self._term = 1
        self._log: list[tuple[int, int, bytes | None]] = [(index, 1, None) for index in (1, 2, 3)]
        for number in range(count):
            (directory / str(number)).mkdir()
            self.workers.append(worker := Worker(directory / str(number), **settings))
            worker.agent.apply = partial(self._append, worker)  # type: ignore[method-assign]  # the log
        self.leader = self.workers[0]

    @property
    def index(self) -> int:
        """The index of the last entry."""
        return len(self._log)

    def close(self) -> None:
        """Shut down all workers."""
        for worker in self.workers:
            worker.close()

    def propose(self, command: Command) -> bytes:
        """Apply a command on the leader, and return its result."""
        return self._append(self.leader, codec.stamp(codec.encode(command), 0))

    def catch_up(self, worker: Worker) -> None:
        """Apply a node's outstanding log entries in randomly sized batches."""
        machine = worker.agent.machine
        while rest := self._log[machine.applied_index :]:
            batch = rest[: self._random.choice((1, 3, 100))]
            machine.apply(batch, awaited=self._random.random() < 0.3)
        _announce(worker)

    def elect(self, worker: Worker) -> None:
        """Make a node the leader in a new term."""
        self.catch_up(worker)
        self.leader = worker
        self._term = self._term + 1
        self._append(worker, None)

    def restart(self, worker: Worker) -> None:
        """Close and reopen a node's state machine."""
        worker.agent.machine.close()
        worker.agent.machine = KvMachine(worker.reader.data_dir, REGISTRY)

    def install_snapshot(self, worker: Worker) -> None:
        """Replace a node's state with the leader's."""
        capture = self.leader.agent.machine.capture()
        image = io.BytesIO()
        capture.write(image.write)
        capture.close()
        image.seek(0)
        worker.agent.machine.restore(capture.index, capture.term, image.read)
        _announce(worker)

    def _append(self, worker: Worker, entry: bytes | None) -> bytes:
        assert worker is self.leader
        data = entry and codec.stamp(entry[codec.STAMP_BYTES :], self.now_ms)
        self._log.append((self.index + 1, self._term, data))
        (result,) = worker.agent.machine.apply(self._log[-1:])
        _announce(worker)
        return result


def _announce(worker: Worker) -> None:
    changes = worker.agent.machine.take_changes()
    if not changes.nothing:
        worker.agent.announce(protocol.Changed(*changes[:6]))
