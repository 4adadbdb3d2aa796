"""Plants bugs (mutants) in a copy of the service. A test must find each of them.

A mutant replaces a piece of text that occurs exactly once in its file. Its tests must pass without
it, and at least one must fail with it; an error before the first test does not count. Numbers such
as M34 refer to the catalogue of scenarios. The exit status is 1 if a mutant survives.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
import xml.etree.ElementTree as ET
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import NamedTuple

from tests.tools.mutants.service_faults import MUTANTS, Mutant

TOP = Path(__file__).resolve().parents[3]
SECONDS_MAX = 900
COPIED = ("client", "raft", "service", "tests", "pyproject.toml")


class Verdict(NamedTuple):
    """What became of a fault.

    :ivar killed_by: the tests that failed with it; empty when it survived.
    :ivar problem: why nothing can be said; else empty.
    """

    mutant: Mutant
    killed_by: tuple[str, ...]
    problem: str
    seconds: float


@contextmanager
def copied() -> Iterator[Path]:
    """A copy of what the tests need."""
    with tempfile.TemporaryDirectory(prefix="kvorum-mutant-") as folder:
        for name in COPIED:
            source, target = TOP / name, Path(folder, name)
            if source.is_dir():
                shutil.copytree(source, target, ignore=shutil.ignore_patterns("__pycache__"))
            else:
                shutil.copy(source, target)
        yield Path(folder)


def run_tests(folder: Path, tests: Sequence[str]) -> tuple[tuple[str, ...], str]:
    """Run tests in a copy.

    :returns: the names of those that failed, and what kept them from running, if anything did.
    """
    report = folder / "report.xml"
    # The copy's packages are imported, and not those that are installed: also by the nodes that a
    # test starts.
    environ = {**os.environ, "PYTHONPATH": f"{folder}{os.pathsep}{folder / 'client'}"}
    argv = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-x",
        "-p",
        "no:cacheprovider",
        "--hypothesis-profile=mutants",
        f"--junit-xml={report}",
        *tests,
    ]
    try:
        done = subprocess.run(
            argv,
            cwd=folder,
            env=environ,
            capture_output=True,
            text=True,
            check=False,
            timeout=SECONDS_MAX,
        )
    except subprocess.TimeoutExpired:
        return (), f"not over within {SECONDS_MAX} s"
    if done.returncode not in {0, 1} or not report.exists():
        return (), f"pytest ended with {done.returncode}: {done.stdout[-500:]}{done.stderr[-500:]}"
    cases = list(ET.parse(report).iter("testcase"))
    if not cases or any(case.find("error") is not None for case in cases):
        return (), f"the tests could not run: {done.stdout[-500:]}"
    return tuple(case.get("name", "") for case in cases if case.find("failure") is not None), ""


@cache
def sound(tests: tuple[str, ...]) -> str:
    """Why the tests say nothing: they fail without any fault. Empty when they pass."""
    with copied() as folder:
        failed, problem = run_tests(folder, tests)
    return problem or (f"{', '.join(failed)} failed without a fault" if failed else "")


def hunt(mutant: Mutant) -> Verdict:
    """Plant a fault and run its tests."""
    began = time.monotonic()
    if problem := sound(mutant.tests):
        return Verdict(mutant, (), problem, time.monotonic() - began)
    with copied() as folder:
        path = folder / mutant.path
        text = path.read_text(encoding="utf-8")
        if text.count(mutant.before) != 1:
            return Verdict(
                mutant,
                (),
                f"{mutant.path} has {mutant.before!r} {text.count(mutant.before)} times",
                time.monotonic() - began,
            )
        path.write_text(text.replace(mutant.before, mutant.after), encoding="utf-8")
        killed_by, problem = run_tests(folder, mutant.tests)
    return Verdict(mutant, killed_by, problem, time.monotonic() - began)


def main(arguments: list[str] | None = None, mutants: Sequence[Mutant] = MUTANTS) -> int:
    """Hunt all faults, or those that are named.

    :returns: the exit status.
    """
    parser = argparse.ArgumentParser(
        description="Planted faults of the service: a test must notice each.",
    )
    parser.add_argument(
        "--only",
        action="append",
        metavar="NAME",
        help="only faults whose name begins so (may be given several times)",
    )
    parser.add_argument("--jobs", type=int, default=1)
    options = parser.parse_args(arguments)
    chosen = [
        mutant
        for mutant in mutants
        if not options.only or mutant.name.startswith(tuple(options.only))
    ]
    if not chosen:
        parser.error(
            f"no fault is called so; there are {', '.join(mutant.name for mutant in mutants)}"
        )
    survived = 0
    with ThreadPoolExecutor(options.jobs) as pool:
        for verdict in pool.map(hunt, chosen):
            survived += not verdict.killed_by
            became = (
                f"killed by {', '.join(verdict.killed_by)}"
                if verdict.killed_by
                else verdict.problem or "SURVIVED"
            )
            print(
                f"{verdict.mutant.name:<28} {became}  ({verdict.seconds:.0f} s) "
                f" {verdict.mutant.fault}",
                flush=True,
            )
    print(f"{len(chosen) - survived} of {len(chosen)} faults were noticed")
    return 1 if survived else 0
