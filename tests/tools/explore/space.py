"""The explorer's state space: cluster states and the transitions ("moves") between them.

A state consists of three nodes, the in-flight messages, the history, and the remaining
:class:`Bounds`. Each component is interned, so a state is a tuple of IDs and its fingerprint is the
XOR of its components' fingerprints.

The core is deterministic, so each combination of node state and input is run once and cached. The
same few thousand node states recur, so most moves take only two lookups.

**The network** is a set of messages that can arrive in any order or not at all, so silent loss and
reordering don't need their own moves. ``drop`` is a loss that the transport reports to the sender,
and ``duplicate`` delivers a message without removing it. There is no symmetry reduction.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from typing import NamedTuple

from raft.core.membership import AddLearner, AddVoter, Change, Demote, JointChange, Remove
from raft.core.model import Boundary, Configuration, NodeId
from raft.core.roles import Role
from raft.core.state import State as CoreState
from raft.errors import InvariantViolation
from raft.testing.scripts.cluster import member
from raft.testing.sim.trace import Violation
from tests.tools.explore.freeze import Freezer, fingerprint
from tests.tools.explore.rules import (
    Facts,
    History,
    check_durable_quorum,
    check_history,
    check_pair,
    check_step,
    recorded,
)
from tests.tools.explore.site import CONFIG, Input, Packet, Site, facts, fresh, jitter

NODES: tuple[NodeId, ...] = ("a", "b", "c")


class Bounds(NamedTuple):
    """Limits on the events in one path from an initial state.

    :param terms: the highest term that a node may campaign in.
    :param commands: the number of proposals.
    :param drops: the number of message losses reported by the transport.
    :param slow: the number of nodes whose disks may become slow.
    :param heartbeats: the total number of heartbeats across all leaders.
    """

    terms: int = 3
    commands: int = 3
    crashes: int = 1
    drops: int = 1
    duplicates: int = 1
    slow: int = 1
    heartbeats: int = 2
    compactions: int = 0
    changes: int = 0


TO_A_START = Bounds(
    commands=1, crashes=0, drops=0, duplicates=0, slow=0, heartbeats=1, compactions=1
)


class Step(NamedTuple):
    """The result of one node processing one input.

    :param site: the node's new state.
    :param sent: the messages it sent.
    :param led: whether it became leader.
    :param commit: its commit index.
    :param violation: the violated invariant, if any. When set, the other fields are meaningless.
    """

    site: int
    sent: tuple[int, ...] = ()
    led: bool = False
    commit: int = 0
    violation: Violation | None = None


class State(NamedTuple):
    """A cluster state, as the IDs of its interned components.

    :param left: the remaining bounds.
    :param net: the in-flight message IDs, in ascending order.
    """

    left: int
    history: int
    sites: tuple[int, ...]
    net: tuple[int, ...]


class Move(NamedTuple):
    """A possible transition from a state.

    :param name: ``deliver``, ``drop``, or ``duplicate`` for a message, and otherwise the input
        kind.
    :param input: the ID of the message or input.
    :param position: the node that handles it.
    :param taken: the ID of the input that the node receives.
    :param net: the messages still in flight, excluding the node's responses.
    :param left: the remaining bounds after the move.
    """

    name: str
    input: int
    position: int
    taken: int
    net: tuple[int, ...]
    left: int


class MoveViolation(Exception):
    """Raised when a move violates an invariant."""

    def __init__(self, move: Move, violation: Violation) -> None:
        super().__init__(str(violation))
        self.move = move
        self.violation = violation


COSTS = {
    "propose": "commands",
    "crash": "crashes",
    "drop": "drops",
    "duplicate": "duplicates",
    "slacken": "slow",
    "heartbeat": "heartbeats",
    "compact": "compactions",
    "change": "changes",
}
"""The bound that each kind of move counts against. Unlisted moves are unlimited."""


class Space:
    """A state space that generates moves and caches node transitions.

    :param bounds: the limits for each path.
    :param genesis: the cluster's initial configuration.
    """

    def __init__(self, bounds: Bounds, genesis: Configuration) -> None:
        self.bounds = bounds
        self.genesis = genesis
        self._freezer = Freezer({CoreState: {"config": CONFIG, "jitter": jitter}})
        self._inputs: dict[Input, int] = {}
        self.inputs: list[Input] = []
        self._packet_prints: list[int] = []
        self._senders: list[int] = []
        self._targets: list[int] = []
        self._lost: list[int] = []
        self._sites: dict[int, int] = {}
        self._frozen: list[object] = []
        self._site_prints: list[int] = []
        self._site_facts: list[Facts] = []
        self._views: dict[Facts, int] = {}
        self._site_views: list[int] = []
        self._disks: dict[object, int] = {}
        self._site_disks: list[int] = []
        self._own_moves: list[tuple[tuple[str, int], ...]] = []
        self._steps: dict[int, Step] = {}
        self._histories: dict[History, int] = {}
        self._history_list: list[History] = []
        self._history_prints: list[int] = []
        self._committed: list[int] = []
        self._lefts: dict[tuple[int, ...], int] = {}
        self._left_prints: list[int] = []
        self._spent: list[dict[str, int]] = []
        self._fine: set[tuple[int, ...]] = set()
        self.tried: Counter[str] = Counter()
        """How many moves of each kind were tried."""

    # -- interning --

    def initial(self) -> State:
        """Return a new three-node cluster, with bounds loose enough to set up any initial state."""
        sites = tuple(self._site(fresh(node, self.initial_boundary())) for node in NODES)
        return State(self._left(TO_A_START), self._history(History()), sites, ())

    def initial_boundary(self) -> Boundary:
        """Return the boundary of an empty log."""
        return Boundary(configuration=self.genesis)

    def refreshed(self, state: State) -> State:
        """Turn a state into an initial state by clearing the network and resetting the bounds."""
        return State(self._left(tuple(self.bounds)), state.history, state.sites, ())

    def site(self, state: State, position: int) -> Facts:
        """Return one of a state's nodes."""
        return self._site_facts[state.sites[position]]

    def _site(self, site: Site) -> int:
        frozen = self._freezer.freeze(site)
        print_ = self._freezer.fingerprint(frozen)
        number = self._sites.get(print_)
        if number is None:
            number = self._sites[print_] = len(self._frozen)
            self._frozen.append(frozen)
            self._site_prints.append(print_)
            seen = facts(site)
            self._site_facts.append(seen)
            self._site_views.append(self._views.setdefault(seen, len(self._views)))
            self._site_disks.append(
                self._disks.setdefault(
                    (seen.node, seen.disk_boundary, seen.disk_entries), len(self._disks)
                )
            )
            self._own_moves.append(
                tuple((what.kind, self._input(what)) for what in own_inputs(site, self.bounds))
            )
        return number

    def _input(self, what: Input) -> int:
        number = self._inputs.get(what)
        if number is None:
            number = self._inputs[what] = len(self.inputs)
            self.inputs.append(what)
            self._packet_prints.append(fingerprint(what))
            self._targets.append(NODES.index(what.node))
            self._senders.append(-1)
            self._lost.append(-1)
            if isinstance(what.detail, Packet) and what.kind == "deliver":
                self._senders[number] = NODES.index(what.detail.sender)
                self._lost[number] = self._input(Input("lose", what.detail.sender, what.detail))
        return number

    def _history(self, history: History) -> int:
        number = self._histories.get(history)
        if number is None:
            number = self._histories[history] = len(self._history_list)
            self._history_list.append(history)
            self._committed.append(len(history.committed))
            self._history_prints.append(fingerprint(history))
        return number

    def _left(self, left: tuple[int, ...]) -> int:
        number = self._lefts.get(left)
        if number is None:
            number = self._lefts[left] = len(self._left_prints)
            self._left_prints.append(fingerprint(("left", left)))
            self._spent.append({})
            for move, bound in COSTS.items():
                position = Bounds._fields.index(bound)
                if left[position]:
                    self._spent[number][move] = self._left(
                        (*left[:position], left[position] - 1, *left[position + 1 :])
                    )
        return number

    # -- transitions --

    def moves(self, state: State) -> Iterator[Move]:
        """List the possible moves in a state."""
        left, _, sites, net = state
        spent = self._spent[left]
        dropped = spent.get("drop")
        doubled = spent.get("duplicate")
        for index, packet in enumerate(net):
            rest = net[:index] + net[index + 1 :]
            target = self._targets[packet]
            yield Move("deliver", packet, target, packet, rest, left)
            if dropped is not None:
                yield Move("drop", packet, self._senders[packet], self._lost[packet], rest, dropped)
            if doubled is not None:
                yield Move("duplicate", packet, target, packet, net, doubled)
        for position, site in enumerate(sites):
            for name, what in self._own_moves[site]:
                if name not in COSTS:
                    yield Move(name, what, position, what, net, left)
                elif name in spent:
                    yield Move(name, what, position, what, net, spent[name])

    def follow(
        self, state: State, print_: int, move: Move, is_new: Callable[[int], bool]
    ) -> tuple[int, State] | None:
        """Make a move.

        :param print_: the fingerprint of the state.
        :param is_new: gets the fingerprint of the next state, and returns whether it is new.
        :returns: the next state and its fingerprint; None if that state is known.
        :raises MoveViolation: if the move violates a rule.
        """
        left, history, sites, net = state
        name, what, position, taken, rest, left_after = move
        self.tried[name] += 1
        before = sites[position]
        step = self._steps.get(before << 32 | taken) or self._carry_out(before, taken)
        if step.violation is not None:
            raise MoveViolation(move, step.violation)
        prints = self._packet_prints
        after = step.site
        history_after = history
        print_ ^= self._site_prints[before] ^ self._site_prints[after]
        if left_after != left:
            print_ ^= self._left_prints[left] ^ self._left_prints[left_after]
        if len(rest) < len(net):
            print_ ^= prints[what]
        sent = [packet for packet in step.sent if packet not in rest]
        for packet in sent:
            print_ ^= prints[packet]
        try:
            if step.led or step.commit > self._committed[history]:
                history_after = self._history(
                    recorded(self._history_list[history], self._site_facts[after], led=step.led)
                )
                print_ ^= self._history_prints[history] ^ self._history_prints[history_after]
            if not is_new(print_):
                return None
            next_ = State(
                left_after,
                history_after,
                (*sites[:position], after, *sites[position + 1 :]),
                tuple(sorted((*rest, *sent))) if sent else rest,
            )
            self._check(next_)
        except Violation as violation:
            raise MoveViolation(move, violation) from violation
        return print_, next_

    def fingerprint(self, state: State) -> int:
        """Return a state's 64-bit hash, which is stable across processes."""
        print_ = self._left_prints[state.left] ^ self._history_prints[state.history]
        for site in state.sites:
            print_ ^= self._site_prints[site]
        for packet in state.net:
            print_ ^= self._packet_prints[packet]
        return print_

    def ends(self, packet: int) -> frozenset[NodeId]:
        """Return an in-flight message's sender and recipient."""
        return frozenset((NODES[self._senders[packet]], NODES[self._targets[packet]]))

    def text(self, move: Move) -> str:
        """Return a readable description of a move, unique among the state's moves."""
        what = self.inputs[move.input]
        return f"{NODES[move.position]} {move.name}" + (
            "" if what.detail is None else f" {what.detail}"
        )

    def _carry_out(self, before: int, taken: int) -> Step:
        site: Site = self._freezer.thaw(self._frozen[before])
        what = self.inputs[taken]
        known = self._site_facts[before]
        try:
            sent = site.take(what)
            after = self._site(site)
            check_step(known, self._site_facts[after], restarted=what.kind == "crash")
        except (Violation, InvariantViolation) as error:
            violation = (
                error if isinstance(error, Violation) else Violation("invariant", str(error))
            )
            step = Step(before, violation=violation)
        else:
            seen = self._site_facts[after]
            led = seen.leads and not (known.leads and known.term == seen.term)
            packets = tuple(
                dict.fromkeys(self._input(Input("deliver", packet.to, packet)) for packet in sent)
            )
            step = Step(after, packets, led, seen.commit)
        self._steps[before << 32 | taken] = step
        return step

    def _check(self, state: State) -> None:
        """Check the pairwise and history invariants, skipping combinations already checked."""
        fine = self._fine
        views = self._site_views
        history = state.history
        first, second, third = state.sites
        for own, other in ((first, second), (first, third), (second, third)):
            if (pair := (views[own], views[other])) not in fine:
                check_pair(self._site_facts[own], self._site_facts[other])
                fine.add(pair)
        for site in state.sites:
            if (past := (views[site], history, -1)) not in fine:
                check_history(self._site_facts[site], self._history_list[history], self.genesis)
                fine.add(past)
        disks = (
            self._site_disks[first],
            self._site_disks[second],
            self._site_disks[third],
            history,
        )
        if disks not in fine:
            check_durable_quorum(
                [self._site_facts[site] for site in state.sites], self._history_list[history]
            )
            fine.add(disks)


