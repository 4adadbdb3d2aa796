"""The simulator CLI, ``python -m raft.testing.sim``.

A *schedule* is one run with one seed, and a *marker* is a rare situation that the runs should
cover. The command prints fault and marker counts, plus a replay command for each failure. It exits
with 0 if every schedule passed and all required markers were hit.
"""

import argparse
import multiprocessing
import os
import secrets
import signal
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from dataclasses import dataclass, field

from raft.testing.sim import markers
from raft.testing.sim.trace import Trace
from raft.testing.sim.world import Report, ScheduleFailed, World

SEEDS_PER_TASK = 10
"""The number of schedules that a process runs before it reports."""

TASKS_AHEAD = 3
"""Queued tasks per worker. A longer queue would slow down exiting on Ctrl-C."""


@dataclass(slots=True)
class Summary:
    """The combined counts and failures of many simulation runs."""

    schedules: int = 0
    steps: int = 0
    simulated_ms: int = 0
    committed: int = 0
    acknowledged: int = 0
    reads: int = 0
    failures: dict[int, str] = field(default_factory=dict)
    counts: Counter[str] = field(default_factory=Counter)

    def add(self, report: Report) -> None:
        """Add the statistics of one simulation run to the totals."""
        self.schedules += 1
        self.steps += report.steps
        self.simulated_ms += report.simulated_ms
        self.committed += report.committed
        self.acknowledged += report.acknowledged
        self.reads += report.reads
        self.counts.update(report.counts)

    def merge(self, other: "Summary") -> None:
        """Add the counts and failures of the simulation runs in ``other`` to this summary."""
        self.schedules += other.schedules
        self.steps += other.steps
        self.simulated_ms += other.simulated_ms
        self.committed += other.committed
        self.acknowledged += other.acknowledged
        self.reads += other.reads
        self.failures.update(other.failures)
        self.counts.update(other.counts)

    def text(self, elapsed_s: float) -> str:
        """Format the totals as a table."""
        width = max((len(name) for name in self.counts), default=0)
        lines = [f"  {name:<{width}}  {count:>10,}" for name, count in sorted(self.counts.items())]
        total = (
            f"{self.schedules:,} schedules, {len(self.failures)} failed, in {elapsed_s:.1f} s"
            f" ({self.schedules / elapsed_s:.1f}/s); {self.simulated_ms / 3_600_000:.1f} simulated"
            f" hours, {self.steps:,} steps, {self.committed:,} entries committed,"
            f" {self.acknowledged:,} commands acknowledged, {self.reads:,} linearizable reads"
        )
        return "\n".join([*lines, total])


def run_seed(seed: int, *, digest: bool = False) -> Report:
    """Run the simulation with one seed.

    :raises ScheduleFailed: if it violates a rule.
    """
    return World(seed, trace=Trace(digest=digest)).run()


def run_seeds(seeds: Iterable[int]) -> Summary:
    """Run one simulation for each seed. Collect failures instead of raising them."""
    summary = Summary()
    for seed in seeds:
        try:
            summary.add(run_seed(seed))
        except ScheduleFailed as failure:
            summary.schedules += 1
            summary.failures[seed] = str(failure)
    return summary


def run_many(start: int, count: int, *, jobs: int) -> Summary:
    """Run ``count`` simulations, with the seeds from ``start`` on, in ``jobs`` processes."""
    total = Summary()
    end = start + count
    parts = (
        range(first, min(first + SEEDS_PER_TASK, end))
        for first in range(start, end, SEEDS_PER_TASK)
    )
    for part in run_parts(parts, jobs=jobs):
        total.merge(part)
    return total


def run_parts(parts: Iterator[range], *, jobs: int) -> Iterator[Summary]:
    """Run seed ranges in ``jobs`` processes, printing failures and yielding summaries in order."""
    if jobs == 1:
        for part in parts:
            yield _print_failures(run_seeds(part))
        return
    with ProcessPoolExecutor(max_workers=jobs, initializer=_init_worker) as pool:
        futures: deque[Future[Summary]] = deque()
        try:
            for part in parts:
                futures.append(pool.submit(run_seeds, part))
                if len(futures) > jobs * TASKS_AHEAD:
                    yield _print_failures(futures.popleft().result())
            while futures:
                yield _print_failures(futures.popleft().result())
        finally:
            pool.shutdown(cancel_futures=True)


def _print_failures(part: Summary) -> Summary:
    for seed, text in part.failures.items():
        sys.stdout.write(f"{text}\nseed {seed} failed\n")
        sys.stdout.flush()
    return part


def _init_worker() -> None:
    """Set up a pool worker to ignore Ctrl-C and exit when its parent does."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)

    def watch() -> None:
        if (parent := multiprocessing.parent_process()) is not None:
            parent.join()
            os._exit(1)

    threading.Thread(target=watch, daemon=True).start()


def main(arguments: list[str] | None = None) -> int:
    """Run the command line, and return the exit status."""
    parser = _parser()
    options = parser.parse_args(arguments)
    if options.seed is not None:
        return _run_single_seed(options.seed, trace=options.trace)
    start = options.start if options.start is not None else secrets.randbelow(1 << 40)
    sys.stdout.write(f"seeds {start} to {start + options.count - 1}\n")
    sys.stdout.flush()
    started_at = time.monotonic()
    summary = run_many(start, options.count, jobs=options.jobs)
    sys.stdout.write(summary.text(time.monotonic() - started_at) + "\n")
    for seed in sorted(summary.failures):
        sys.stdout.write(f"failed: python -m raft.testing.sim --seed {seed}\n")
    markers_missed = options.require_markers and report_missed_markers(
        summary.counts, summary.schedules
    )
    return 1 if summary.failures or markers_missed else 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m raft.testing.sim", description="Run simulated schedules of a Raft cluster."
    )
    parser.add_argument("--seed", type=int, help="run a single simulation with this seed")
    parser.add_argument("--trace", action="store_true", help="with --seed: print every step")
    parser.add_argument(
        "--count", type=positive, default=100, help="number of simulations (default 100)"
    )
    parser.add_argument(
        "--start",
        type=positive,
        help="the first seed (default: random)",
    )
    parser.add_argument("--jobs", type=positive, default=1, help="processes (default 1)")
    parser.add_argument(
        "--require-markers",
        action="store_true",
        help="fail if any coverage marker has too few hits",
    )
    return parser


def positive(text: str) -> int:
    """Parse an argument that must be 1 or more."""
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"expected a positive integer, got {text}")
    return int(text)


def report_missed_markers(counts: Counter[str], schedules: int) -> bool:
    """Print the markers with too few hits, and return whether there were any."""
    missed = markers.missed(counts, schedules)
    for name, count, required in missed:
        sys.stdout.write(
            f"marker reached {count:,} times in {schedules:,} schedules, at least {required:,}"
            " wanted:"
            f" {name}\n"
        )
    return bool(missed)


def _run_single_seed(seed: int, *, trace: bool) -> int:
    echo = (lambda line: sys.stdout.write(line + "\n")) if trace else None
    started_at = time.monotonic()
    try:
        report = World(seed, trace=Trace(digest=True, echo=echo)).run()
    except ScheduleFailed as failure:
        sys.stdout.write(f"{failure}\n")
        return 1
    summary = Summary()
    summary.add(report)
    sys.stdout.write(
        f"{summary.text(time.monotonic() - started_at)}\nseed {seed}: {report.nodes} nodes, digest"
        f" {report.digest}\n"
    )
    return 0
