"""Runs clients of every kind during an upgrade, and compares their answers with the logs."""

import threading
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain
from typing import NamedTuple, Protocol

from service.domain.codec import encode
from tests.support.cluster import Cluster, wait_until
from tests.support.disturbances import ports
from tests.support.links import Connection
from tests.tools.faults import lock_log, session_clients, watch_clients, watch_log, write_log
from tests.tools.faults.lock_log import Logged
from tests.tools.faults.patient_clients import Client
from tests.tools.faults.session_faults import PLANS
from tests.tools.faults.watch_clients import Journal, Watcher
from tests.tools.faults.write_clients import PREFIX, Reader, Writer
from tests.tools.faults.write_faults import settle, state

PATIENT, WRITERS, LOCKERS = 4, 4, 6
PAUSE_SECONDS = 0.5
"""Of a client between two locks, on average."""
LOCKS = [f"{session_clients.PREFIX}{number}" for number in range(3)]
WATCHED = ["watched/1", "watched/2", "watched/tree/"] * 4
JOURNALLED = ["watched/1", "watched/2", "watched/tree/1", "watched/tree/2"]
END_SECONDS = 60.0

Stoppable = Client | session_clients.Client | watch_clients.Writer | Writer | Reader
Logs = Mapping[str, Sequence[Logged]]
"""Of each node, by its name."""


class Findings(NamedTuple):
    """What a judge found: violations, one line each; and what was looked at, in words."""

    violations: list[str]
    told: str


class Load(Protocol):
    """Clients of one kind."""

    def start(self) -> None:
        """Let them begin."""
        ...

    def done(self) -> int:
        """How much they have done so far."""
        ...

    def stop(self) -> None:
        """Let them end. All nodes run and are ready."""
        ...

    def judge(self, logs: Logs, moments: Sequence[float]) -> Findings:
        """Hold what they were told against the logs. The nodes have stopped.

        :param moments: when a leader was stopped, in seconds of the wall clock.
        """
        ...


class Patience:
    """Clients that repeat what fails. See :class:`Load`."""

    def __init__(self, cluster: Cluster, attempts: int = 2) -> None:
        at = ports(cluster)
        self._clients = [Client(number, at, attempts) for number in range(PATIENT)]

    def start(self) -> None:
        """Let them begin."""
        _start(self._clients)

    def done(self) -> int:
        """The requests of the client that has made the fewest."""
        return min(client.requests for client in self._clients)

    def stop(self) -> None:
        """Let them end; each compares what it wrote with what every node has."""
        _stop(self._clients)

    def judge(self, _logs: Logs, _moments: Sequence[float]) -> Findings:
        """Collect what they found themselves."""
        made = sum(client.requests for client in self._clients)
        repeated = sum(client.repeated for client in self._clients)
        violations = list(chain(*(client.violations for client in self._clients)))
        return Findings(violations, f"{made} patient requests, {repeated} made a second time")


