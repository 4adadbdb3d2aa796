"""Safety rules for elections.

* election safety: each term has at most one leader. A quorum has voted for it in this term, and its
  own vote is durable.
* vote: a node votes for at most one candidate in each term, also across restarts.
* monotonic: a node's term never decreases, and its vote does not change within a term.
* pre-vote: a pre-vote changes no term (dissertation, section 9.6).
* check-quorum: a leader steps down if it hears from no quorum for two election timeouts
  (dissertation, section 6.2).
* durability: a vote is sent only after it is durable.
"""

from raft.core.messages import VoteResponse
from raft.core.model import HardState
from raft.core.quorum import is_quorum
from raft.core.roles import Role
from raft.core.state import State
from raft.testing.sim.cluster import Cluster, Node
from raft.testing.sim.rules.shadow import Shadow
from raft.testing.sim.trace import fail


class ElectionRules:
    """Records the leaders and the votes of each term, and checks them."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._leaders: dict[int, str] = {}
        self._votes: dict[tuple[str, int], str] = {}

    def term_changed(self, node: Node, shadow: Shadow, state: State) -> None:
        """Check that a node's term has not decreased, and was not changed by a pre-vote."""
        if state.term < shadow.term:
            fail("monotonic", node.id, f"term {state.term} after {shadow.term}")
        if state.role is Role.PRE_CANDIDATE:
            fail(
                "pre-vote", node.id, f"changed term in pre-vote from {shadow.term} to {state.term}"
            )
        shadow.term = state.term

    def elected(self, node: Node, state: State) -> None:
        """Check that a leader is the only one in its term, and that a quorum has voted for it."""
        term = state.term
        if self._leaders.get(term) == node.id:
            return
        other = self._leaders.setdefault(term, node.id)
        if other != node.id:
            fail("election safety", node.id, f"leads term {term}, and so does {other}")
        durable = node.disk.hard_state
        if durable.term != term or durable.vote != node.id:
            fail(
                "election safety",
                node.id,
                f"leads term {term}; on its disk are term {durable.term} and a vote for"
                f" {durable.vote}",
            )
        voters = [
            node.id,
            *(voter for voter in self._cluster.nodes if self._votes.get((voter, term)) == node.id),
        ]
        configuration = state.configuration
        if not is_quorum(configuration.voter_ids, configuration.outgoing_ids, voters):
            fail("election safety", node.id, f"leads term {term}; only {voters} have voted for it")

    def ticked(self, node: Node) -> None:
        """Check after a tick that a leader still hears from a quorum."""
        state = node.core.state if node.core is not None else None
        if state is None or state.role is not Role.LEADER:
            return
        cutoff_tick = state.tick_count - 2 * state.config.election_ticks
        active = {
            node.id,
            *(
                peer
                for peer, progress in state.progress.items()
                if progress.contact_tick >= cutoff_tick
            ),
        }
        voter_sets = [
            set(voter_set)
            for voter_set in (state.configuration.voter_ids, state.configuration.outgoing_ids)
            if voter_set
        ]
        if any(2 * len(voter_set & active) <= len(voter_set) for voter_set in voter_sets):
            fail(
                "check-quorum",
                node.id,
                f"leads term {state.term} and has only heard from {sorted(active)} in the last"
                " two election timeouts",
            )

    def saving(self, node: Node, shadow: Shadow, new: HardState) -> None:
        """Check that a write neither lowers the node's term nor changes its vote within a term."""
        old = shadow.hard_state
        if new.term < old.term or (
            new.term == old.term and old.vote is not None and new.vote != old.vote
        ):
            fail("monotonic", node.id, f"{new} after {old}")
        shadow.hard_state = new

    def voted(self, node: Node, message: VoteResponse) -> None:
        """Check that an outgoing vote is durable and is the node's only vote in that term."""
        if self._votes.setdefault((node.id, message.term), message.to) != message.to:
            fail(
                "vote",
                node.id,
                f"votes for {message.to} in term {message.term}, but already voted for"
                f" {self._votes[node.id, message.term]}",
            )
        durable = node.disk.hard_state
        if durable.term < message.term or (
            durable.term == message.term and durable.vote != message.to
        ):
            fail("durability", node.id, f"sent {message}, but its disk has {durable}")
