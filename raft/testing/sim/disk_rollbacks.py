"""Disk rollback faults, as when a volume or VM is restored from a backup.

Disks are backed up at random, and a crashed node sometimes restarts from its backup.

A node can only detect the rollback if a peer remembers it acknowledging a later log position, so we
only restore a backup once every peer has persisted such a position. The node then stops
permanently, which limits this fault to a minority. :mod:`raft.testing.sim.scripted_faults` covers
cases where only some peers remember.
"""

from raft.testing.sim.cluster import Cluster, Node
from raft.testing.sim.disk import DiskBackup
from raft.testing.sim.network import Network
from raft.testing.sim.trace import fail


class DiskRollbacks:
    """Backs up simulated disks and sometimes restores a stale backup after a crash.

    :ivar lost: each rolled-back node's disk contents just before the rollback.
    :ivar reported: the nodes that have reported their latest rollback.
    """

    def __init__(self, cluster: Cluster, network: Network) -> None:
        self._cluster = cluster
        self._network = network
        self._backups: dict[str, DiskBackup] = {}
        self.lost: dict[str, DiskBackup] = {}
        self.reported: set[str] = set()

    def begin(self) -> None:
        """Schedule backups of random nodes' disks, if this fault is enabled for this run."""
        if self._cluster.plan.copy_every_ms:
            self._cluster.repeat(self._cluster.plan.copy_every_ms, self._back_up_random_node)

    def _back_up_random_node(self) -> None:
        nodes = list(self._cluster.nodes.values())
        node = nodes[int(self._cluster.rng.random() * len(nodes))]
        self._backups[node.id] = node.disk.copy()

    def crashed(self, node: Node) -> None:
        """Randomly decide whether to roll back a crashed node's disk."""
        cluster = self._cluster
        copy = self._backups.get(node.id)
        if (
            copy is None
            or self._network.healthy
            or node.id in self.lost
            or cluster.rng.random() < 0.5
        ):
            return
        node_count = len(cluster.nodes)
        # Rolled-back nodes stop permanently, so always leave a majority intact.
        if len(self.lost) + 1 > node_count - (node_count // 2 + 1) or not self._is_detectable(
            node.id, copy
        ):
            return
        self.roll_back(node, copy)

    def roll_back(self, node: Node, copy: DiskBackup) -> None:
        """Roll back a stopped node's disk to a backup."""
        cluster = self._cluster
        cluster.counts["disk rollbacks"] += 1
        cluster.trace.record(cluster.now, node.id, "gets an older copy", copy.position)
        self.lost[node.id] = node.disk.copy()
        self.reported.discard(node.id)
        node.disk.roll_back(copy)

    def _is_detectable(self, node: str, copy: DiskBackup) -> bool:
        """Return whether every peer could expose a rollback of ``node`` to this backup.

        Each peer must have persisted a position for ``node`` that's later than the backup's.
        """
        for other in self._cluster.nodes.values():
            if other.id == node:
                continue
            positions = [
                (term, index) for name, term, index in other.disk.positions if name == node
            ]
            if not positions or positions[0] <= copy.position:
                return False
        return True

    def noticed(self, node: str, marker: str) -> None:
        """Check that a node's report of an outdated disk is not a false alarm.

        :param marker: the name under which the report is counted.
        :raises Violation: if the simulator never replaced the node's disk.
        """
        if node not in self.lost:
            fail("older copy", node, "falsely reported a disk rollback")
        self.reported.add(node)
        self._cluster.counts[marker] += 1

    def had(self, node: str, index: int, term: int) -> bool:
        """Return whether the node had this entry before its disk was rolled back."""
        lost = self.lost.get(node)
        if lost is None:
            return False
        offset = index - lost.boundary.index
        return offset <= 0 or (
            offset <= len(lost.entries) and lost.entries[offset - 1].term == term
        )
