"""Replaces disks with older copies, as when a volume or a virtual machine is restored from a
snapshot.

From time to time, the disk of a node is copied. After a crash of this node, the copy may replace
the disk.

The restarted node must notice this if another member remembers that the node had acknowledged a
later log position than the copy has. So a copy is used only if all other members have stored such a
position. The node then stops for good, so only a minority may get a copy.
:mod:`raft.testing.sim.aimed_faults` tests the cases in which only some members remember.
"""

from raft.testing.sim.cluster import Cluster, Node
from raft.testing.sim.disk import Copy
from raft.testing.sim.network import Network
from raft.testing.sim.trace import fail


class OldCopies:
    """Backs up simulated disks, and sometimes restores an outdated backup after a crash.

    :ivar lost: for each node that got an older copy, the contents of its disk before that.
    """

    def __init__(self, cluster: Cluster, network: Network) -> None:
        self._cluster = cluster
        self._network = network
        self._copies: dict[str, Copy] = {}
        self.lost: dict[str, Copy] = {}

    def begin(self) -> None:
        """Schedule backups of random nodes' disks, if this fault is enabled for this run."""
        if self._cluster.plan.copy_every_ms:
            self._cluster.repeat(self._cluster.plan.copy_every_ms, self._copy_somewhere)

    def _copy_somewhere(self) -> None:
        nodes = list(self._cluster.nodes.values())
        node = nodes[int(self._cluster.rng.random() * len(nodes))]
        self._copies[node.id] = node.disk.copy()

    def crashed(self, node: Node) -> None:
        """Sometimes replace the disk of a crashed node with an older copy."""
        cluster = self._cluster
        copy = self._copies.get(node.id)
        if (
            copy is None
            or self._network.healthy
            or node.id in self.lost
            or cluster.rng.random() < 0.5
        ):
            return
        nodes = len(cluster.nodes)
        if len(self.lost) + 1 > nodes - (nodes // 2 + 1) or not self._is_remembered(node.id, copy):
            return
        self.put_back(node, copy)

    def put_back(self, node: Node, copy: Copy) -> None:
        """Replace the disk of a node that is down with an older copy."""
        cluster = self._cluster
        cluster.counts["disks that returned to an earlier moment"] += 1
        cluster.trace.record(cluster.now, node.id, "gets an older copy", copy.position)
        self.lost[node.id] = node.disk.copy()
        node.disk.put_back(copy)

    def _is_remembered(self, node: str, copy: Copy) -> bool:
        """Whether every other node could detect the data loss if ``node`` restarted from ``copy``.

        Each of them must have stored that ``node`` acknowledged a later log position than the copy
        has.
        """
        for other in self._cluster.nodes.values():
            if other.id == node:
                continue
            known = [(term, index) for name, term, index in other.disk.positions if name == node]
            if not known or known[0] <= copy.position:
                return False
        return True

    def noticed(self, node: str, marker: str) -> None:
        """Check that a node's report of an outdated disk is not a false alarm.

        :param marker: the name under which the report is counted.
        :raises Violation: when the simulator never replaced the node's disk.
        """
        if node not in self.lost:
            fail("older copy", node, "takes its own disk for an older copy")
        self._cluster.counts[marker] += 1

    def had(self, node: str, index: int, term: int) -> bool:
        """Whether the node's disk held this entry before it was replaced with an older copy."""
        lost = self.lost.get(node)
        if lost is None:
            return False
        offset = index - lost.boundary.index
        return offset <= 0 or (
            offset <= len(lost.entries) and lost.entries[offset - 1].term == term
        )
