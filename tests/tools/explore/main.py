"""A bounded model checker that verifies Raft's invariants on a three-node cluster.

The nodes run the real Raft core, and the explorer tries every possible event (a "move") in each
state. Bounds limit the number of terms, commands, crashes, lost and duplicated messages, and slow
disks. The work is split evenly between breadth-first search and random walks, which go deeper. See
:mod:`tests.tools.explore.site` and :mod:`tests.tools.explore.space` for the model, and
:mod:`tests.tools.explore.rules` for the invariants.

On a violation, the tool prints the trace and a command to replay it. It exits with 0 if it reaches
the requested number of states, or exhausts the state space, without a violation.
"""

import argparse
import gc
import itertools
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass

from tests.tools.explore.legs import Leg, Report
from tests.tools.explore.search import (
    Counterexample,
    Fingerprints,
    Outcome,
    after,
    breadth_first,
    walk,
)
from tests.tools.explore.space import Bounds, Move, MoveViolation, Space, State
from tests.tools.explore.starts import PARTS, enter
from tests.tools.mutants.core import MUTANTS

STATES = 100_000
ROUNDS_MAX = 8
"""Maximum number of search rounds. Searches overlap, so one round may not find enough states."""

LATER_STATES_MIN = 2_000
"""Minimum search size after the first round, since every walk starts in already visited states."""


def run(leg: Leg) -> Report:
    """Run one search."""
    began = time.monotonic()
    gc.disable()  # there are no cycles, and scanning millions of tuples is slow
    outcome = Outcome()
    tried: Counter[str] = Counter()
    with planted(leg.mutant):
        try:
            space, starts = enter(leg.part, leg.bounds)
        except MoveViolation as broken:
            outcome.found = Counterexample(broken.violation.rule, broken.violation.detail, "")
        else:
            outcome = _search(space, starts, leg, began + leg.seconds)
            tried = space.tried
    gc.enable()
    return Report(leg, outcome, tried, time.monotonic() - began)


def _search(space: Space, starts: dict[str, State], leg: Leg, deadline_s: float) -> Outcome:
    if leg.seed:
        return walk(space, starts, seed=leg.seed, states=leg.states, deadline_s=deadline_s)
    return breadth_first(space, starts, states=leg.states, deadline_s=deadline_s)


def planted(name: str) -> AbstractContextManager[None]:
    """Inject the named bug into the core, or do nothing if the name is empty."""
    return (
        next(mutant for mutant in MUTANTS if mutant.name == name).planted()
        if name
        else nullcontext()
    )


@dataclass(slots=True)
class Total:
    """The combined results of all searches."""

    seen: Fingerprints
    tried: Counter[str]
    looked_at: int = 0
    depth: int = 0
    exhausted: bool = True
    found: tuple[Leg, Counterexample] | None = None

    def failed(self) -> bool:
        """Whether an invariant was violated."""
        return self.found is not None

    def add(self, report: Report) -> None:
        """Add one search's result."""
        for value in report.outcome.seen:
            self.seen.add(value)
        self.tried.update(report.tried)
        self.looked_at += report.outcome.states
        self.depth = max(self.depth, report.outcome.depth)
        if not report.leg.seed:
            self.exhausted = self.exhausted and report.outcome.exhausted
        if report.outcome.found and not self.found:
            self.found = report.leg, report.outcome.found


def explore(options: argparse.Namespace) -> Total:
    """Search until reaching the state target, the time limit, a violation, or the last state."""
    began = time.monotonic()
    seeds = itertools.count(1)
    total = Total(Fingerprints(), Counter())
    with ProcessPoolExecutor(max_workers=options.jobs) as pool:
        for round_ in range(ROUNDS_MAX):
            missing = options.states - len(total.seen)
            left_s = options.seconds - (time.monotonic() - began)
            if missing <= 0 or left_s <= 0 or total.failed() or (round_ and total.exhausted):
                break
            legs = plan(options, missing, seeds, first=round_ == 0)
            for future in [pool.submit(run, leg._replace(seconds=left_s)) for leg in legs]:
                if future.cancelled():
                    continue
                report = future.result()
                total.add(report)
                sys.stdout.write(report.text() + "\n")
                sys.stdout.flush()
                if total.failed():
                    pool.shutdown(cancel_futures=True)
    return total


