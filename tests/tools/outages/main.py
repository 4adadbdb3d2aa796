"""Replay twelve outage scenarios with and without a protected prefix, and write a report.

Also checks that twenty good changes roll out successfully. Exits with 0 if every result is as
expected, 1 otherwise, or 2 after Ctrl-C.
"""

import argparse
import asyncio
import random
import shutil
import signal
import time
import traceback
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
import requests

from tests.support.cluster import REQUEST_SECONDS, running
from tests.support.polling import wait_until
from tests.tools.chaos.report import document
from tests.tools.chaos.report.formatting import clock, count
from tests.tools.outages import rows
from tests.tools.outages.fleet import Fleet
from tests.tools.outages.replay import good_change, replay
from tests.tools.outages.results import GoodChange, Outage, Record
from tests.tools.outages.rows import GOOD_BAKE_SECONDS, GOOD_SETUPS, ROWS, Row, Setup

FLEETS_AT_ONCE = 6
QUICK_ROWS = 1, 2, 6


def main() -> int:
    """Run the command line."""
    options = _parse()
    began = time.monotonic()
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: signal.raise_signal(signal.SIGINT))
    signal.signal(signal.SIGINT, signal.default_int_handler)
    record = Record(
        {
            "Started": datetime.now(UTC).isoformat(timespec="seconds"),
            "Version": document.tested_version(),
            "Machine": document.machine(),
            "Nodes": str(options.nodes),
            "Seed": str(options.seed),
        }
    )
    print(f"Starting {count(options.nodes, 'node')} (seed {options.seed}).", flush=True)
    try:
        _run(options, record)
    except KeyboardInterrupt:
        print("\nInterrupted. All processes have been stopped.")
        return 2
    record.facts["Duration"] = f"{clock(time.monotonic() - began)} minutes"
    publish(record, options.output)
    return 1 if record.problems() else 0


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    numbers = [row.number for row in ROWS]
    add(
        "--rows",
        type=int,
        nargs="*",
        choices=numbers,
        default=numbers,
        help="scenario numbers to run (default: all)",
    )
    add("--good", type=int, default=20, help="number of good changes (default: 20)")
    add("--nodes", type=int, choices=(1, 3), default=3, help="cluster size (default: 3)")
    add(
        "--quick",
        action="store_true",
        help="run three short scenarios and one good change on one node",
    )
    add(
        "--seed",
        type=int,
        default=random.randrange(10**6),
        help="seed for choosing which instances to replace",
    )
    add(
        "--output", type=Path, default=Path("build/outages"), help="output directory for the report"
    )
    options = parser.parse_args()
    options.rows = [row for row in ROWS if row.number in options.rows]
    if options.quick:
        options.rows = [replace(row, watch_seconds=0) for row in ROWS if row.number in QUICK_ROWS]
        options.good = options.nodes = 1
    return options


def _run(options: argparse.Namespace, record: Record) -> None:
    with (
        TemporaryDirectory(prefix="kvorum-outages-") as name,
        running(Path(name), options.nodes) as cluster,
    ):
        urls = [node.url for node in cluster.nodes]
        settings = f"{urls[0]}/v1/settings?prefix=a"
        wait_until(lambda: requests.get(settings, timeout=REQUEST_SECONDS), "settings are served")
        print(f"Watch the rollouts at {urls[0]}/ui/ (press Ctrl-C to stop).")
        print("Scenarios run in parallel and take up to three minutes each.\n", flush=True)
        try:
            asyncio.run(Run(cluster.directory, ",".join(urls), record).everything(options))
        finally:
            _keep_logs(cluster.directory, options.output / "logs")


def _keep_logs(source: Path, target: Path) -> None:
    for log in source.glob("**/*.log"):
        copy = target / log.relative_to(source)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(log, copy)


class Run:
    """Runs each scenario in its own fleet and collects the results in ``record``."""

    def __init__(self, folder: Path, address: str, record: Record) -> None:
        self._folder = folder
        self._address = address
        self._record = record
        self._places = asyncio.Semaphore(FLEETS_AT_ONCE)
        self._began = time.monotonic()

    async def everything(self, options: argparse.Namespace) -> None:
        """Run all scenarios and good changes, starting with the longest."""
        async with asyncio.TaskGroup() as tasks:
            for first, setup in enumerate(GOOD_SETUPS):
                if numbers := range(first, options.good, len(GOOD_SETUPS)):
                    tasks.create_task(self._good_changes(setup, numbers, options.seed + first))
            for row in sorted(options.rows, key=lambda row: (-row.watch_seconds, row.hurt_max)):
                tasks.create_task(self._outage(row))
        self._record.outages.sort(key=lambda outage: outage.row.number)

    async def _outage(self, row: Row) -> None:
        async with self._turn(name := f"row-{row.number}"):
            fleet = Fleet(self._folder / name, self._address, row.setup)
            async with fleet.running():
                self._record.outages.append(result := await replay(fleet, row))
                self._tell(result)

    async def _good_changes(self, setup: Setup, numbers: range, seed: int) -> None:
        async with self._turn(name := f"good-{setup.reader.name.lower()}"):
            fleet = Fleet(self._folder / name, self._address, setup)
            chance = random.Random(seed)
            async with fleet.running():
                await fleet.protect(GOOD_BAKE_SECONDS, GOOD_BAKE_SECONDS)
                for number in numbers:
                    result = await good_change(fleet, setup, f"sale-{number}", chance)
                    self._record.good.append(result)
                    self._tell(result)

    @asynccontextmanager
    async def _turn(self, name: str) -> AsyncIterator[None]:
        """Wait for a free slot. Errors in the block fail the run without stopping other tasks."""
        try:
            async with self._places:
                yield
        except Exception as error:  # noqa: BLE001 - the other results are worth a report
            traceback.print_exc()
            self._record.errors.append(f"{name} has no result: {error!r}")

    def _tell(self, result: Outage | GoodChange) -> None:
        problems = list(result.problems())
        start = f"{clock(time.monotonic() - self._began):>5}  {'FAILED' if problems else 'ok':<8}"
        text = "\n".join([str(result), *problems])
        print(start + text.replace("\n", "\n" + " " * len(start)), flush=True)


def publish(record: Record, folder: Path) -> None:
    """Save the results and HTML report, and print a summary."""
    if problems := record.problems():
        verdict = f"The replay failed with {count(len(problems), 'problem')}."
    else:
        bad = count(len(record.outages), "bad change")
        good = count(len(record.good), "good one")
        verdict = f"kvorum stopped or reverted {bad} and let {good} through."
    (folder / "record.json").write_bytes(msgspec.json.encode(record))
    page = document.render(Path(__file__).parent, record=record, verdict=verdict, rows=rows)
    (path := folder / "report.html").write_text(page, encoding="utf-8")
    print("", *problems, f"Report: {path.absolute().as_uri()}", verdict, sep="\n")
