"""The properties of Raft, checked after every step of every node, at a cost that depends only on
what the step changed.

The checkers keep a copy of each node's log, fed by what the node's Ready values say; facts that
hold for the whole cluster and for all time (who led a term, who voted for whom, what was committed
where) are kept apart from any node and survive its crashes.

The rules have the names that a :class:`~raft.testing.sim.trace.Violation` carries. Their source is
figure 3 of the paper, or the dissertation, where no other is named. Each module lists its own:
:mod:`~raft.testing.sim.rules.elections`, :mod:`~raft.testing.sim.rules.logs`,
:mod:`~raft.testing.sim.rules.commits`, :mod:`~raft.testing.sim.rules.states` and
:mod:`~raft.testing.sim.rules.clients`.
"""

from typing import TYPE_CHECKING

from raft.core.messages import AppendAccepted, Message, VoteResponse
from raft.core.model import Boundary, Configuration, Entry, EntryKind
from raft.core.ready import Ready
from raft.core.roles import Role
from raft.testing.sim.rules.clients import ClientRules
from raft.testing.sim.rules.commits import CommitRules
from raft.testing.sim.rules.elections import ElectionRules
from raft.testing.sim.rules.logs import LogRules
from raft.testing.sim.rules.shadow import Shadow
from raft.testing.sim.rules.states import StateRules

if TYPE_CHECKING:
    from raft.testing.sim.node import SimulatedNode
    from raft.testing.sim.world import World


class Checkers:
    """See the module's text. The world tells it of every step; it raises
    :class:`~raft.testing.sim.trace.Violation`.

    :ivar clients: checks the answers that clients get.
    :ivar suspended: whether the checks are off, because a fault has destroyed committed entries.
    """

    def __init__(self, world: "World", genesis: Configuration) -> None:
        self.suspended = False
        self._shadows: dict[str, Shadow] = {}
        self.clients = ClientRules(world)
        self._elections = ElectionRules(world)
        self._logs = LogRules(world, self._shadows)
        self._commits = CommitRules(world, self._shadows, self.clients, genesis)
        self._states = StateRules(self._shadows, self._commits)

    @property
    def committed(self) -> int:
        """How many entries the cluster has committed."""
        return len(self._commits.committed) - 1

    def started(self, node: "SimulatedNode") -> None:
        """A life begins with what the disk held."""
        shadow = Shadow()
        shadow.boundary, shadow.entries = node.disk.boundary, list(node.disk.entries)
        shadow.hard_state = node.disk.hard_state
        shadow.term = node.disk.hard_state.term
        shadow.applied = node.machine.state.applied
        self._shadows[node.id] = shadow
        if not self.suspended:
            self._states.started(node, shadow)

    def ticked(self, node: "SimulatedNode") -> None:
        """Time has passed at a node."""
        if not self.suspended:
            self._elections.ticked(node)

    def stepped(self, node: "SimulatedNode") -> None:
        """The core was called; its Ready may not have been taken yet."""
        core = node.core
        if core is None or self.suspended:
            return
        state, shadow = core.state, self._shadows[node.id]
        if state.term != shadow.term:
            self._elections.term_changed(node, shadow, state)
        self._commits.stepped(node, shadow, state)
        if state.role is Role.LEADER:
            self._elections.elected(node, state)

    def taken(self, node: "SimulatedNode", ready: Ready) -> None:
        """A Ready was taken and nothing has been done with it yet."""
        if self.suspended:
            return
        shadow = self._shadows[node.id]
        if node.core is not None:
            node.core.check_invariants()
        if ready.hard_state is not None:
            self._elections.saving(node, shadow, ready.hard_state)
        if ready.snapshot is not None:
            self._states.labelled(node, ready.snapshot)
            shadow.boundary, shadow.entries = ready.snapshot, []
        if ready.entries:
            self._logs.writing(node, shadow, ready.entries)
        led = shadow.led
        self._check_role(node, shadow)
        self._commits.taken(node, shadow, led)
        if any(entry.kind is EntryKind.CONFIGURATION for entry in ready.entries):
            self._commits.changing(node, shadow)
        self._states.handed_out(node, shadow, ready.committed)

    def _check_role(self, node: "SimulatedNode", shadow: Shadow) -> None:
        state = node.core.state if node.core is not None else None
        if state is None or state.role is not Role.LEADER:
            shadow.led = 0
        elif shadow.led == state.term:
            self._logs.leading(node, shadow)
        else:
            shadow.led, shadow.matches = state.term, {}
            self._commits.elected(node, shadow, state)

    def sent(self, node: "SimulatedNode", message: Message) -> None:
        """A message leaves a node; whatever it promises must survive a crash now."""
        if self.suspended:
            return
        if type(message) is VoteResponse and message.granted:
            self._elections.voted(node, message)
        elif type(message) is AppendAccepted:
            self._logs.acknowledged(node, message)

    def applying(self, node: "SimulatedNode", entry: Entry) -> None:
        """An entry is about to be applied."""
        if not self.suspended:
            self._states.applying(node, entry)

    def applied(self, node: "SimulatedNode") -> None:
        """An entry has been applied."""
        if not self.suspended:
            self._states.applied(node)

    def restored(self, node: "SimulatedNode") -> None:
        """A snapshot was installed."""
        if not self.suspended:
            self._states.restored(node)

    def compacted(self, node: "SimulatedNode", boundary: Boundary) -> None:
        """A log was cut."""
        if not self.suspended:
            self._states.compacted(node, boundary)

    def finish(self, node: "SimulatedNode") -> None:
        """The whole log, once, at the end of a schedule."""
        self._logs.finished(node)
