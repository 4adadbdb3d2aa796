"""Directories that return to an earlier moment: the fault of a volume or a virtual machine restored
from a snapshot.

Now and then the whole disk of a node is copied. After a crash of that node, the copy may take the
place of the disk.

The library promises to notice this as long as a member that is asked remembers more than the copy
holds. So a copy is put back only when every other member remembers that on its disk; then it does
not matter which of them crash before they are asked. A node with an older copy counts as lost from
then on, so no more than a minority may get one. :mod:`raft.testing.sim.aimed_faults` has the
cases in which only some members remember.
"""

from typing import TYPE_CHECKING

from raft.testing.sim.disk import Copy
from raft.testing.sim.trace import fail

if TYPE_CHECKING:
    from raft.testing.sim.node import SimulatedNode
    from raft.testing.sim.world import World


class OldCopies:
    """The copies of one schedule.

    :ivar lost: what the disks of nodes held that were given an older copy. Others had counted on
        that.
    """

    def __init__(self, world: "World") -> None:
        self._world = world
        self._copies: dict[str, Copy] = {}
        self.lost: dict[str, Copy] = {}

    def begin(self) -> None:
        """Start copying, if the plan says so."""
        if self._world.plan.copy_every_ms:
            self._world.repeat(self._world.plan.copy_every_ms, self._copy_somewhere)

    def _copy_somewhere(self) -> None:
        nodes = list(self._world.nodes.values())
        node = nodes[int(self._world.rng.random() * len(nodes))]
        self._copies[node.id] = node.disk.copy()

    def crashed(self, node: "SimulatedNode") -> None:
        """A node is down: perhaps its disk returns to an earlier moment now."""
        world, copy = self._world, self._copies.get(node.id)
        if (
            copy is None
            or world.network.healthy
            or node.id in self.lost
            or world.rng.random() < 0.5
        ):
            return
        nodes = len(world.nodes)
        if len(self.lost) + 1 > nodes - (nodes // 2 + 1) or not self._is_remembered(node.id, copy):
            return
        self.put_back(node, copy)

    def put_back(self, node: "SimulatedNode", copy: Copy) -> None:
        """Replace the disk of a node that is down with an older copy."""
        world = self._world
        world.counts["disks that returned to an earlier moment"] += 1
        world.trace.record(world.now, node.id, "gets an older copy", copy.position)
        self.lost[node.id] = node.disk.copy()
        node.disk.put_back(copy)

    def _is_remembered(self, node: str, copy: Copy) -> bool:
        """Whether every other member knows, durably, that the node had acknowledged more than the
        copy holds.
        """
        for other in self._world.nodes.values():
            if other.id == node:
                continue
            known = [(term, index) for name, term, index in other.disk.positions if name == node]
            if not known or known[0] <= copy.position:
                return False
        return True

    def noticed(self, node: str, marker: str) -> None:
        """A node has concluded that its disk is an older copy.

        :raises Violation: when the conclusion is wrong.
        """
        if node not in self.lost:
            fail("older copy", node, "takes its own disk for an older copy")
        self._world.counts[marker] += 1

    def had(self, node: str, index: int, term: int) -> bool:
        """Whether the node held an entry before its disk returned to an earlier moment."""
        lost = self.lost.get(node)
        if lost is None:
            return False
        offset = index - lost.boundary.index
        return offset <= 0 or (
            offset <= len(lost.entries) and lost.entries[offset - 1].term == term
        )
