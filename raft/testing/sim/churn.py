"""Random membership changes, both valid and invalid.

Runs with membership churn include a few spare servers that start empty and wait to be added.
"""

from raft.core.membership import (
    AddLearner,
    AddVoter,
    Change,
    Demote,
    JointChange,
    LeaveJoint,
    Remove,
    Step,
)
from raft.core.model import Configuration, Member, NodeId
from raft.core.quorum import is_quorum
from raft.core.state import State
from raft.errors import Rejected
from raft.testing.sim.cluster import Cluster, Node
from raft.testing.sim.network import Network


def member(node: NodeId) -> Member:
    """Return the description of the simulated server with this ID."""
    return Member(node, node, f"{node}:8300")


class Churn:
    """Requests random membership changes during one simulation run."""

    def __init__(self, cluster: Cluster, network: Network) -> None:
        self._cluster = cluster
        self._network = network
        self._absent: Node | None = None

    def begin(self) -> None:
        """Schedule the random membership changes, if they are enabled for this run."""
        plan = self._cluster.plan
        if plan.change_every_ms:
            self._cluster.repeat(plan.change_every_ms, self._request_random_change)
            self._cluster.after(int(0.8 * plan.duration_ms), self._stop_a_voter)

    def stop_unneeded_nodes(self, nodes: list[Node]) -> list[Node]:
        """Stop as many nodes as standard Raft can do without, and return the survivors.

        The node that missed the last changes survives, and so the others may need its vote.

        :param nodes: every node in the cluster. They must all be running.
        """
        states = {node.id: node.core.state for node in nodes if node.core is not None}
        survivors = set(states)
        shuffled = self._cluster.rng.sample(nodes, len(nodes))
        for node in sorted(shuffled, key=lambda node: not node.leads):  # try to force an election
            if node is not self._absent and _guarantees_progress(states, survivors - {node.id}):
                survivors.remove(node.id)
                self._network.cut |= {(node.id, other) for other in states}
                node.crash()
        return [node for node in nodes if node.id in survivors]

    def _stop_a_voter(self) -> None:
        """Keep a voter down until the faults end, so that its configuration becomes outdated."""
        cluster = self._cluster
        leader = cluster.any_leader()
        if leader is not None and leader.core is not None:
            voter = cluster.nodes[cluster.rng.choice(leader.core.configuration.voter_ids)]
            if voter.core is not None:
                self._absent = voter
                voter.crash()

    def _request_random_change(self) -> None:
        cluster = self._cluster
        leader = cluster.any_leader()
        if leader is None or leader.core is None or leader.paused:
            return
        change = self._draw_change(leader.core.state.configuration)
        cluster.trace.record(cluster.now, leader.id, "changes", change)
        try:
            leader.change(change)
        except Rejected as error:
            cluster.counts[f"changes rejected: {type(error).__name__}"] += 1
        else:
            cluster.counts[f"changes begun: {type(change).__name__}"] += 1

    def _draw_change(self, configuration: Configuration) -> Change:
        draw = self._cluster.rng.random
        if configuration.is_joint and draw() < 0.8:
            return LeaveJoint()
        if draw() < 0.4:
            steps = tuple(self._draw_step(configuration) for _ in range(1 + int(draw() * 3)))
            return JointChange(steps, leaves_by_itself=draw() < 0.6)
        return LeaveJoint() if draw() < 0.02 else self._draw_step(configuration)

    def _draw_step(self, configuration: Configuration) -> Step:
        """Choose a usually valid change that tends to grow small clusters and shrink large ones."""
        rng = self._cluster.rng
        non_members = [node for node in sorted(self._cluster.nodes) if node not in configuration]
        voters = configuration.voter_ids
        learners = tuple(learner.id for learner in configuration.learners)
        if learners and rng.random() < 0.5:
            return AddVoter(member(rng.choice(learners)))
        if non_members and rng.random() < (0.8 if len(voters) < 4 else 0.4):
            promote = rng.random() < 0.5
            replaces = rng.choice(voters) if promote and rng.random() < 0.5 else None
            return AddLearner(member(rng.choice(non_members)), promote=promote, replaces=replaces)
        if rng.random() < 0.3:
            return Demote(rng.choice(voters))
        return Remove(rng.choice(voters + learners))


def _guarantees_progress(states: dict[NodeId, State], survivors: set[NodeId]) -> bool:
    """Return whether standard Raft makes progress with only ``survivors`` running.

    They must form a quorum in the last committed configuration and in every one that could still
    follow it, including by automatic promotion. Older configurations don't matter, even if a
    survivor is still using one.
    """
    newest = max(states.values(), key=lambda state: state.log.commit)
    commit = newest.log.commit
    possible = [newest.configurations.at(commit)]
    for state in states.values():
        possible += state.configurations.since(commit)[1:]
    return all(
        is_quorum(configuration.voter_ids, configuration.outgoing_ids, survivors)
        and all(promotion.learner in survivors for promotion in configuration.promotions)
        for configuration in possible
    )