def own_inputs(site: Site, bounds: Bounds) -> Iterator[Input]:
    """List a node's possible local inputs, including client and operator requests."""
    state = site.node.state
    node = site.node.node_id
    if state.role is not Role.LEADER and state.may_campaign and state.term < bounds.terms:
        yield Input("timeout", node)
    if state.role is not Role.LEADER and state.votes_suppressed:
        yield Input("release", node)
    yield Input("crash", node)
    if site.slow:
        yield from (Input(kind, node) for kind in ("turn", "persist", "apply"))
    else:
        yield Input("slacken", node)
    if (
        state.log.applied > state.log.boundary.index
        and not site.unwritten
        and state.installing is None
    ):
        yield Input("compact", node)
    if state.role is Role.LEADER:
        yield from (Input(kind, node) for kind in ("heartbeat", "isolate", "propose"))
        if bounds.changes:
            yield from (Input("change", node, change) for change in changes(state.configuration))


def changes(configuration: Configuration) -> Iterator[Change]:
    """List all single-server changes, plus joint changes that replace, swap, or remove two
    members.
    """
    voters = configuration.voters
    learners = configuration.learners
    for node in NODES:
        if node not in configuration:
            yield AddLearner(member(node))
            yield AddLearner(member(node), promote=True)
        else:
            yield Remove(node)
    for learner in learners:
        yield AddVoter(learner)
        for voter in voters:
            yield JointChange((AddVoter(learner), Remove(voter.id)))
            yield JointChange((AddVoter(learner), Demote(voter.id)))
    for voter in voters:
        yield Demote(voter.id)
    if len(voters) == len(NODES):
        yield from (
            JointChange(tuple(Remove(voter.id) for voter in voters if voter is not kept))
            for kept in voters
        )
