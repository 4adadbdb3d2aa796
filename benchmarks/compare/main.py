"""kvorum beside Consul, etcd and PySyncObj, all freshly started here: a table each, and plots.

    python -m benchmarks compare                     everything, within a quarter of an hour
    python -m benchmarks compare --quick             a minute: a few rows beside Consul
    python -m benchmarks compare --only put64,get64 --peers etcd --parts table --pairs 5

Writes compare.md, compare.json and the plots into --out. Programs: CONSUL_BIN (or PATH, or make
consul), ETCD_BIN (or PATH), PYSYNCOBJ_PATH (or .pysyncobj); what is not there is left out, which is
said. Ends with 1 when a row counts for nothing.
"""

import argparse
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from benchmarks.compare import machine, portrait, report, side_by_side, wakeup
from benchmarks.compare.asker import Asker
from benchmarks.compare.portrait import KINDS, Sitting
from benchmarks.compare.side_by_side import Row
from benchmarks.compare.systems import PEERS, present, started
from benchmarks.compare.workloads import CACHED, WORKLOADS, Workload
from benchmarks.processes import end_on_sigterm
from service.process.open_files import raise_limit

OUT = "build/bench"
CONNECTIONS = (1, 4, 16, 64, 256, 1024)
QUICK_WORKLOADS = ("put1", "put64", "fput64", "get64")
QUICK_CONNECTIONS = (1, 16, 256)
PARTS = ("table", "waiters", "plots")
RATES = {"put": 1000.0, "get": 2000.0}


class Run:
    """One run with its settings, and all that it has found so far.

    :ivar versions: by name, of all systems that were started.
    """

    def __init__(self, options: argparse.Namespace) -> None:
        self._options = options
        self._ours = "kvorum-redis" if options.redis else "kvorum"
        self._began = time.monotonic()
        self.rows: dict[str, list[Row]] = {}
        self.portraits: dict[str, dict[str, Any]] = {}
        self.wakeups: dict[str, list[dict[str, Any]]] = {}
        self.versions: dict[str, str] = {}
        self.notes: list[str] = []

    def tell(self, line: str) -> None:
        """Print a line with the time since the start."""
        minutes, seconds = divmod(int(time.monotonic() - self._began), 60)
        print(f"[{minutes:2}:{seconds:02}] {line}", flush=True)

    def execute(self, folder: Path) -> None:
        """All parts; files are written after each, so that a run that is broken off leaves what it
        had.

        :param folder: for the data of all systems.
        """
        options = self._options
        found, missing = present([self._ours, *options.peers])
        peers = found[1:] if self._ours in found else []
        self.notes += missing
        for line in missing:
            self.tell(line)
        facts = {
            "machine": machine.described(folder),
            "begun": time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime()),
            "settings": vars(options),
        }
        with Asker() as asker:
            for name in peers if "table" in options.parts else []:
                self._table(asker, name, folder)
                self._write(facts)
            watched = [self._ours, *(["consul-counting"] if "consul" in peers else [])]
            for name in watched if "waiters" in options.parts else []:
                self._waiters(asker, name, folder)
                self._write(facts)
            for name in found if "plots" in options.parts else []:
                self._portrait(asker, name, folder)
                self._write(facts)

    def _table(self, asker: Asker, peer: str, folder: Path) -> None:
        workloads: list[Workload] = [WORKLOADS[name] for name in self._options.only]
        options = self._options
        with (
            tempfile.TemporaryDirectory(dir=folder) as data,
            started(self._ours, Path(data)) as ours,
            started(peer, Path(data)) as theirs,
        ):
            for system in (ours, theirs):
                self._know(system.name, system.version, system.note)
            self.tell(
                f"kvorum {ours.version} beside {theirs.name} {theirs.version}: {options.pairs}"
                f" pairs of {options.seconds:g} s a row"
            )
            pair = ours, theirs
            self.rows[theirs.name] = side_by_side.compare(
                asker,
                pair,
                workloads,
                rounds=options.pairs,
                seconds=options.seconds,
                tell=self.tell,
            )

    def _waiters(self, asker: Asker, name: str, folder: Path) -> None:
        with tempfile.TemporaryDirectory(dir=folder) as data, started(name, Path(data)) as system:
            self._know(system.name, system.version, WAITERS_NOTE)
            found = self.wakeups[system.name] = []
            for clients in self._options.clients:
                plan = wakeup.Plan(clients, self._options.changes)
                for load in (None, wakeup.writes(system)):
                    found.append(wakeup.measure(asker, system, plan, load))
                    self.tell(f"{system.name}: {wakeup.described(found[-1])}")

    def _portrait(self, asker: Asker, name: str, folder: Path) -> None:
        options = self._options
        sitting = Sitting(
            options.connections,
            options.plot_seconds,
            RATES,
            options.open_seconds,
            options.after_seconds,
        )
        with tempfile.TemporaryDirectory(dir=folder) as data, started(name, Path(data)) as system:
            self._know(system.name, system.version, system.note)
            asker.fill(system)
            kinds = [kind for kind in KINDS if f"{kind}64" in system.offers]
            found = self.portraits[system.name] = {"throughput": {}, "distribution": {}}
            for kind in kinds:
                curve = found["throughput"][kind] = portrait.throughput(
                    asker, system, kind, sitting
                )
                self.tell(
                    f"{system.name}: {kind}, by connections: "
                    + ", ".join(f"{one['connections']}: {one['rate']:,.0f}/s" for one in curve)
                )
            for kind in kinds:
                one = found["distribution"][kind] = portrait.distribution(
                    asker, system, kind, sitting
                )
                times = ", ".join(f"{share} {ms:.1f}" for share, ms in one["ms"].items())
                late = f"the asker was late by {one['asker_late_p99_ms']:.1f} (p99)"
                self.tell(
                    f"{system.name}: {kind}, {RATES[kind]:,.0f} arrive each second; ms: {times};"
                    f" {late}"
                )
            lost = found["outage"] = portrait.outage(asker, system, sitting)
            self.tell(
                f"{system.name}: leader killed, the next write was acknowledged after"
                f" {lost['first_after_kill_ms']:,.0f} ms"
            )

    def _know(self, name: str, version: str, note: str) -> None:
        self.versions[name] = version
        if note and note not in self.notes:
            self.notes.append(note)

    def _write(self, facts: dict[str, Any]) -> None:
        minutes = (time.monotonic() - self._began) / 60
        all_facts = {
            **facts,
            "minutes": minutes,
            "versions": self.versions,
            "notes": [*NOTES, *self.notes],
        }
        report.write(Path(self._options.out), all_facts, self.rows, self.portraits, self.wakeups)


