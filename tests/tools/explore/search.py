"""The explorer's search strategies: breadth-first search and random walks.

Both try every move in each state they visit. Breadth-first search finds a shortest path to a
violation. A random walk reaches much deeper states: it picks a random successor, preferring
unvisited ones, and restarts after a fixed number of steps.
"""

import time
from array import array
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from random import Random
from typing import NamedTuple

from raft.testing.sim.trace import Violation
from tests.tools.explore.space import Move, MoveViolation, Space, State

WALK_STEPS = 120
"""Number of steps before a random walk restarts."""

ARRIVALS = 0.7
"""Fraction of steps reserved for message delivery, so that faults don't prevent all progress."""

WALKS_IN_VAIN_MAX = 100
"""The search ends after this many consecutive walks without a new state."""

DEADLINE_EVERY = 256
"""Number of states between deadline checks."""


class Fingerprints:
    """A compact open-addressing hash set with 8-byte slots and a maximum load factor of 2/3."""

    def __init__(self) -> None:
        self._resize(1 << 12)

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[int]:
        return (value for value in self._slots if value)

    def add(self, value: int) -> bool:
        """Add a fingerprint and return whether it's new. 0 marks empty slots, so it's stored as
        1.
        """
        value = value or 1
        slots = self._slots
        mask = self._mask
        at = value & mask
        while found := slots[at]:
            if found == value:
                return False
            at = (at + 1) & mask
        slots[at] = value
        self._count += 1
        if 3 * self._count > 2 * len(slots):
            old = self._slots
            self._resize(2 * len(old))
            for kept in old:
                if kept:
                    self.add(kept)
        return True

    def _resize(self, size: int) -> None:
        self._slots = array("Q", bytes(8 * size))
        self._mask = size - 1
        self._count = 0


class Counterexample(NamedTuple):
    """A violation and the trace that leads to it.

    :param rule: the name of the invariant.
    :param detail: which node violated it, and how.
    :param start: the name of the initial state.
    :param moves: the trace, formatted by :meth:`Space.text`. The last move causes the violation.
    """

    rule: str
    detail: str
    start: str
    moves: tuple[str, ...] = ()


@dataclass(slots=True)
class Outcome:
    """The result of a search.

    :param depth: the deepest fully explored level for breadth-first search, or the length of the
        longest random walk.
    :param exhausted: whether every state within the bounds was visited.
    """

    states: int = 0
    depth: int = 0
    exhausted: bool = False
    found: Counterexample | None = None
    seen: Fingerprints = field(default_factory=Fingerprints)


def breadth_first(
    space: Space, starts: Mapping[str, State], *, states: int, deadline_s: float = float("inf")
) -> Outcome:
    """Search breadth-first from the initial states.

    :param states: stop after finding this many states.
    :param deadline_s: stop at this ``time.monotonic`` value.
    """
    outcome = Outcome()
    ways = _ParentPointers(list(starts))
    queue: deque[bytes] = deque()
    for state in starts.values():
        if outcome.seen.add(space.fingerprint(state)):
            queue.append(_pack(state))
    level = len(queue)
    for number in range(1 << 62):
        if (
            not queue
            or len(outcome.seen) >= states
            or (number % DEADLINE_EVERY == 0 and time.monotonic() > deadline_s)
        ):
            break
        if not level:
            level = len(queue)
            outcome.depth = outcome.depth + 1
        level -= 1
        state = _unpack(queue.popleft())
        print_ = space.fingerprint(state)
        for code, move in enumerate(space.moves(state)):
            try:
                reached = space.follow(state, print_, move, outcome.seen.add)
            except MoveViolation as broken:
                outcome.found = ways.found(space, starts, broken.violation, (number, code))
                break
            if reached is not None:
                queue.append(_pack(reached[1]))
                ways.add(number, code)
        outcome.states += 1
        if outcome.found:
            break
    outcome.exhausted = not queue and outcome.found is None
    return outcome


