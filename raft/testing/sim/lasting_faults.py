"""A liveness check for faults that don't end.

The liveness phase heals the disks and links first, so it can't tell whether the cluster works
*while* they're slow. A slow quorum should only make it slower.
"""

from raft.testing.sim.cluster import NO_CONTEXT, Cluster, Node
from raft.testing.sim.network import Network
from raft.testing.sim.trace import Violation

SYNC_TIMEOUTS = (0, 0.5, 1, 2, 4, 10)
"""How long a node's syncs can take, in election timeouts."""

ELECTIONS_MAX = 8
"""How many attempts an election may take, since votes can split."""

SYNCS_PER_STEP = 4
"""An election takes three syncs in a row, and the first may have to wait for another."""

COMMITS = 3


def check_slow_quorum(cluster: Cluster, network: Network, nodes: list[Node]) -> None:
    """Crash the leader, leave a bare quorum with slow disks and links, and check that it works.

    It must elect a leader, and that leader must keep committing. The faults are then undone.

    :param nodes: all members, which must be running, caught-up voters.
    :raises Violation: if the quorum stops making progress.
    """
    rng, timeout_ms = cluster.rng, cluster.plan.config.election_timeout_ms
    cluster.counts["slow quorums"] += 1
    followers = [node for node in nodes if not node.leads]
    quorum = rng.sample(followers, len(nodes) // 2 + 1)
    stopped = [node for node in nodes if node not in quorum]
    for node in quorum:
        node.sync_ms = 1 + int(rng.choice(SYNC_TIMEOUTS) * timeout_ms)
        network.distance_ms[node.id] = rng.choice((0, timeout_ms // 5))
    for node in stopped:
        node.crash()

    syncs_ms = [node.sync_ms for node in quorum]
    step_ms = SYNCS_PER_STEP * max(syncs_ms) + 3 * timeout_ms
    cluster.run_until(cluster.now + ELECTIONS_MAX * step_ms, lambda: bool(_established(quorum)))
    leader = _established(quorum)
    if leader is None:
        raise Violation("liveness", f"a quorum with syncs of {syncs_ms} ms elects no leader")
    for _ in range(COMMITS):
        if not _commits(cluster, leader, step_ms):
            raise Violation("liveness", f"a quorum with syncs of {syncs_ms} ms stops committing")

    network.distance_ms = {}
    for node in quorum:
        node.sync_ms = 1
    cluster.run_until(cluster.now + max(syncs_ms))
    for node in stopped:
        node.start()


def _established(nodes: list[Node]) -> Node | None:
    """Return a leader that has committed an entry. Until then, a rival can still replace it."""
    return next(
        (node for node in nodes if node.core and node.core.state.has_committed_in_term), None
    )


def _commits(cluster: Cluster, leader: Node, limit_ms: int) -> bool:
    """Propose a command, and return whether it commits in time."""
    core = leader.core
    if core is None or not leader.leads:
        return False
    leader.propose((b"slow %d" % cluster.now,), NO_CONTEXT)
    index = core.last_index
    return cluster.run_until(cluster.now + limit_ms, lambda: core.commit_index >= index)
