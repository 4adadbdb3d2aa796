"""Faulty replacements for the simulated disk; :mod:`tests.tools.mutants.core` plants them.

The crash tests have their own planted bugs for real files.
"""

from collections.abc import Callable

from raft.testing.sim.disk import Disk
from raft.testing.sim.machine import State
from raft.testing.sim.node import SimulatedNode
from raft.testing.sim.world import World

_lose = Disk.crash
_crash = SimulatedNode.crash
_end = Disk._end  # a mutant may do what other code may not

FAILS_EVERY = 50
"""One sync in so many fails where a fault of syncs is planted."""


def lie_about_syncs(world: World) -> None:
    """Every disk says that it has synced, and has not."""
    for node in world.nodes.values():
        node.disk.lies = True


def install_in_two(disk: Disk, survive: Callable[[int], int]) -> tuple[int, bool]:
    """The label and the log of a snapshot are one transaction, its state another, which a crash may
    prevent.
    """
    boundary = disk.boundary
    state = disk.state
    lost = _lose(disk, survive)
    if disk.boundary is not boundary:
        disk.state = state
    return lost


def apply_in_two(node: SimulatedNode) -> None:
    """Effects are one transaction, the applied index another, which a crash may prevent."""
    _crash(node)
    kept = node.disk.state
    later = next(
        (state for state in node.machine.unsynced if state.applied == kept.applied + 1), None
    )
    if later is not None:
        node.disk.state = State(kept.applied, later.digest)


def forget_failed_syncs(disk: Disk) -> None:
    """A sync fails, is tried again and then said to have worked; what it should have written is
    gone.
    """
    syncs = disk.__dict__.get("syncs", 0) + 1
    disk.__dict__["syncs"] = syncs
    disk.lies = syncs % FAILS_EVERY == 0
    _end(disk)
    disk.lies = False
