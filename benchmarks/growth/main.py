"""Measure how each feature's CPU time and peak memory grow with its input.

Each row runs on a new single-node cluster at a usual size, and then at 10 and 100 times that size.
CPU time is the total for the node and the client, and memory is the sum of the largest process on
each side. The ratios compare each size with the one before it.

Exits with 1 if a row fails, or if ten times the input costs more than 15 times as much.
"""

import argparse
import tempfile
from fnmatch import fnmatchcase
from itertools import pairwise
from pathlib import Path
from random import Random, SystemRandom
from subprocess import TimeoutExpired

from requests import RequestException

from benchmarks.growth.inputs import SHAPES
from benchmarks.growth.meter import Cost
from benchmarks.growth.rows import ROWS, Row
from benchmarks.growth.trial import Trial
from benchmarks.processes import end_on_sigterm, table
from tests.support.cluster import running

FACTORS = (1, 10, 100)
RATIO_MAX = 15
SECONDS_MIN = 0.05
"""Linux counts CPU time in ticks of 10 ms, so shorter times are rounded up to this for ratios."""
HEADS = ("row", "shape", "usual size", "CPU s", "node's share", "CPU ratios", "MiB", "MiB ratios")


def measure(row: Row, shape: str, seed: int, factors: tuple[int, ...] = FACTORS) -> list[Cost]:
    """Run a row at each multiple of its usual size."""
    costs = []
    with (
        tempfile.TemporaryDirectory(prefix="kvorum-growth-") as directory,
        running(Path(directory), 1) as cluster,
    ):
        for size in (row.usual * factor for factor in factors):
            with Trial(cluster.nodes[0], size, SHAPES[shape](Random(seed), size)) as trial:
                row.run(trial)
            costs.append(trial.cost)
    return costs


def summarize(costs: list[Cost]) -> tuple[list[str], bool]:
    """Return a row's measured cells, and whether it grows too fast."""
    seconds = [cost.node_seconds + cost.client_seconds for cost in costs]
    memory = [cost.node_mib + cost.client_mib for cost in costs]
    cpu_ratios = [large / max(small, SECONDS_MIN) for small, large in pairwise(seconds)]
    memory_ratios = [large / small for small, large in pairwise(memory)]
    cells = [
        " / ".join(f"{value:.2f}" for value in seconds),
        f"{costs[-1].node_seconds / (seconds[-1] or 1):.0%}",
        " / ".join(f"{ratio:.1f}" for ratio in cpu_ratios),
        " / ".join(f"{value:.0f}" for value in memory),
        " / ".join(f"{ratio:.1f}" for ratio in memory_ratios),
    ]
    return cells, max(cpu_ratios + memory_ratios) > RATIO_MAX


def _select(patterns: str) -> list[str]:
    names = []
    for pattern in patterns.split(","):
        if not (matches := [name for name in ROWS if fnmatchcase(name, pattern)]):
            raise argparse.ArgumentTypeError(f"no row matches {pattern!r}; see --help")
        names += matches
    return names


def main() -> int:
    """Run the selected rows and print their results."""
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"Rows: {', '.join(ROWS)}.")
    parser.add_argument(
        "--only", type=_select, default=list(ROWS), help="rows to run, such as cli-diff,live-*"
    )
    parser.add_argument(
        "--shape",
        action="append",
        choices=SHAPES,
        help="can be repeated (default: the seed picks one for each row)",
    )
    parser.add_argument("--seed", type=int, default=SystemRandom().randrange(1 << 32))
    options = parser.parse_args()
    end_on_sigterm()
    print(f"seed {options.seed}", flush=True)
    lines, problems = [], []
    for name in options.only:
        row = ROWS[name]
        for shape in options.shape or [Random(f"{options.seed} {name}").choice(list(SHAPES))]:
            try:
                cells, is_steep = summarize(measure(row, shape, options.seed))
            except (AssertionError, RequestException, TimeoutExpired) as error:
                problems.append(f"{name} ({shape}) failed: {error}")
                print(problems[-1], flush=True)
                continue
            print(f"{name} ({shape}): {cells[0]} s", flush=True)
            lines.append([name, shape, f"{row.usual} {row.unit}", *cells])
            if is_steep:
                problems.append(f"{name} ({shape}) grew more than {RATIO_MAX} times")
    print("", table(HEADS, lines), *problems, sep="\n")
    return int(bool(problems))
