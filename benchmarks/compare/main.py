"""Compares kvorum with Consul, with etcd, or with another checkout of kvorum.

    python -m benchmarks compare            all rows beside Consul and etcd, in 15 minutes
    python -m benchmarks compare --quick    a few short rows, in a minute
    python -m benchmarks compare --peers checkout:../before --only put64,real64 --pairs 15

The last command measures an optimization. The other checkout needs its own .venv (`make setup`).

Consul is found through CONSUL_BIN or PATH; `make consul` fetches it. etcd is found through ETCD_BIN
or PATH. To get it, install Debian's package etcd-server, or unpack a release from
https://github.com/etcd-io/etcd/releases. The exit code is 1 if a measurement is void.
"""

import argparse
import dataclasses
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from benchmarks.compare import limits, machine, report, rows, systems
from benchmarks.compare.rows import ROWS, Result
from benchmarks.compare.systems import CHECKOUT, System, Void
from benchmarks.processes import end_on_sigterm
from service.process.open_files import raise_limit

PEERS = ("consul", "etcd")
FULL = {"only": list(ROWS), "pairs": 5, "seconds": 2.0, "out": Path("build/bench")}
QUICK = {
    "only": ["put1", "put64", "real64", "get64", "list", "start", "streams"],
    "pairs": 1,
    "seconds": 0.5,
    "clients": 200,
    "fill": False,
    "out": Path("build/bench-quick"),
}


def parse(words: list[str]) -> argparse.Namespace:
    """Read the command line. Exit with a message if it is wrong, or if a named peer is missing."""
    parser = argparse.ArgumentParser(
        prog=sys.argv[0], description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--quick", action="store_true", help="fewer rows, pairs, seconds and clients; no filling")
    add("--peers", type=_names, help=f"some of consul,etcd,{CHECKOUT}PATH; '' for none")
    add("--only", type=_names, metavar="ROWS", help=f"some of {', '.join(ROWS)}")
    add("--pairs", type=int, help="pairs of runs for each ratio (5)")
    add("--seconds", type=float, help="the length of a run (2)")
    add("--clients", type=int, help="replaces the number of clients in start and streams")
    add(
        "--fill",
        action=argparse.BooleanOptionalAction,
        help="first fill kvorum's history and idempotency table (yes, unless a peer is a checkout)",
    )
    add("--out", type=Path, help="the folder for compare.md and compare.json (build/bench)")
    parser.set_defaults(**(QUICK if parser.parse_args(words).quick else FULL))
    options = parser.parse_args(words)
    if unknown := [name for name in options.only if name not in ROWS]:
        parser.error(f"the row {unknown[0]!r} is unknown; use some of {', '.join(ROWS)}")
    if min(options.pairs, options.seconds, 1 if options.clients is None else options.clients) <= 0:
        parser.error("--pairs, --seconds and --clients must be above 0")
    for peer in options.peers or ():
        if problem := systems.problem(peer):
            parser.error(problem)
    if options.peers is None:
        options.peers = [peer for peer in PEERS if not systems.problem(peer)]
        for problem in filter(None, map(systems.problem, PEERS)):
            print(f"left out: {problem}")
    if options.fill is None:
        options.fill = not any(peer.startswith(CHECKOUT) for peer in options.peers)
    return options


def _names(text: str) -> list[str]:
    return list(dict.fromkeys(filter(None, text.split(","))))


def compare(options: argparse.Namespace, folder: Path, stack: ExitStack) -> dict[str, Result]:
    """Start the systems, and measure all rows. Write the report after each row.

    :param folder: for the data of the systems.
    :param stack: stops the systems.
    :raises Void: when a system can't be filled.
    """
    began = time.monotonic()
    facts = [_about(options, folder)]

    def tell(text: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - began), 60)
        print(f"[{minutes}:{seconds:02}] {text}", flush=True)

    running: list[System] = []
    for number, name in enumerate(["kvorum", *options.peers]):
        system = stack.enter_context(systems.started(name, folder / str(number)))
        running.append(system)
        tell(f"{system.name} {system.release} runs")
        if options.fill and system.is_kvorum:
            tell("filling its idempotency table and its history takes some minutes")
            facts.append(limits.fill(system, rows.KEYS))
            tell(facts[-1])
    facts.append(f"Versions: {', '.join(f'{system.name} {system.release}' for system in running)}.")
    peers = [system.name for system in running[1:]]
    results: dict[str, Result] = {}
    written = []
    for name in options.only:
        row = ROWS[name]
        if row.crowd and options.clients:
            row = dataclasses.replace(row, connections=options.clients)
        if row.names not in written:
            written.append(row.names)
            for system in running:
                system.send(system.dialect.fill(row.names), 4)
        results[name] = rows.measure(row, running, options.pairs, options.seconds)
        tell(f"{row.title}\n{report.details({name: results[name]})}")
        report.write(options.out, facts, results, peers)
    tell(f"written to {options.out / report.PAGE}\n{report.summary(list(results.values()), peers)}")
    return results


def _about(options: argparse.Namespace, folder: Path) -> str:
    found = machine.described(folder)
    return (
        f"`{found['command']}` on {time.strftime('%Y-%m-%d')}, with {options.pairs} pairs of"
        f" {options.seconds:g} s.\nMachine: {found['processors']}, {found['memory_gib']} GiB, Linux"
        f" {found['kernel']}, Python {found['python']}."
        + ("" if options.fill else "\nThe history and the idempotency table were not filled.")
    )


def main() -> int:
    """Run the comparison, and return the exit code."""
    options = parse(sys.argv[1:])
    end_on_sigterm()
    raise_limit()
    with tempfile.TemporaryDirectory(prefix="kvorum-compare-") as folder, ExitStack() as stack:
        try:
            results = compare(options, Path(folder), stack)
        except Void as error:
            sys.exit(f"the systems can't be filled: {error}")
    return int(any(result.void for result in results.values()))