WAITERS_NOTE = (
    "All waiting clients use the same token, and send a default blocking query to one node."
    " In kvorum, this node is a follower. In Consul, it is the leader, because a follower would"
    " forward every query. Before each change, the server's own metric must"
    " show that all clients wait. Every response must contain the new value. The clients send"
    " their next queries after the last response. Here, Consul has its default election timeout."
)
NOTES = (
    "kvorum uses TLS between its nodes. The other systems and all clients run without TLS.",
    (
        "kvorum and Consul use ACLs with the default policy `deny`. Each request has a token with"
        " all permissions. The other systems run without access control."
    ),
    (
        "Three nodes of each system run on one machine. The load generator, a single Python"
        " process, runs on the same machine. `compare.json` contains the generator's CPU time."
    ),
    (
        "For each table, kvorum and the other system are newly started. The load generator sends"
        " requests to kvorum, then to the other system, and repeats this. Each ratio compares a run"
        " with kvorum and the next run with the other system. The rates are medians, in requests a"
        " second."
    ),
    "For the waiting clients, the latencies and the plots, only one system runs at a time.",
    "A row is void if any of its requests got no response, or a status other than 2xx.",
)


def _arguments() -> argparse.ArgumentParser:
    arguments = argparse.ArgumentParser(
        prog=sys.argv[0],
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    arguments.add_argument("--quick", action="store_true")
    arguments.add_argument(
        "--redis",
        action="store_true",
        help="a Redis beside kvorum, for ?cached reads beside Consul's",
    )
    arguments.add_argument(
        "--peers", type=_names(PEERS), default=None, help="some of " + ",".join(PEERS)
    )
    arguments.add_argument(
        "--only",
        type=_names(WORKLOADS),
        default=None,
        help="rows of the table: some of " + ",".join(WORKLOADS),
    )
    arguments.add_argument("--parts", type=_names(PARTS), help="some of " + ",".join(PARTS))
    arguments.add_argument("--pairs", type=int, default=None, help="pairs of runs a row (3)")
    arguments.add_argument("--seconds", type=float, default=None, help="a run in a table (2)")
    arguments.add_argument("--plot-seconds", type=float, help="a point in a plot of rates (2)")
    arguments.add_argument("--clients", type=int, nargs="+", help="waiting clients (2000 10000)")
    arguments.add_argument("--changes", type=int, help="changes that the clients wait for (10)")
    arguments.add_argument(
        "--open-seconds", type=float, default=None, help="a run of an open loop (10)"
    )
    arguments.add_argument("--out", default=None, help=f"the folder for what is written ({OUT})")
    return arguments


def parsed() -> argparse.Namespace:
    """What the command line asks for."""
    options = _arguments().parse_args()
    quick = options.quick
    options.after_seconds = 3.5 if quick else 6.0
    options.connections = QUICK_CONNECTIONS if quick else CONNECTIONS
    usual = {
        "peers": ["consul"] if quick or options.redis else list(PEERS),
        "only": (
            [CACHED]
            if options.redis
            else list(QUICK_WORKLOADS)
            if quick
            else [name for name in WORKLOADS if name != CACHED]
        ),
        "parts": ["table"] if options.redis else list(PARTS),
        "pairs": 1 if quick else 3,
        "seconds": 0.6 if quick else 2.0,
        "open_seconds": 1.5 if quick else 10.0,
        "plot_seconds": 0.6 if quick else 2.0,
        "clients": [200] if quick else [2_000, 10_000],
        "changes": 2 if quick else 10,
        "out": f"{OUT}-quick" if quick else f"{OUT}-redis" if options.redis else OUT,
    }
    for name, value in usual.items():
        if getattr(options, name) is None:
            setattr(options, name, value)
    return options


def _names(allowed: Any) -> Any:
    def names(given: str) -> list[str]:
        found = [name for name in given.split(",") if name]
        if unknown := [name for name in found if name not in allowed]:
            raise argparse.ArgumentTypeError(
                f"unknown: {', '.join(unknown)}; there are {', '.join(allowed)}"
            )
        return found

    return names


def main() -> int:
    """Run it."""
    options = parsed()
    end_on_sigterm()
    raise_limit()
    run = Run(options)
    with tempfile.TemporaryDirectory(prefix="kvorum-compare-") as folder:
        run.execute(Path(folder))
    run.tell(f"written to {options.out}")
    void = [row.void for rows in run.rows.values() for row in rows]
    void += [one["void"] for some in run.wakeups.values() for one in some]
    return 1 if any(void) else 0
