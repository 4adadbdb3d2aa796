"""The rules about what clients are told.

* outcome: an acknowledged command is committed where it was said to be, once; a rejected one never
  is.
* linearizability: a read's index is at least every index that was acknowledged or read before the
  read began.
"""

from typing import TYPE_CHECKING

from raft.core.model import Entry
from raft.testing.sim.trace import Violation, fail

if TYPE_CHECKING:
    from raft.testing.sim.node import SimulatedNode
    from raft.testing.sim.world import World


class ClientRules:
    """See the module's docstring."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._placed: dict[bytes, int] = {}
        """The index at which each command is committed."""
        self._rejected: set[bytes] = set()
        self.floor = 0
        """The highest index that any client has seen the effects of."""

    def committed(self, node: "SimulatedNode", command: Entry) -> None:
        """A command is committed for the first time."""
        if command.data in self._rejected:
            fail(
                "outcome",
                node.id,
                f"commits {command.data!r} at {command.index}, which had been rejected",
            )
        if self._placed.setdefault(command.data, command.index) != command.index:
            fail(
                "outcome",
                node.id,
                f"commits {command.data!r} at {command.index} and at {self._placed[command.data]}",
            )

    def acknowledged(self, command: bytes, index: int) -> None:
        """A client was told that its command took effect at ``index``."""
        if self._placed.get(command) != index:
            raise Violation(
                "outcome", f"{command!r} was acknowledged at {index}, where it was not committed"
            )
        self.floor = max(self.floor, index)

    def rejected(self, command: bytes) -> None:
        """A client was told that its command will never take effect."""
        if command in self._placed:
            raise Violation(
                "outcome",
                f"{command!r} was rejected, but it is committed at {self._placed[command]}",
            )
        self._rejected.add(command)

    def read_confirmed(self, node: "SimulatedNode", context: int, index: int) -> None:
        """The core says that a read may be served at ``index``."""
        floor = self._world.clients.read_floor(context)
        if floor is not None and index < floor:
            fail(
                "linearizability",
                node.id,
                f"read {context} is confirmed at {index}; {floor} had been seen before it began",
            )
