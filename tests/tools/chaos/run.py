"""Runs workloads against a cluster, and collects what their checks find.

A run knows only the addresses of the nodes. So it works with containers and with processes.
"""

import random
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Protocol

from tests.tools.chaos.connection import Connection, Traffic
from tests.tools.chaos.record import Promise, Record, Step, Violation

VIOLATIONS_MAX = 5
"""So many violations of each promise are kept. Further ones mostly follow from the first."""


class NothingChecked(RuntimeError):
    """A workload has no result to check, so a run without a violation would prove nothing."""


class Workload(Protocol):
    """Clients of one kind, and the check of their results. Its class is called with the run."""

    def clients(self) -> Iterable[Callable[[], None]]:
        """Prepare the keys, and return the clients. The cluster is healthy at this time.

        Each client gets a thread, and returns soon after :attr:`Run.ended` is set.
        """

    def check(self) -> None:
        """Make the last checks. The clients have returned, and the cluster is healthy again."""


class Run:
    """What the workloads share. Any thread may use it.

    :param urls: for the name of each node, its address, such as ``http://127.0.0.1:8501``.
    :ivar ended: tells the clients to return.
    :ivar troubled: is set after a violation, or if a client has crashed.
    """

    def __init__(self, urls: Mapping[str, str], seed: int) -> None:
        self.urls = dict(urls)
        self.record = Record(seed, list(urls))
        self.ended = threading.Event()
        self.troubled = threading.Event()
        self._began = time.monotonic()
        self._traffic = Traffic()
        self._lock = threading.Lock()

    def now(self) -> float:
        """Return the seconds since the run began."""
        return time.monotonic() - self._began

    def random(self, name: str) -> random.Random:
        """Return random numbers that depend only on the seed and on this name."""
        return random.Random(f"{self.record.seed} {name}")

    def connect(self, client: str, node: str | None = None) -> Connection:
        """Return a connection for one thread. It begins at this node, or at a random one."""
        first = node or self.random(client).choice(list(self.urls))
        return Connection(client, self.urls, first, self.now, self._traffic)

    def paced(self, per_second: float) -> Iterator[int]:
        """Count until the run ends, at most at this rate. A delay of up to 5 s is made up for."""
        due = self.now()
        number = 0
        while not self.ended.wait(due - self.now()):
            yield number
            due = max(due + 1 / per_second, self.now() - 5)
            number = number + 1

    def clocks_were_right(self, since: float, until: float) -> bool:
        """Return whether no node had a wrong clock at any moment of this time."""
        return not any(
            fault.kind == "clock" and fault.began <= until and (fault.ended or until) >= since
            for fault in self.record.faults
        )

    def checked(self, promise: Promise, operations: int = 1) -> None:
        """Count operations whose results were compared with a promise."""
        with self._lock:
            counts = self.record.checked
            counts[promise.name] = counts.get(promise.name, 0) + operations

    def violated(self, promise: Promise, sentence: str, *steps: Step) -> None:
        """Record a broken promise, with the operations that prove it."""
        at = max((step.returned or step.called for step in steps), default=self.now())
        with self._lock:
            violations = self.record.violations
            if sum(other.promise is promise for other in violations) < VIOLATIONS_MAX:
                violations.append(Violation(promise, at, sentence, steps))
        self.troubled.set()

    @contextmanager
    def working(self, kinds: Iterable[Callable[["Run"], Workload]]) -> Iterator[None]:
        """Run the clients of these workloads during the block, and check their results after it.

        The block must leave the cluster healthy. If it raises an exception, the last checks are
        left out. An exception of a client is raised at the end of the block.
        """
        workloads = [kind(self) for kind in kinds]
        clients = [client for workload in workloads for client in workload.clients()]
        try:
            with ThreadPoolExecutor(len(clients) or 1) as threads:
                results = [threads.submit(self._guarded, client) for client in clients]
                try:
                    yield
                finally:
                    self.ended.set()
                    self.record.seconds = self.now()
        finally:
            self.record.traffic, self.record.pauses = self._traffic.summary(self.record.seconds)
        for result in results:
            result.result()
        for workload in workloads:
            try:
                workload.check()
            except NothingChecked:
                # A violation can end the run before the slower workloads have a result.
                if not self.record.violations:
                    raise

    def _guarded(self, client: Callable[[], None]) -> None:
        try:
            client()
        except BaseException:
            self.troubled.set()
            raise
