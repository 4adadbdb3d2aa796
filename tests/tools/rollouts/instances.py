"""Simulated instances, which follow docs/reference/client-protocol.md."""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from msgspec.structs import replace

from kvorum.live.lifecycle.request_counts import STUCK_SECONDS
from service.features.instances.model import (
    NO_REQUESTS,
    CanaryStatus,
    HealthCheck,
    Rejection,
    Report,
    Requests,
)
from tests.tools.rollouts.cluster import Cluster

CHECK_SECONDS = 2
START_PERIOD_SECONDS = 30
THREADS = 4
JOB = -1, 0
"""The machine that runs short-lived jobs. Initially empty groups have negative numbers."""


@dataclass(eq=False)
class Process:
    """One process. Its checks begin at ``ready_at``, after a start or a change."""

    key: bytes
    ready_at: float
    index: int
    has_change: bool
    trial: CanaryStatus | None = None
    rejected: Rejection | None = None
    is_failing: bool = False
    sent_at: float = -math.inf
    requests: Requests = NO_REQUESTS
    served_until: float = 0.0
    hung_at: list[float] = field(default_factory=list)


class Instance:
    """A simulated application instance.

    :param machine: its group and position in the group. A replacement runs on the same machine.
    :param on_change: called when a process applies or reverts the change.
    :ivar illnesses: when health checks started failing, by cause.
    :ivar is_down: whether its processes are no longer being restarted.
    :ivar muted_until: all reports and their responses are dropped until this time.
    """

    def __init__(
        self, cluster: Cluster, machine: tuple[int, int], on_change: Callable[["Instance"], None]
    ) -> None:
        self.cluster = cluster
        self.machine = machine
        self._on_change = on_change
        self.name = f"app@{cluster.random.getrandbits(32):x}"
        self.group = f"group-{machine[0]}"
        self.id = Report(self.name, ("app/",), 0, group=self.group).instance_id
        self.processes: list[Process] = []
        self.illnesses: dict[str, float] = {}
        self.muted_until = self.restarting_until = 0.0
        self.is_down = self.rejects = False
        self.interval = max(1, sum(cluster.scenario.groups) / 500)

    def start(self) -> None:
        """Start the missing processes, with the stored keys."""
        cluster = self.cluster
        scenario = self.cluster.scenario
        while not self.is_down and len(self.processes) < max(1, scenario.workers):
            key = next(cluster.numbers).to_bytes(8)
            is_written = cluster.written_at <= cluster.now
            process = Process(key, 0, cluster.revision, is_written and not self.rejects)
            process.index -= is_written and self.rejects  # it starts from the history
            process.served_until = cluster.now
            self.processes.append(process)
            self._warm_up(process)
            self._send(process, cluster.now)
            cluster.after(0.1, self.follow)

    def end(self, how: str, count: int | None = None) -> None:
        """Stop some or all processes by "signal", "return", "exit" (with an error), or "kill".

        A 1.2 client sends a plain "goodbye" for the first two.
        """
        self.report()
        self.cluster.random.shuffle(self.processes)
        for process in self.processes[:count]:
            self.processes.remove(process)
            if how != "kill":
                self._send(process, self.cluster.now, how)

    def follow(self) -> None:
        """Apply the stored keys and any canary values from the last report's response."""
        cluster = self.cluster
        now = self.cluster.now
        if (wait := max(self.muted_until, cluster.elected_at) - now) > 0:
            cluster.after(wait + 0.1, self.follow)
            return
        is_chosen = self.id in cluster.chosen
        is_written = cluster.written_at <= now
        rejection = Rejection(cluster.revision, "size", "is too large") if self.rejects else None
        for process in self.processes:
            self._serve(process, now)
            process.trial = CanaryStatus(str(cluster.rollout.id), rejection) if is_chosen else None
            process.rejected = rejection if is_written else None
            process.index = process.index if process.rejected else cluster.revision
            if process.has_change != (is_chosen or is_written):
                process.has_change = not process.has_change
                self.restarting_until = now + cluster.scenario.restart
                self._warm_up(process)
            self._send(process, now)

    def fall_ill(self, cause: str, seconds: float = math.inf) -> None:
        """Make health checks fail temporarily."""
        self.illnesses.setdefault(cause, self.cluster.now)
        self.cluster.after(3 * CHECK_SECONDS, self.report)
        self.cluster.after(seconds, self.recover, cause)

    def recover(self, cause: str) -> None:
        """Clear one cause of health check failures."""
        if cause in self.illnesses:
            self.report()
            del self.illnesses[cause]

    def report(self) -> None:
        """Send the last regular report that was due. The leader would not see the earlier ones."""
        now = self.cluster.now
        for process in self.processes:
            if (due_at := now - (now - process.ready_at) % self.interval) > process.sent_at:
                self._send(process, due_at)

    def stall(self, seconds: float) -> None:
        """Delay the next reports, and lose those that follow within this time."""
        self.report()
        cluster = self.cluster
        for process in self.processes:
            late = self._compose(process, cluster.now)
            cluster.after(
                seconds / 4, cluster.receive, process.key, late, cluster.now + seconds / 4
            )
        self.muted_until = cluster.now + seconds

    def scan(self, count: int) -> None:
        """Respond to a burst of requests with 404s."""
        for process in self.processes[:1]:
            process.requests = replace(process.requests, total=process.requests.total + count)

    def _warm_up(self, process: Process) -> None:
        seconds = self.cluster.scenario.restart + self.cluster.random.random()
        process.ready_at = self.cluster.now + seconds
        self.cluster.after(seconds, self.report)
        self._on_change(self)

    def _send(self, process: Process, at: float, end: str = "") -> None:
        process.sent_at = at
        report = self._compose(process, at)
        may_end = report.worker or self.machine == JOB  # only these programs declare it
        if end == "signal":
            report.goodbye = report.stopped = True
        elif end == "goodbye" or (end == "return" and may_end):
            report.goodbye = True
        elif end:
            report.crash = "it ended"
            report.unexplained = not may_end
        if at >= self.muted_until or report.goodbye:  # a lost goodbye would look like a crash
            self.cluster.receive(process.key, report, at)

    def _serve(self, process: Process, until: float) -> None:
        """Count the requests that have arrived since the last call."""
        scenario = self.cluster.scenario
        traffic = scenario.traffic
        if traffic is None or until <= process.served_until:
            return
        random = self.cluster.random
        per_second = traffic.requests_per_second / max(1, scenario.workers)
        error_rate = traffic.error_rate_with_change if process.has_change else traffic.error_rate
        denied_rate = traffic.denied_with_change if process.has_change else 0
        total, failed = process.requests.total, process.requests.failed
        succeeded = process.requests.succeeded or 0
        for arrival in self._arrivals(process, until, per_second * self.cluster.demand):
            if process.has_change and traffic.hangs_with_change:
                process.hung_at = [*process.hung_at, arrival][:THREADS]
                continue
            outcome = random.random()
            total += 1
            failed += outcome < error_rate
            if outcome >= error_rate + denied_rate:
                total += traffic.assets
                succeeded += 1 + traffic.assets
        if len(process.hung_at) < THREADS:
            total += len(list(self._arrivals(process, until, per_second * traffic.bots)))
        stuck = sum(until - hung_at >= STUCK_SECONDS for hung_at in process.hung_at)
        process.requests = Requests(total, failed, succeeded, stuck)
        process.served_until = until

    def _arrivals(self, process: Process, until: float, per_second: float) -> Iterator[float]:
        """Yield random arrival times for the period that a process hasn't served yet."""
        arrival = process.served_until
        while (
            per_second
            and (arrival := arrival + self.cluster.random.expovariate(per_second)) < until
        ):
            yield arrival

    def _compose(self, process: Process, at: float) -> Report:
        self._serve(process, at)
        scenario = self.cluster.scenario
        passed = None
        start_period = START_PERIOD_SECONDS if scenario.restart else 0
        if at >= process.ready_at:
            checked_at = at - (at - process.ready_at) % CHECK_SECONDS
            ill_from = min(self.illnesses.values()) if self.illnesses else math.inf
            if checked_at < ill_from:
                passed = at - checked_at
                process.is_failing = False
            elif ill_from <= process.ready_at:
                ill_from = process.ready_at - scenario.restart + start_period
            process.is_failing |= checked_at >= ill_from + 2 * CHECK_SECONDS
        return Report(
            *(self.name, ("app/",), next(self.cluster.numbers), process.index),
            rejected=process.rejected,
            check=HealthCheck(process.is_failing, passed),
            trial=process.trial,
            requests=process.requests,
            group=self.group,
            restarts=scenario.restart > 0,
            start_period=start_period,
            worker=scenario.workers > 0,
        )