class Writes:
    """Writers that ask for all kinds of writes, possible or not, and readers. See :class:`Load`."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self._cluster = cluster
        self._writers = [Writer(number, ports(cluster), seed) for number in range(WRITERS)]
        self._reader = Reader(0, ports(cluster), seed)
        self._until = 0
        self._states: dict[str, list[write_log.Row]] = {}

    def start(self) -> None:
        """Let them begin."""
        _start([*self._writers, self._reader])

    def done(self) -> int:
        """Attempts to write."""
        return sum(len(writer.attempts) for writer in self._writers)

    def stop(self) -> None:
        """Let them end, and keep what every node has."""
        _stop([*self._writers, self._reader])
        self._until = settle(self._cluster)
        self._states = {node.name: state(node) for node in self._cluster.nodes}

    def judge(self, logs: Logs, _moments: Sequence[float]) -> Findings:
        """Compare answers, logs and states."""
        own = {name: list(filter(_is_of_writers, log)) for name, log in logs.items()}
        attempts = [attempt for writer in self._writers for attempt in writer.attempts]
        verdict = write_log.judge(own, self._until, attempts, self._reader.seen, self._states)
        outcomes = (write_log.DONE, write_log.UNMET, write_log.REJECTED, write_log.UNKNOWN)
        told = ", ".join(f"{verdict.counts[outcome]} {outcome}" for outcome in outcomes)
        return Findings(verdict.violations, f"{len(attempts)} writes of all kinds: {told}")


class Locks:
    """Clients with sessions that contend for locks. See :class:`Load`."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        at = ports(cluster)
        self._clients = [
            session_clients.Client(
                number, at, plan, keys=LOCKS, seed=seed, pause_seconds=PAUSE_SECONDS
            )
            for number, plan in enumerate(PLANS[:LOCKERS])
        ]

    def start(self) -> None:
        """Let them begin."""
        _start(self._clients)

    def done(self) -> int:
        """Attempts to acquire, release and renew."""
        return sum(len(client.attempts) for client in self._clients)

    def stop(self) -> None:
        """Let them end."""
        _stop(self._clients)

    def judge(self, logs: Logs, moments: Sequence[float]) -> Findings:
        """Every lock had one holder at a time, and no session died early."""
        attempts = list(chain(*(client.attempts for client in self._clients)))
        seen = chain(*(client.seen for client in self._clients))
        verdict = lock_log.judge(next(iter(logs.values())), attempts, seen, moments).verdict
        acquired = verdict.counts["lock true"]
        told = f"{len(attempts)} requests for locks, {acquired} acquired"
        return Findings(verdict.violations, told)


class Watches:
    """Watchers that wait for changes, and a writer that makes them. See :class:`Load`."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        at, running = ports(cluster), threading.Event()
        running.set()
        self._link = Connection(at, 0)
        self._journal = Journal()
        self._writer = watch_clients.Writer(
            0, at, self._journal, keys=JOURNALLED, seed=seed, running=running
        )
        self._watchers = [Watcher(number, at, target) for number, target in enumerate(WATCHED)]

    def start(self) -> None:
        """Let them begin."""
        _start([self._writer, *self._watchers])

    def done(self) -> int:
        """Answers to blocking queries."""
        return sum(len(watcher.watched.answers) for watcher in self._watchers)

    def stop(self) -> None:
        """Let the writer end, change every key once more, and wait until the watchers see it."""
        _stop([self._writer])
        for key in JOURNALLED:
            while self._journal.put(self._link, key) != "true":
                pass
        for watcher in self._watchers:
            target = watcher.watched.target
            listing = "recurse&" if target.endswith("/") else ""
            last = self._link.ask("GET", f"/v1/kv/{target}?{listing}consistent").index
            _wait_for(watcher, last)
            watcher.stopping.set()
        self._link.close()

    def judge(self, logs: Logs, _moments: Sequence[float]) -> Findings:
        """Every watcher has seen what it had to, and no query failed twice."""
        _join(self._watchers)
        watched = [watcher.watched for watcher in self._watchers]
        verdict = watch_log.judge(next(iter(logs.values())), self._journal.writes, watched)
        impatient = [watcher for watcher in self._watchers if watcher.interrupted_again]
        twice = [f"{one.name}: {one.interrupted_again} queries failed twice" for one in impatient]
        answers, cut = self.done(), sum(watcher.interrupted for watcher in self._watchers)
        told = f"{answers} blocking queries answered, {cut} cut off"
        return Findings([*verdict.violations, *twice], told)


def _is_of_writers(entry: Logged) -> bool:
    return PREFIX.encode() in encode(entry.command)


def _wait_for(watcher: Watcher, index: int) -> None:
    wait_until(lambda: watcher.index >= index, f"{watcher.name} has seen index {index}")


def _start(threads: Iterable[threading.Thread]) -> None:
    for thread in threads:
        thread.start()


def _stop(clients: Sequence[Stoppable]) -> None:
    for client in clients:
        client.stopping.set()
    _join(clients)


def _join(threads: Iterable[threading.Thread]) -> None:
    for thread in threads:
        thread.join(END_SECONDS)
        assert not thread.is_alive(), f"{thread.name} hangs"
