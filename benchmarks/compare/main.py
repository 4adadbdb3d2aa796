"""Compares kvorum with Consul, with etcd, or with another checkout of kvorum.

    python -m benchmarks compare            the published benchmarks, in about 25 minutes
    python -m benchmarks compare --quick    a few short rows, in a minute
    python -m benchmarks compare --peers checkout:../before --only put64,real64 --pairs 15

The last command measures an optimization. The other checkout needs its own .venv (`make setup`).

Consul is found through CONSUL_BIN or PATH; `make consul` fetches it. etcd is found through ETCD_BIN
or PATH. To get it, install Debian's package etcd-server, or unpack a release from
https://github.com/etcd-io/etcd/releases. The exit code is 1 if a measurement fails.
"""

import argparse
import dataclasses
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from benchmarks.compare import (
    failover,
    instances,
    limits,
    machine,
    nodes,
    report,
    results,
    rows,
    systems,
)
from benchmarks.compare.rows import ROWS
from benchmarks.compare.systems import CHECKOUT, InvalidMeasurement, System
from benchmarks.compare.variants import DEFAULT, KEYS, VARIANTS
from benchmarks.processes import end_on_sigterm
from service.process.open_files import raise_limit

PEERS = ("consul", "etcd")
FAILOVER = "failover"
MEMORY = "memory"
BENCHMARKS = (*ROWS, FAILOVER, MEMORY)
FULL = {
    "only": [*(name for name, row in ROWS.items() if not row.optional), FAILOVER, MEMORY],
    "pairs": results.ROUNDS_MIN,
    "seconds": 1.0,
    "keys": (0, 100_000, 500_000),
    "out": Path("build/bench"),
}
QUICK = {
    "only": ["write", "restart", "put64", "get64", "list", "watchers"],
    "keys": (0, 1_000),
    "pairs": 1,
    "seconds": 0.5,
    "clients": 200,
    "fill": False,
    "out": Path("build/bench-quick"),
}


