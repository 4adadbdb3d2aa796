"""Fuzz the real Raft runtime with random faults. A seed determines the entire run."""

import argparse
import secrets
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from raft.testing.sim.runner import _init_worker, positive
from raft.testing.sim.trace import Trace
from tests.tools.fuzz_runtime.run import run_seed


def main(arguments: list[str] | None = None) -> int:
    """Run the command line, and return 1 if any seed fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--start", type=positive, help="the first seed (default: random)")
    parser.add_argument("--count", type=positive, default=100, help="number of seeds (default 100)")
    parser.add_argument("--jobs", type=positive, default=1, help="processes (default 1)")
    parser.add_argument("--trace", action="store_true", help="print every step, using one process")
    options = parser.parse_args(arguments)
    start = options.start or 1 + secrets.randbelow(1 << 40)
    seeds = range(start, start + options.count)
    print(f"seeds {seeds[0]} to {seeds[-1]}", flush=True)
    started_at = time.monotonic()
    counts = sum(_run_seeds(seeds, jobs=options.jobs, trace=options.trace), Counter())
    failed = counts.pop("failed", 0)
    print(", ".join(f"{count:,} {name}" for name, count in sorted(counts.items())))
    seconds = time.monotonic() - started_at
    print(f"{len(seeds) - failed:,} passed, {failed:,} failed in {seconds:.0f} seconds")
    return 1 if failed else 0


def _run_seeds(seeds: range, *, jobs: int, trace: bool) -> Iterator[Counter[str]]:
    run = partial(_run_and_report, trace=trace)
    if jobs == 1 or trace:
        yield from map(run, seeds)
        return
    with ProcessPoolExecutor(jobs, initializer=_init_worker) as pool:
        yield from pool.map(run, seeds)


def _run_and_report(seed: int, *, trace: bool) -> Counter[str]:
    try:
        return run_seed(seed, Trace(echo=print if trace else None))
    except Exception:  # noqa: BLE001 - any failure needs its seed, and the other seeds still run
        replay = f"python -m tests.tools fuzz-runtime --start {seed} --count 1 --trace"
        print(f"{traceback.format_exc()}seed {seed} failed, replay: {replay}", flush=True)
        return Counter(failed=1)