class _ParentPointers:
    """Parent pointers and move numbers for reconstructing paths, indexed in discovery order."""

    def __init__(self, starts: list[str]) -> None:
        self._starts = starts
        self._parents = array("I", bytes(4 * len(starts)))
        self._codes = array("H", bytes(2 * len(starts)))

    def add(self, parent: int, code: int) -> None:
        """Record a newly discovered state."""
        self._parents.append(parent)
        self._codes.append(code)

    def found(
        self, space: Space, starts: Mapping[str, State], violation: Violation, last: tuple[int, int]
    ) -> Counterexample:
        """Reconstruct the path to a violation.

        :param last: the final state and the move that caused the violation.
        """
        number, code = last
        codes = [code]
        while number >= len(self._starts):
            codes.append(self._codes[number])
            number = self._parents[number]
        name = self._starts[number]
        state = starts[name]
        texts: list[str] = []
        for each in reversed(codes):
            move = list(space.moves(state))[each]
            texts.append(space.text(move))
            if len(texts) < len(codes):
                state = after(space, state, move)
        return Counterexample(violation.rule, violation.detail, name, tuple(texts))


def walk(
    space: Space,
    starts: Mapping[str, State],
    *,
    seed: int,
    states: int,
    deadline_s: float = float("inf"),
) -> Outcome:
    """Search along random walks; see :func:`breadth_first` for the other parameters.

    :param seed: determines the walks.
    """
    outcome = Outcome()
    names = list(starts)
    rng = Random(seed)  # not used for security
    in_vain = 0
    while (
        len(outcome.seen) < states
        and in_vain < WALKS_IN_VAIN_MAX
        and time.monotonic() < deadline_s
        and outcome.found is None
    ):
        known = len(outcome.seen)
        name = names[rng.randrange(len(names))]
        _walk_once(space, starts[name], name, rng=rng, states=states, outcome=outcome)
        in_vain = 0 if len(outcome.seen) > known else in_vain + 1
    return outcome


def _walk_once(
    space: Space, state: State, name: str, *, rng: Random, states: int, outcome: Outcome
) -> None:
    start = state
    way: list[Move] = []
    print_ = space.fingerprint(state)
    outcome.seen.add(print_)
    while (
        len(way) < WALK_STEPS and len(outcome.seen) < states and (moves := list(space.moves(state)))
    ):
        reached = []
        try:
            for move in moves:
                if (next_ := space.follow(state, print_, move, outcome.seen.add)) is not None:
                    reached.append((move, *next_))  # noqa: PERF401  # a comprehension would lose partial results on a violation
        except MoveViolation as broken:
            found = Counterexample(
                broken.violation.rule,
                broken.violation.detail,
                name,
                tuple(map(space.text, (*way, broken.move))),
            )
            outcome.found = shortened(space, start, found)
            return
        outcome.states += 1
        if not reached:
            move = moves[rng.randrange(len(moves))]
            reached.append((move, *_certain(space, state, print_, move)))
        arrivals = [item for item in reached if item[0].name == "deliver"]
        chosen = arrivals if arrivals and rng.random() < ARRIVALS else reached
        move, print_, state = chosen[rng.randrange(len(chosen))]
        way.append(move)
        outcome.depth = max(outcome.depth, len(way))


def shortened(space: Space, start: State, found: Counterexample) -> Counterexample:
    """Minimize a trace by removing moves one at a time while the violation still reproduces."""
    position = 0
    while position < len(found.moves):
        again = attempt(space, start, (*found.moves[:position], *found.moves[position + 1 :]))
        if again is not None and again.rule == found.rule:
            found = again._replace(start=found.start)
            position = 0
        else:
            position += 1
    return found


def attempt(space: Space, start: State, texts: Iterable[str]) -> Counterexample | None:
    """Replay moves by description, skipping impossible ones. Return any violation and its trace."""
    state = start
    made: list[str] = []
    for text in texts:
        move = next((move for move in space.moves(state) if space.text(move) == text), None)
        if move is None:
            continue
        made.append(text)
        try:
            state = after(space, state, move)
        except MoveViolation as broken:
            return Counterexample(broken.violation.rule, broken.violation.detail, "", tuple(made))
    return None


def after(space: Space, state: State, move: Move) -> State:
    """Return the state after a move.

    :raises MoveViolation: if the move violates an invariant.
    """
    return _certain(space, state, 0, move)[1]


def _certain(space: Space, state: State, print_: int, move: Move) -> tuple[int, State]:
    reached = space.follow(state, print_, move, lambda _print: True)
    assert reached is not None
    return reached


def _pack(state: State) -> bytes:
    return array("I", (state.left, state.history, *state.sites, *state.net)).tobytes()


def _unpack(packed: bytes) -> State:
    left, history, first, second, third, *net = array("I", packed)
    return State(left, history, (first, second, third), tuple(net))
