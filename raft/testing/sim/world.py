"""A single simulation run (a *schedule*), fully determined by its seed.

As in TigerBeetle's simulator, there are two phases. The safety phase injects arbitrary faults and
checks that no rule is violated. The liveness phase stops the faults and heals a majority, which
must elect a leader and converge before a deadline. If every node was healed, the run finishes with
a lasting fault (:mod:`raft.testing.sim.lasting_faults`) and a scripted one
(:mod:`raft.testing.sim.scripted_faults`).
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from raft.core.model import Boundary, Configuration
from raft.testing.sim.churn import Churn, member
from raft.testing.sim.clients import Clients
from raft.testing.sim.cluster import Cluster, Node
from raft.testing.sim.disk_rollbacks import DiskRollbacks
from raft.testing.sim.lasting_faults import check_slow_quorum
from raft.testing.sim.lease_attack import LeaseAttack
from raft.testing.sim.nemesis import Nemesis
from raft.testing.sim.network import Network
from raft.testing.sim.node import Components, SimulatedNode
from raft.testing.sim.rules.checkers import Checkers
from raft.testing.sim.scripted_faults import ScriptedFaults
from raft.testing.sim.trace import Trace, Violation

COMMITTED_MIN = 100
"""A schedule continues until it has committed this many entries."""

ROUND_TRIP_MS = 5
"""The longest time for an append, its sync and its acknowledgment in a healed cluster."""


@dataclass(slots=True)
class Report:
    """The statistics of one simulation run."""

    seed: int
    nodes: int
    simulated_ms: int
    steps: int
    committed: int
    acknowledged: int
    reads: int
    digest: str
    counts: Counter[str] = field(repr=False)


class ScheduleFailed(Exception):
    """A simulation run has violated a Raft invariant. The message includes a replay command.

    :param seed: the seed of the run.
    :param violation: a :class:`Violation`, or an error that the core raised.
    """

    def __init__(self, seed: int, violation: Exception, tail: str) -> None:
        name = violation.rule if isinstance(violation, Violation) else type(violation).__name__
        super().__init__(
            f"{tail}\nseed {seed}: {violation}\nreplay: python -m raft.testing.sim --seed {seed}"
        )
        self.seed = seed
        self.rule = name
        self.violation = violation


class World(Cluster):
    """One simulation run (a schedule): a cluster with its network, clients, faults, and checks.

    :param seed: determines all events.
    :param trace: records the steps.
    :param prepare: called with the world before it starts, for example to inject a faulty disk.
    """

    def __init__(
        self,
        seed: int,
        *,
        trace: Trace | None = None,
        prepare: Callable[["World"], None] | None = None,
    ) -> None:
        super().__init__(seed, trace)
        self.network = Network(self)
        self.disk_rollbacks = DiskRollbacks(self, self.network)
        self.nemesis = Nemesis(self, self.network, self.disk_rollbacks)
        self.churn = Churn(self, self.network)
        ids = [f"n{number}" for number in range(1, len(self.plan.rates) + 1)]
        genesis = Boundary(
            configuration=Configuration(
                voters=tuple(member(node) for node in ids[: self.plan.nodes])
            )
        )
        self.checkers = Checkers(self, self.disk_rollbacks, genesis.configuration)
        self.clients = Clients(self, self.checkers.clients)
        parts = Components(
            self.network, self.clients, self.nemesis, self.disk_rollbacks, self.checkers
        )
        self._parts = parts
        self.nodes = {
            node: SimulatedNode(
                self,
                parts,
                node,
                genesis if node in genesis.configuration else Boundary(),
                self.plan.config.tick_ms / rate,
            )
            for node, rate in zip(ids, self.plan.rates, strict=True)
        }
        if prepare is not None:
            prepare(self)

    def run(self) -> Report:
        """Run the cluster with random faults, then end the faults and check that it recovers.

        :raises ScheduleFailed: if a property does not hold, or the core raises.
        """
        try:
            self._safety_phase()
            self._liveness_phase()
        except Exception as error:
            raise ScheduleFailed(self.seed, error, self.trace.tail()) from error
        return Report(
            seed=self.seed,
            nodes=self.plan.nodes,
            simulated_ms=self.now,
            steps=self.trace.steps,
            committed=self.checkers.committed,
            acknowledged=self.clients.acknowledged,
            reads=self.clients.served,
            digest=self.trace.digest(),
            counts=self.counts,
        )

    # -- the two phases --

    def _safety_phase(self) -> None:
        self.trace.record(0, "-", "plan", self.plan)
        for node in self.nodes.values():
            node.start()
        self.nemesis.begin()
        LeaseAttack(self, self.network, self.clients, self.nemesis).begin()
        self.clients.begin()
        self.churn.begin()
        self.disk_rollbacks.begin()
        self.run_until(self.plan.duration_ms)

    def _liveness_phase(self) -> None:
        timeout_ms = self.plan.config.election_timeout_ms
        self._faulty = False
        healed = self.nemesis.heal()
        if self.plan.change_every_ms and self.rng.random() < 0.7:
            healed = self.churn.stop_unneeded_nodes(healed)
        start = self.now
        if not self.run_until(start + 10 * timeout_ms, lambda: self._agree_on_leader(healed)):
            raise Violation(
                "liveness",
                f"10 election timeouts after the faults had stopped {[node.id for node in healed]}"
                " have no leader",
            )
        if not self.run_until(start + 20 * timeout_ms, self._changes_are_done):
            raise Violation(
                "liveness",
                "20 election timeouts after the faults had stopped a change is not done:"
                f" {self._describe(healed)}",
            )
        healed = self._members_among(healed)
        self.write_and_converge(healed)
        self._commit_minimum(healed)
        for node in healed:
            self.checkers.finish(node)
        if len(healed) == len(self.nodes) and not self.plan.change_every_ms:
            check_slow_quorum(self, self.network, healed)
            self.write_and_converge(healed)
            ScriptedFaults(self, self._parts, healed, self.write_and_converge).inject()

    def write_and_converge(self, nodes: list[Node], extra_ms: int = 0) -> None:
        """Write and read on each node, then wait for their logs and states to converge.

        The timeout is 20 election timeouts plus ``extra_ms``. It's extended by one round trip per
        missing entry, because some settings allow only one small message in flight.

        :raises Violation: on timeout.
        """
        logs = [node.core.state.log for node in nodes if node.core is not None]
        backlog = max(log.last_index for log in logs) - min(log.commit for log in logs)
        limit_ms = 20 * self.plan.config.election_timeout_ms + backlog * ROUND_TRIP_MS + extra_ms
        for node in nodes:
            self.clients.retry_until_success(node)
        if not self.run_until(self.now + limit_ms, lambda: self._have_same_state(nodes)):
            raise Violation(
                "liveness", f"{limit_ms} ms after the faults had stopped: {self._describe(nodes)}"
            )

    def _commit_minimum(self, healed: list[Node]) -> None:
        """Continue without faults until :data:`COMMITTED_MIN` entries are committed.

        Otherwise, a run with many faults would commit too few entries to test much.
        """
        timeout_ms = self.plan.config.election_timeout_ms
        for number in range(COMMITTED_MIN):
            if self.checkers.committed >= COMMITTED_MIN:
                return
            self.clients.retry_until_success(healed[number % len(healed)])
            if not self.run_until(
                self.now + 10 * timeout_ms, lambda: self._have_same_state(healed)
            ):
                raise Violation(
                    "liveness",
                    "a healthy cluster does not resolve a proposal or a read:"
                    f" {self._describe(healed)}",
                )

    def _agree_on_leader(self, healed: list[Node]) -> bool:
        leaders = {
            node.core.leader for node in self._members_among(healed) if node.core is not None
        }
        return len(leaders) == 1 and leaders <= {node.id for node in healed if node.leads}

    def _changes_are_done(self) -> bool:
        """Return whether all membership changes are committed, including automatic ones.

        The automatic changes are leaving a joint configuration and promoting learners.
        """
        leader = self.any_leader()
        if leader is None or leader.core is None:
            return False
        configuration = leader.core.state.configuration
        log = leader.core.state.log
        in_progress = (
            configuration.leaves_by_itself
            if configuration.is_joint
            else bool(configuration.promotions)
        )
        return not in_progress and leader.core.state.configurations.current_index <= log.commit

    def _members_among(self, nodes: list[Node]) -> list[Node]:
        """Filter out removed nodes, which no longer receive entries."""
        leader = self.any_leader()
        return (
            nodes
            if leader is None or leader.core is None
            else [node for node in nodes if node.id in leader.core.state.configuration]
        )

    def _have_same_state(self, healed: list[Node]) -> bool:
        if self.clients.proposals or self.clients.reads or self.clients.retrying:
            return False
        last = {
            (node.machine.state, node.core.state.log.last_index, node.core.state.log.commit)
            for node in healed
            if node.core is not None
        }
        return len(last) == 1 and all(
            state.applied == index == commit for state, index, commit in last
        )

    def _describe(self, healed: list[Node]) -> str:
        nodes = [
            f"{node.id} {node.core.role} term {node.core.term} last"
            f" {node.core.state.log.last_index} commit {node.core.state.log.commit} applied"
            f" {node.machine.state.applied}"
            for node in healed
            if node.core is not None
        ]
        return "; ".join(
            [
                *nodes,
                (
                    f"waiting: proposals {sorted(self.clients.proposals)}, reads"
                    f" {sorted(self.clients.reads)}"
                ),
            ]
        )