def plan(
    options: argparse.Namespace, states: int, seeds: Iterator[int], *, first: bool
) -> Iterator[Leg]:
    """Divide the work equally among the variants, their parts, and the two kinds of search.

    :param first: whether this is the first round. Only this round searches breadth-first.
    """
    variants = (
        [options.variant]
        if options.variant != "all"
        else list(dict.fromkeys(part.variant for part in PARTS.values()))
    )
    for name, part in PARTS.items():
        if part.variant in variants:
            parts = len(variants) * sum(other.variant == part.variant for other in PARTS.values())
            share = -(-states // (parts * (2 if first else 1)))
            if not first:
                share = max(share, LATER_STATES_MIN)
            if first:
                yield Leg(name, 0, share, options.bounds, options.mutant)
            yield Leg(name, next(seeds), share, options.bounds, options.mutant)


# -- violations --


def described(leg: Leg, found: Counterexample) -> str:
    """Format a violation with its trace and a command to replay it."""
    numbers = []
    if found.moves:
        with planted(leg.mutant):
            space, starts = enter(leg.part, leg.bounds)
            state = starts[found.start]
            for text in found.moves:
                moves = ordered(space, state)
                numbers.append([space.text(move) for move in moves].index(text))
                if len(numbers) < len(found.moves):
                    state = after(space, state, moves[numbers[-1]])
    words = ["python -m tests.tools explore"]
    words += [f'--mutant "{leg.mutant}"'] if leg.mutant else []
    words += (
        ["--bounds " + ",".join(f"{name}={value}" for name, value in leg.bounds.items())]
        if leg.bounds
        else []
    )
    words.append(f"--replay {leg.part}/{found.start}/{'.'.join(map(str, numbers))}")
    way = (
        f"{len(found.moves)} moves from the start {found.start!r} of {leg.part}:"
        if found.moves
        else f"before the starts of {leg.part} were reached"
    )
    return "\n".join(
        [
            f"{found.rule}: {found.detail}",
            way,
            *(f"  {text}" for text in found.moves),
            "replay: " + " ".join(words),
        ]
    )


def replay(text: str, bounds: dict[str, int], mutant: str) -> int:
    """Replay and print a violation's trace.

    :returns: 1 if a violation occurs again, and 0 otherwise.
    :raises LookupError: if the argument doesn't identify a valid trace.
    """
    part, start, numbers = text.split("/") if text.count("/") == 2 else ("", "", "")
    if (
        part not in PARTS
        or start not in {"", *PARTS[part].starts}
        or not all(number.isdecimal() for number in numbers.split(".") if numbers)
    ):
        raise LookupError(f"{text!r} is no run; one looks like plain/elected/3.0.1")
    with planted(mutant):
        try:
            space, starts = enter(part, bounds)
            state = starts[start or next(iter(starts))]
            for position, number in enumerate(map(int, filter(None, numbers.split("."))), 1):
                moves = ordered(space, state)
                if number >= len(moves):
                    raise LookupError(
                        f"move {position} is to be number {number}; only {len(moves)} are possible"
                    )
                sys.stdout.write(space.text(moves[number]) + "\n")
                state = after(space, state, moves[number])
        except MoveViolation as broken:
            sys.stdout.write(f"{broken}\n")
            return 1
    sys.stdout.write("no rule was broken\n")
    return 0


def ordered(space: Space, state: State) -> list[Move]:
    """Return a state's possible moves, in an order that is stable across processes."""
    return sorted(space.moves(state), key=space.text)


# -- command line --


def main(arguments: list[str] | None = None) -> int:
    """Run the CLI and return the exit status."""
    parser = _parser()
    options = parser.parse_args(arguments)
    if options.replay:
        try:
            return replay(options.replay, options.bounds, options.mutant)
        except LookupError as error:
            parser.error(str(error))
    return _explore_and_print(options)


def _explore_and_print(options: argparse.Namespace) -> int:
    """Explore, print the totals, and return the exit status."""
    began = time.monotonic()
    total = explore(options)
    elapsed_s = max(time.monotonic() - began, 0.001)
    seen = len(total.seen)
    width = max(map(len, total.tried), default=0)
    lines = [f"  {name:<{width}}  {count:>12,}" for name, count in sorted(total.tried.items())]
    lines.append(
        f"{seen:,} distinct states, {total.looked_at:,} of them"
        f" looked at from every side, {sum(total.tried.values()):,} moves tried, depth"
        f" {total.depth}, in {elapsed_s:.1f} s ({seen / elapsed_s:,.0f}/s)"
    )
    sys.stdout.write("\n".join(lines) + "\n")
    if total.found:
        sys.stdout.write(described(*total.found) + "\n")
        return 1
    if seen < options.states and not total.exhausted:
        sys.stdout.write(
            f"only {seen:,} of {options.states:,} states were seen, and there are more\n"
        )
        return 1
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description="Explore the states of a small Raft cluster.",
    )
    parser.add_argument(
        "--states",
        type=_count,
        default=STATES,
        help=f"number of distinct states to explore (default: {STATES})",
    )
    parser.add_argument(
        "--variant",
        choices=["all", *dict.fromkeys(part.variant for part in PARTS.values())],
        default="all",
    )
    parser.add_argument("--jobs", type=_count, default=1, help="processes (default 1)")
    parser.add_argument(
        "--seconds", type=float, default=float("inf"), help="time limit (default: none)"
    )
    parser.add_argument(
        "--bounds",
        type=_bounds,
        default={},
        help=f"change bounds: {', '.join(f'{k}={v}' for k, v in Bounds()._asdict().items())}",
    )
    parser.add_argument(
        "--mutant",
        choices=[mutant.name for mutant in MUTANTS if mutant.patches],
        default="",
        metavar="NAME",
        help="inject a bug",
    )
    parser.add_argument(
        "--replay", metavar="MOVES", help="replay the events that led to a violation"
    )
    return parser


def _count(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is not 1 or more")
    return int(text)


def _bounds(text: str) -> dict[str, int]:
    bounds = {}
    for item in text.split(","):
        name, _, value = item.partition("=")
        if name not in Bounds._fields or not value.isdecimal():
            raise argparse.ArgumentTypeError(
                f"{item!r} is no bound; one looks like {Bounds._fields[0]}=3, and there are"
                f" {', '.join(Bounds._fields)}"
            )
        bounds[name] = int(value)
    if bounds.get("terms") == 0:
        raise argparse.ArgumentTypeError("terms is 0; it must be 1 or more")
    return bounds
