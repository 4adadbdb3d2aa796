"""Inject faults into a containerized cluster, check its guarantees, and write a report.

The cluster runs in a separate Compose project that's removed on exit, even after Ctrl-C. Exits with
0 if all guarantees held, 1 on a violation, or 2 if the run stopped early.
"""

import argparse
import random
import signal
import sys
import traceback
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec

from tests.support.containers import TOP, ClusterError
from tests.tools.chaos import planted, project
from tests.tools.chaos.cluster import Cluster
from tests.tools.chaos.faults import KINDS
from tests.tools.chaos.nemesis import Nemesis, NotRecovered
from tests.tools.chaos.observer import Leaders
from tests.tools.chaos.record import Record
from tests.tools.chaos.report import document, formatting, page
from tests.tools.chaos.run import Run
from tests.tools.chaos.schedule import episodes
from tests.tools.chaos.workloads import WORKLOADS, equal


def main() -> int:
    """Run the command line."""
    options = _parse()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options.output.mkdir(parents=True, exist_ok=True)
    print(f"Building images and starting {options.nodes} nodes (seed {options.seed}).")
    try:
        with project.started(
            options.nodes, options.plant, options.output, options.source
        ) as cluster:
            record = _run(cluster, options)
            print("Removing the containers.")
    except (ClusterError, KeyboardInterrupt) as error:
        print(f"chaos: {error or 'interrupted'}", file=sys.stderr)
        return 2
    equal.check_logs(record, options.output)
    _describe(record, options)
    _publish(record, options.output)
    return 1 if record.violations else 2 if record.cut_short else 0


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--minutes", type=float, default=3, help="how long to inject faults (default: 3)")
    add(
        "--seed",
        type=int,
        default=random.randrange(10**6),
        help="random seed for the fault schedule",
    )
    add("--nodes", type=int, choices=(3, 5), default=3, help="cluster size (default: 3)")
    add(
        "--faults",
        type=_some_of(KINDS),
        help=f"comma-separated faults to inject: {', '.join(KINDS)}",
    )
    add(
        "--workloads",
        type=_some_of(WORKLOADS),
        help=f"comma-separated workloads to run: {', '.join(WORKLOADS)}",
    )
    add(
        "--plant",
        choices=[bug.name for bug in planted.BUGS],
        help="inject a bug to verify that the checks catch it",
    )
    add("--source", type=Path, default=TOP, help="build the nodes from another checkout")
    add("--output", type=Path, default=Path("build/chaos"), help="output directory for the report")
    options = parser.parse_args()
    if not 0 < options.minutes <= 24 * 60:
        parser.error(f"--minutes is {options.minutes:g}; it must be above 0, and at most 1440")
    options.plant = next((bug for bug in planted.BUGS if bug.name == options.plant), None)
    if options.plant and not options.faults:
        options.faults = options.plant.faults.split(",")
    return options


def _some_of(known: Mapping[str, Any]) -> Callable[[str], list[str]]:
    def names(text: str) -> list[str]:
        for name in text.split(","):
            if name not in known:
                raise argparse.ArgumentTypeError(f"{name!r} is not one of {', '.join(known)}")
        return text.split(",")

    return names


def _run(cluster: Cluster, options: argparse.Namespace) -> Record:
    try:
        Nemesis(waiting := Run(cluster.urls, options.seed), cluster).await_health()
    except NotRecovered:
        return waiting.record
    print(f"Watch the cluster at {cluster.urls['node1']}/ui/ (press Ctrl-C to stop).\n", flush=True)
    run = Run(cluster.urls, options.seed)
    run.record.started = datetime.now(UTC).isoformat(timespec="seconds")
    kinds = [KINDS[name] for name in options.faults or KINDS]
    workloads = [WORKLOADS[name] for name in options.workloads or WORKLOADS]
    try:
        with suppress(NotRecovered), run.working([Leaders, *workloads]):
            schedule = episodes(options.seed, kinds, options.nodes)
            Nemesis(run, cluster).cause(schedule, options.minutes * 60)
            print("\nRunning the final checks.", flush=True)
    except KeyboardInterrupt:
        run.record.cut_short = "It was interrupted."
    except Exception as error:  # noqa: BLE001 - an hour of results is worth a report
        traceback.print_exc()
        run.record.cut_short = f"The test harness failed: {error}"
    return run.record


def _describe(record: Record, options: argparse.Namespace) -> None:
    """Record the details needed to reproduce the run."""
    settings = f"SEED={options.seed} MINUTES={options.minutes:g} NODES={options.nodes}"
    record.command = f"make chaos {settings}"
    if options.faults or options.workloads or options.source != TOP:
        given = [argument for argument in sys.argv[1:] if not argument.startswith("--seed=")]
        seed = [] if "--seed" in given else ["--seed", str(options.seed)]
        record.command = " ".join([".venv/bin/python -m tests.tools chaos", *given, *seed])
    record.planted = options.plant.sentence if options.plant else ""
    record.version = document.tested_version() if options.source == TOP else str(options.source)
    record.machine = document.machine()


def _publish(record: Record, folder: Path) -> None:
    (folder / "record.json").write_bytes(msgspec.json.encode(record))
    firsts = {violation.promise: violation for violation in reversed(record.violations)}
    for violation in sorted(firsts.values(), key=lambda violation: violation.at):
        print(f"\nViolation at {formatting.clock(violation.at)}: {violation.sentence}")
        for step in violation.steps:
            place = step.node and f" at {step.node}"
            print(f"  {formatting.clock(step.called, 3)}  {step.client}{place}: {step.text}")
    (folder / "report.html").write_text(page.render(record), encoding="utf-8")
    print(f"\n{page.verdict(record)}\nReport: {(folder / 'report.html').absolute().as_uri()}")
