"""The rules of states: what nodes apply, and the snapshots that stand for it.

* apply: entries are applied in order, once, and never beyond what is committed and durable here.
* state machine safety: two nodes never apply different entries at one index; equal index means
  equal state.
* snapshot: a snapshot stands for committed entries; the log begins no later than the durable state
  allows.
"""

from typing import TYPE_CHECKING

from raft.core.model import Boundary, Entry
from raft.testing.sim.rules.commits import CommitRules
from raft.testing.sim.rules.shadow import Shadow
from raft.testing.sim.trace import fail

if TYPE_CHECKING:
    from raft.testing.sim.node import SimulatedNode


class StateRules:
    """See the module's docstring.

    :param shadows: what the checkers know of each node.
    :param commits: knows what is committed.
    """

    def __init__(self, shadows: dict[str, Shadow], commits: CommitRules) -> None:
        self._shadows = shadows
        self._commits = commits

    def started(self, node: "SimulatedNode", shadow: Shadow) -> None:
        """A life begins with what the disk held."""
        if not shadow.boundary.index <= shadow.applied <= shadow.last_index:
            fail(
                "snapshot",
                node.id,
                f"starts with state {shadow.applied}, log from {shadow.boundary.index} to"
                f" {shadow.last_index}",
            )

    def handed_out(self, node: "SimulatedNode", shadow: Shadow, entries: tuple[Entry, ...]) -> None:
        """The core says that entries may be applied."""
        for entry in entries:
            if entry.index > shadow.commit or node.disk.term_at(entry.index) != entry.term:
                fail(
                    "apply",
                    node.id,
                    f"entry {entry.index}/{entry.term} to be applied; commit {shadow.commit},"
                    f" durable {node.disk.last_index}",
                )

    def applying(self, node: "SimulatedNode", entry: Entry) -> None:
        """An entry is about to be applied."""
        shadow = self._shadows[node.id]
        if entry.index != shadow.applied + 1:
            fail("apply", node.id, f"applies {entry.index} after {shadow.applied}")
        if entry != self._commits.committed[entry.index]:
            fail(
                "state machine safety",
                node.id,
                f"applies {entry}; committed is {self._commits.committed[entry.index]}",
            )
        shadow.applied = entry.index

    def applied(self, node: "SimulatedNode") -> None:
        """An entry has been applied."""
        state = node.machine.state
        if state != self._commits.states[state.applied]:
            fail(
                "state machine safety",
                node.id,
                f"is in {state}; right is {self._commits.states[state.applied]}",
            )

    def restored(self, node: "SimulatedNode") -> None:
        """A snapshot was installed."""
        shadow, state = self._shadows[node.id], node.machine.state
        if state.applied < shadow.applied or state.applied != shadow.boundary.index:
            fail(
                "snapshot",
                node.id,
                f"installs state {state.applied} over {shadow.applied} for the boundary"
                f" {shadow.boundary.index}",
            )
        shadow.applied = state.applied
        self.applied(node)

    def compacted(self, node: "SimulatedNode", boundary: Boundary) -> None:
        """A log was cut."""
        shadow = self._shadows[node.id]
        if boundary.index > node.disk.state.applied:
            fail(
                "snapshot",
                node.id,
                f"cuts its log at {boundary.index}; its durable state is of"
                f" {node.disk.state.applied}",
            )
        self.labelled(node, boundary)
        del shadow.entries[: boundary.index - shadow.boundary.index]
        shadow.boundary = boundary

    def labelled(self, node: "SimulatedNode", boundary: Boundary) -> None:
        """A log is about to begin behind a snapshot."""
        if (
            boundary.index >= len(self._commits.committed)
            or self._commits.committed[boundary.index].term != boundary.term
        ):
            fail(
                "snapshot",
                node.id,
                f"a log that begins after {boundary.index}/{boundary.term}, which was not"
                " committed",
            )
        right = next(
            configuration
            for index, configuration in reversed(self._commits.configurations)
            if index <= boundary.index
        )
        if boundary.configuration != right:
            fail(
                "snapshot",
                node.id,
                f"a label for {boundary.index} with {boundary.configuration}; committed there is"
                f" {right}",
            )
