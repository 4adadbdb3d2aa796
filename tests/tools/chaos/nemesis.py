"""The fault injector (a "nemesis" in Jepsen's terms), which also checks liveness and recovery."""

import time
from collections.abc import Callable, Iterable
from random import Random

from tests.support.containers import ClusterError
from tests.tools.chaos import liveness, observer
from tests.tools.chaos.cluster import Cluster
from tests.tools.chaos.faults import FaultTarget
from tests.tools.chaos.record import Fault, Guarantee, Step
from tests.tools.chaos.report.formatting import clock
from tests.tools.chaos.run import Run
from tests.tools.chaos.schedule import Planned

CALM_SECONDS = 3.0
"""How long the cluster runs without faults before each episode."""
RECOVERY_SECONDS = 120.0


class NotRecovered(Exception):
    """The cluster didn't recover, so the final checks can't run. The violation is recorded."""


class Nemesis:
    """Injects one run's faults in episodes, which are groups of overlapping faults."""

    def __init__(self, run: Run, cluster: Cluster) -> None:
        self._run = run
        self._cluster = cluster

    def cause(self, episodes: Iterable[list[Planned]], seconds: float) -> None:
        """Run episodes until time is up or a check fails.

        :raises NotRecovered: if the cluster doesn't recover from an episode.
        """
        run = self._run
        for number, episode in enumerate(episodes):
            if run.troubled.wait(CALM_SECONDS) or run.now() >= seconds:
                return
            try:
                self._episode(number, episode)
            except ClusterError:
                self._require_running()
                raise

    def await_health(self) -> None:
        """Wait until all nodes are ready voters.

        :raises NotRecovered: if a node exits or :data:`RECOVERY_SECONDS` elapse.
        """
        self._await(lambda: observer.complaints(self._run))

    def _episode(self, number: int, episode: list[Planned]) -> None:
        run = self._run
        cluster = self._cluster
        self._await(lambda: {} if run.record.leaders else {cluster.nodes[0]: "no leader is known"})
        ranks = sorted(cluster.nodes, key=lambda node: node != observer.leader(run))
        active = []
        for planned in episode:
            kind = planned.kind
            node = ranks[planned.victim]
            leader = observer.leader(run)
            fault = Fault(kind.name, kind.title, kind.title, [node], number, run.now())
            run.record.faults.append(fault)
            steps = kind.cause(
                FaultTarget(cluster, node, fault.nodes, Random(planned.seed), self._ready)
            )
            fault.sentence = next(steps).replace(leader, f"{leader} (the leader)", 1)
            self._say(fault.sentence, fault.began)
            active.append((fault, steps))
            time.sleep(planned.seconds)
        liveness.check(run, [fault for fault, _ in active])
        for fault, steps in active:
            next(steps, None)
            fault.ended = run.now()
        self.await_health()
        for fault, _ in active:
            fault.recovered = run.now()
        run.checked(Guarantee.RECOVERY, len(active))
        seconds = run.now() - (active[-1][0].ended or 0)
        leader = observer.leader(run)
        self._say(
            f"  recovered {seconds:.1f} seconds after the faults were cleared; leader: {leader}"
        )

    def _ready(self, node: str) -> None:
        def complaint() -> dict[str, str]:
            is_ready, text = observer.ask(f"{self._run.urls[node]}/readyz")
            return {} if is_ready else {node: text}

        self._await(complaint)
        sentence = f"{node} restarted and is ready"
        self._run.record.steps.append((self._run.now(), sentence))
        self._say(f"  {sentence}")

    def _await(self, complaints: Callable[[], dict[str, str]]) -> None:
        run = self._run
        since = self._run.now()
        checked = since
        while found := complaints():
            if run.now() - since > RECOVERY_SECONDS:
                sentence = (
                    f"The cluster is still unhealthy {RECOVERY_SECONDS:g} seconds after the last "
                    "fault."
                )
                steps = [
                    Step("observer", text, run.now(), run.now(), node)
                    for node, text in found.items()
                ]
                run.violated(Guarantee.RECOVERY, sentence, *steps)
                raise NotRecovered
            if run.now() - checked > CALM_SECONDS:
                self._require_running()
                checked = run.now()
            time.sleep(0.2)

    def _require_running(self) -> None:
        run = self._run
        stopped = {node for fault in run.record.faults if not fault.ended for node in fault.nodes}
        for node in self._cluster.nodes:
            if node not in stopped and (code := self._cluster.exit_code(node)) is not None:
                sentence = f"{node} exited unexpectedly with code {code}. See {node}.log."
                run.violated(Guarantee.RECOVERY, sentence)
                raise NotRecovered

    def _say(self, text: str, at: float | None = None) -> None:
        print(f"{clock(self._run.now() if at is None else at):>6}  {text}", flush=True)
