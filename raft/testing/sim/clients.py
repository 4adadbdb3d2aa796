"""Simulated clients that send random proposals, reads, and leadership transfers."""

from collections.abc import Callable
from typing import NamedTuple

from raft.errors import Rejected
from raft.testing.sim.cluster import Cluster, Node
from raft.testing.sim.rules.clients import ClientRules
from raft.testing.sim.trace import Violation, fail


class PendingRead(NamedTuple):
    """An in-flight read. ``floor`` is the highest index any client had seen when it started."""

    node: str
    floor: int


class Clients:
    """Generates the client workload and validates the responses.

    Every command is unique, and each request has an ID called its ``context``.
    """

    def __init__(self, cluster: Cluster, rules: ClientRules) -> None:
        self._cluster = cluster
        self._rules = rules
        self._plan = cluster.plan
        self._last_context = 0
        self._command_count = 0
        self.proposals: dict[int, tuple[bytes, ...]] = {}
        """In-flight proposals by request ID."""
        self.reads: dict[int, PendingRead] = {}
        self.retrying = 0
        """The number of clients that retry until they succeed, in the liveness phase."""
        self.acknowledged = 0
        self.served = 0
        self._succeeded: set[int] = set()
        self.quiet_until_ms = 0
        """Random proposals are suspended until this time."""

    def begin(self) -> None:
        """Start sending random requests. They stop when the simulation stops injecting faults."""
        self._every(self._plan.propose_every_ms, self.propose_somewhere)
        self._every(self._plan.read_every_ms, self.read_somewhere)
        self._every(self._plan.transfer_every_ms, self.transfer_somewhere)

    def _every(self, mean_ms: int, action: Callable[[], object]) -> None:
        if mean_ms:
            self._cluster.repeat(mean_ms, action)

    def propose_somewhere(self) -> None:
        """Propose a random number of commands at a random running node."""
        node = self._cluster.any_reachable()
        if node is not None and self._cluster.now >= self.quiet_until_ms:
            rng = self._cluster.rng
            self.propose(node, 1 + int(rng.random() * self._plan.commands_max))

    def propose(self, node: Node, count: int) -> int:
        """Propose ``count`` commands at a node.

        :returns: the request ID.
        """
        cluster = self._cluster
        padding = b"." * int(cluster.rng.random() * self._plan.command_bytes_max)
        commands = tuple(
            b"%d%s" % (self._command_count + number, padding) for number in range(count)
        )
        self._command_count += count
        return self._submit(node, commands)

    def resend(self, node: Node, context: int) -> None:
        """Propose the same commands again, because ``node`` claims that they can never commit."""
        if node.reachable and (commands := self.proposals.pop(context, None)) is not None:
            self._submit(node, commands)

    def _submit(self, node: Node, commands: tuple[bytes, ...]) -> int:
        cluster = self._cluster
        self._last_context += 1
        context = self._last_context
        self.proposals[context] = commands
        cluster.trace.record(cluster.now, node.id, "proposes", context)
        try:
            node.propose(commands, context)
        except Rejected as error:
            cluster.counts[f"proposals rejected: {type(error).__name__}"] += 1
            self.check_response(context, (), error=str(error))
        else:
            cluster.after(self._plan.config.proposal_timeout_ms, self._time_out_proposal, context)
        return context

    def check_response(
        self, context: int, results: tuple[bytes, ...], *, error: str = "", unknown: bool = False
    ) -> None:
        """Check a proposal's result against the committed log.

        Late and duplicate responses are only counted.
        """
        commands = self.proposals.pop(context, None)
        if commands is None:
            self._cluster.counts["late or duplicate responses"] += 1
        elif error:
            self._cluster.counts["proposals rejected"] += 1
            if not unknown:
                for command in commands:
                    self._rules.rejected(command)
        elif len(results) != len(commands):
            raise Violation(
                "outcome",
                f"batch {context} has {len(commands)} commands and got {len(results)} results",
            )
        else:
            for command, result in zip(commands, results, strict=True):
                self._rules.acknowledged(command, int(result))
            self.acknowledged += len(commands)
            self._succeeded.add(context)

    def _time_out_proposal(self, context: int) -> None:
        if self.proposals.pop(context, None) is not None:
            self._cluster.counts["proposals timed out"] += 1

    def read_somewhere(self) -> None:
        """Send a linearizable read to a random running node, with a bias toward leaders."""
        node = self._cluster.any_reachable()
        if self._cluster.rng.random() < 0.4:
            node = next(
                (
                    other
                    for other in self._cluster.nodes.values()
                    if other.leads and other.reachable
                ),
                node,
            )
        if node is not None:
            self.read(node, lease=self._cluster.rng.random() < self._plan.lease_reads)

    def read(self, node: Node, *, lease: bool = False) -> int:
        """Start a linearizable read at a node.

        :param lease: whether a leader may answer under its lease.
        :returns: the request ID.
        """
        cluster = self._cluster
        self._last_context += 1
        context = self._last_context
        self.reads[context] = PendingRead(node.id, self._rules.floor)
        cluster.trace.record(cluster.now, node.id, "reads", context)
        try:
            node.read(context, lease=lease)
        except Rejected:
            self.read_rejected(context)
        else:
            cluster.after(self._plan.config.proposal_timeout_ms, self._time_out_read, context)
        return context

    def read_confirmed(self, node: Node, context: int, index: int) -> None:
        """Check that a read index is not below any index that clients saw before the read began."""
        read = self.reads.get(context)
        if read is not None and index < read.floor:
            fail(
                "linearizability",
                node.id,
                f"read {context} is confirmed at {index}; {read.floor} had been seen before it"
                " began",
            )

    def read_rejected(self, context: int) -> None:
        """Count a read as rejected and stop waiting for it."""
        if self.reads.pop(context, None) is not None:
            self._cluster.counts["reads rejected"] += 1

    def read_served(self, context: int, applied: int) -> None:
        """Check that a read served at index ``applied`` wasn't stale."""
        read = self.reads.pop(context, None)
        if read is None:
            return
        rules = self._rules
        if applied < read.floor:
            raise Violation(
                "linearizability",
                f"read {context} at {read.node} saw {applied}; {read.floor} had been seen before it"
                " began",
            )
        rules.floor = max(rules.floor, applied)
        self.served += 1
        self._succeeded.add(context)

    def _time_out_read(self, context: int) -> None:
        if self.reads.pop(context, None) is not None:
            self._cluster.counts["reads timed out"] += 1

    def retry_until_success(self, node: Node) -> None:
        """Send one write and one read to ``node``, and retry until both have succeeded."""
        self.retrying += 1
        self._retry(node, self.propose(node, 1), self.read(node))

    def _retry(self, node: Node, proposal: int, read: int) -> None:
        if proposal in self._succeeded and read in self._succeeded:
            self.retrying -= 1
            return
        if proposal not in self._succeeded and proposal not in self.proposals:
            proposal = self.propose(node, 1)
        if read not in self._succeeded and read not in self.reads:
            read = self.read(node)
        self._cluster.after(self._plan.config.heartbeat_ms, self._retry, node, proposal, read)

    def transfer_somewhere(self) -> None:
        """Ask the leader to transfer its leadership to a random node."""
        leader = self._cluster.any_leader()
        if leader is None or leader.paused:
            return
        target = self._cluster.rng.choice(sorted(self._cluster.nodes))
        self._cluster.trace.record(self._cluster.now, leader.id, "transfers", target)
        try:
            leader.transfer(target)
        except Rejected:
            self._cluster.counts["transfers rejected"] += 1
        else:
            self._cluster.counts["transfers begun"] += 1
