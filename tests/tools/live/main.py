"""Check live settings against a model, on a real node.

After each random step, every process must run exactly what its class gives for the latest valid
stored values. A new process may refuse to start instead, but only while the keys are invalid.
"""

import argparse
import logging
import os
import pickle
import secrets
import tempfile
import traceback
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple, NoReturn

import requests

from tests.support.cluster import running
from tests.support.polling import WAIT_TIMEOUT_SECONDS, wait_until
from tests.tools.live.scenario import Scenario, Violation


class Result(NamedTuple):
    """The outcome of one seed. ``problem`` is empty if it passed."""

    problem: str
    log: list[str]
    counts: Counter[str]


def main() -> int:
    """Run the seeds, and return 1 if any of them fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--start", type=int, default=secrets.randbelow(10**9), help="first seed (default: random)"
    )
    parser.add_argument("--count", type=int, default=100, help="the number of seeds")
    parser.add_argument("--jobs", type=int, default=8, help="how many seeds to run at a time")
    parser.add_argument(
        "--wait", type=float, default=WAIT_TIMEOUT_SECONDS, help="seconds for a change to arrive"
    )
    options = parser.parse_args()
    logging.getLogger("kvorum").setLevel(logging.CRITICAL)
    counts, failures = Counter[str](), 0
    with tempfile.TemporaryDirectory() as directory, running(Path(directory), 1) as cluster:
        url = cluster.nodes[0].url
        wait_until(lambda: requests.get(f"{url}/v1/settings?prefix=a", timeout=30), "it's ready")
        for seed, result in _results(url, Path(directory), options):
            counts += result.counts
            if result.problem:
                failures += 1
                print(f"seed {seed}: {result.problem}", *result.log, sep="\n  ")
                print(f"  reproduce with: {parser.prog} --start {seed} --count 1", flush=True)
    print(*(f"{count:7} {name}" for name, count in sorted(counts.items())), sep="\n")
    print(f"{failures} of seeds {options.start} to {options.start + options.count - 1} failed")
    return int(failures > 0)


def _results(
    url: str, directory: Path, options: argparse.Namespace
) -> Iterator[tuple[int, Result]]:
    """Run each seed in a fork. kvorum would treat a multiprocessing child as a pool's worker."""
    seeds = list(range(options.start, options.start + options.count))
    active: dict[int, int] = {}
    while seeds or active:
        if seeds and len(active) < options.jobs:
            seed = seeds.pop(0)
            active[os.fork() or _play(seed, url, directory, options.wait)] = seed
        elif (seed := active.pop(os.wait()[0], None)) is not None:
            yield seed, pickle.loads((directory / f"{seed}.result").read_bytes())


def _play(seed: int, url: str, directory: Path, wait_seconds: float) -> NoReturn:
    try:
        scenario, problem = Scenario(seed, url, directory, wait_seconds), ""
        try:
            scenario.run()
        except Violation as violation:
            problem = str(violation)
        except Exception:  # noqa: BLE001 - reported by the parent
            problem = traceback.format_exc()
        result = Result(problem, scenario.log, scenario.counts)
        (directory / f"{seed}.result").write_bytes(pickle.dumps(result))
    finally:
        os._exit(0)