def parse(words: list[str]) -> argparse.Namespace:
    """Parse the arguments, exiting if they're invalid or a requested system isn't installed."""
    parser = argparse.ArgumentParser(
        prog=sys.argv[0], description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add(
        "--quick", action="store_true", help="run a few short workloads without filling the history"
    )
    add(
        "--peers",
        type=_names,
        help=f"systems to compare with: consul,etcd,{CHECKOUT}PATH, or '' for none",
    )
    add(
        "--only",
        type=_names,
        metavar="ROWS",
        help=f"comma-separated workloads: {', '.join(BENCHMARKS)}",
    )
    add("--pairs", type=int, help="pairs of runs per ratio, and leader kills (default: 9)")
    add("--seconds", type=float, help="duration of each run (default: 1)")
    add(
        "--clients",
        type=int,
        help="number of clients for the start, streams, and watchers workloads",
    )
    add(
        "--fill",
        action=argparse.BooleanOptionalAction,
        help="first fill kvorum's history and idempotency table (yes, unless a peer is a checkout)",
    )
    add(
        "--variant",
        choices=VARIANTS,
        help="run the throughput and latency workloads in a different setup",
    )
    add("--out", type=Path, help="directory for compare.md and compare.json (default: build/bench)")
    parser.set_defaults(**(QUICK if parser.parse_args(words).quick else FULL))
    options = parser.parse_args(words)
    if unknown := [name for name in options.only if name not in BENCHMARKS]:
        parser.error(f"unknown workload {unknown[0]!r}; choose from {', '.join(BENCHMARKS)}")
    if min(options.pairs, options.seconds, 1 if options.clients is None else options.clients) <= 0:
        parser.error("--pairs, --seconds, and --clients must be positive")
    for peer in options.peers or ():
        if problem := systems.problem(peer):
            parser.error(problem)
    if options.peers is None:
        options.peers = [peer for peer in PEERS if not systems.problem(peer)]
        for problem in filter(None, map(systems.problem, PEERS)):
            print(f"skipped: {problem}")
    if options.fill is None:
        options.fill = not any(peer.startswith(CHECKOUT) for peer in options.peers)
    return options


def _names(text: str) -> list[str]:
    return list(dict.fromkeys(filter(None, text.split(","))))


def _measure_speed(
    options: argparse.Namespace, folder: Path, run: results.Run, log: Callable[[str], None]
) -> None:
    """Run all systems side by side, and save the results after each row."""
    variant = VARIANTS.get(options.variant, DEFAULT)
    with ExitStack() as stack:
        running: list[System] = []
        for number, name in enumerate(["kvorum", *options.peers]):
            system = stack.enter_context(
                systems.started(name, folder / str(number), variant=variant)
            )
            running.append(system)
            run.versions[system.name] = system.release
            log(f"started {system.name} {system.release}")
            if options.fill and system.is_kvorum:
                log("filling its idempotency table and history, which takes a few minutes")
                log(limits.fill(system, variant))
        written = []
        for name in options.only:
            if name not in ROWS:
                continue
            row = ROWS[name]
            if row.names is KEYS:
                row = dataclasses.replace(row, names=variant.keys)
            if options.clients and row.names is instances.NAMES:
                row = dataclasses.replace(row, connections=options.clients)
            if row.names not in written:
                written.append(row.names)
                for system in running:
                    system.send(system.dialect.fill(row.names), 4)
            result = rows.measure(row, running, options.pairs, options.seconds)
            run.rows[name] = results.summarize(result)
            log(f"{row.title}\n{report.details(result)}")
            report.write(options.out, run)


def _measure_failover(
    options: argparse.Namespace, folder: Path, run: results.Run, log: Callable[[str], None]
) -> None:
    """Run one new cluster at a time, with Consul's shortest election timeout."""
    for number, name in enumerate(["kvorum", *options.peers]):
        directory = folder / f"failover{number}"
        kills = []
        with systems.started(name, directory, systems.CONSUL_FASTEST_TIMING) as system:
            for _ in range(options.pairs):
                kill = failover.measure(system)
                kills.append(kill)
                log(f"{system.name} failover: {kill.gap_ms:,.0f} ms, {kill.failed} requests failed")
        run.versions[system.name] = system.release
        run.failovers[system.name] = kills
        report.write(options.out, run)


def _measure_memory(
    options: argparse.Namespace, folder: Path, run: results.Run, log: Callable[[str], None]
) -> None:
    """Run one new cluster at a time, so that no other cluster shares its memory pages."""
    for number, name in enumerate(["kvorum", *options.peers]):
        with systems.started(name, folder / f"memory{number}") as system:
            run.versions[system.name] = system.release
            run.memory_mib[system.name] = nodes.memory_mib(system, options.keys)
        log(f"measured {system.name}'s memory")
        report.write(options.out, run)


def _new_run(options: argparse.Namespace, folder: Path) -> results.Run:
    found = machine.described(folder)
    return results.Run(
        machine=(
            f"{found['processors']}, {found['memory_gib']} GiB,"
            f" Linux {found['kernel']}, Python {found['python']}"
        ),
        sync_ms=round(machine.sync_ms(folder), 3),
        rounds=options.pairs,
        seconds=options.seconds,
        full_history=options.fill,
        variant=options.variant,
    )


def main() -> int:
    """Run the comparison, and return the exit code."""
    options = parse(sys.argv[1:])
    end_on_sigterm()
    raise_limit()
    began = time.monotonic()

    def log(text: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - began), 60)
        print(f"[{minutes}:{seconds:02}] {text}", flush=True)

    with tempfile.TemporaryDirectory(prefix="kvorum-compare-") as folder:
        run = _new_run(options, Path(folder))
        try:
            if any(name in ROWS for name in options.only):
                _measure_speed(options, Path(folder), run, log)
            if FAILOVER in options.only:
                _measure_failover(options, Path(folder), run, log)
            if MEMORY in options.only:
                _measure_memory(options, Path(folder), run, log)
        except InvalidMeasurement as error:
            sys.exit(f"couldn't finish the comparison: {error}")
    log(f"saved the results in {options.out}\n{report.tables([run])}")
    return int(any(row.errors for row in run.rows.values()))
