"""Benchmark workloads and how they're measured. Each is one row in the results table."""

import itertools
import statistics
import time
from array import array
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from benchmarks.compare import bulk, instances, nodes
from benchmarks.compare.dialects import (
    TRANSACTION_OPERATIONS,
    Consul,
    Dialect,
    Names,
    Requests,
    http,
)
from benchmarks.compare.load import quantile
from benchmarks.compare.systems import InvalidMeasurement, System, settle
from benchmarks.compare.variants import KEYS
from tests.support.polling import WaitTimeout

MANY_KEYS = [b"many/k%d" % number for number in range(50_000)]
"""Enough keys to fill kvorum's response cache more than three times over."""
FOLDERS = [b"teams/t%d/" % number for number in range(50)]
LISTED_KEYS = [folder + b"k%d" % number for folder in FOLDERS for number in range(100)]
LISTINGS_FOR_EACH_WRITE = 99
CHECKED = b"checked/"
SCHEMA = b'{"type": "object", "additionalProperties": {"type": "string", "maxLength": 200}}'
HITS_MAX = 0.01
"""The highest cache hit rate allowed in a workload that's meant to miss the cache."""
WARM_UP_SECONDS_MAX = 1.0
IDLE_REQUESTS_PER_SECOND = 23
"""Low enough that requests don't overlap, and prime so that they drift against server timers."""
SPARSE_READS_PER_SECOND = 199


class Sample(NamedTuple):
    """The result of one run against one system. Times are in milliseconds.

    :ivar rate: requests or keys per second.
    :ivar generator: the load generator's CPU usage, as a fraction of one core.
    """

    rate: float
    p50: float
    p99: float
    last: float
    generator: float


Run = Callable[[float], Sample]
"""Runs for the given number of seconds. Raises ``InvalidMeasurement`` or ``OSError`` on failure."""


@dataclass(frozen=True)
class Row:
    """A workload. By default, it measures closed-loop throughput on the leader.

    :ivar requests: builds a dialect's requests from :attr:`names`.
    :ivar scenario: an alternative to ``requests`` that takes a system and :attr:`connections`, and
        returns how many seconds each client waited.
    :ivar names: the keys that must exist.
    :ivar figure: the :class:`Sample` field to compare.
    :ivar arrivals: requests per second, for an open loop.
    :ivar weight: keys per request.
    :ivar misses: whether to verify that requests missed kvorum's response cache.
    :ivar pauses_follower: whether one follower is stopped for the duration of each run.
    :ivar setup: prepares a system for :attr:`connections` clients before the first round.
    :ivar runs_on: returns whether a system has the features that the workload needs.
    :ivar optional: whether the workload only runs when selected with ``--only``.
    """

    title: str
    connections: int
    requests: Callable[[Dialect, Names], Requests] = Dialect.put
    scenario: Callable[[System, int], list[float]] | None = None
    names: Names = field(default_factory=lambda: KEYS)
    figure: Literal["rate", "p50", "p99", "last"] = "rate"
    follower: bool = False
    arrivals: float = 0.0
    weight: int = 1
    misses: bool = False
    pauses_follower: bool = False
    setup: Callable[[System, int], None] | None = None
    runs_on: Callable[[System], bool] = lambda _: True
    optional: bool = False


def _real(dialect: Dialect, names: Names) -> Requests:
    return dialect.real_put(names)


def _consistent_get(dialect: Dialect, names: Names) -> Requests:
    return dialect.get(names, b"?consistent")


def _traced_get(dialect: Dialect, names: Names) -> Requests:
    return dialect.traced(dialect.get(names))


def _traced_list(dialect: Dialect, _names: Names) -> Requests:
    return dialect.traced(itertools.cycle(map(dialect.read_prefix, FOLDERS)))


def _encoded_scan(dialect: Dialect, names: Names) -> Requests:
    return dialect.scan([name.replace(b"/", b"%2F") for name in names])


def _list_beside_writes(dialect: Dialect, _names: Names) -> Requests:
    listings = itertools.cycle(map(dialect.read_prefix, FOLDERS))
    turns = [dialect.put([b"teams/other/k"]), *[listings] * LISTINGS_FOR_EACH_WRITE]
    return map(next, itertools.cycle(turns))


def _below_schema(dialect: Dialect, names: Names) -> Requests:
    return dialect.real_put([CHECKED + name.rpartition(b"/")[2] for name in names])


def _has_consul_api(system: System) -> bool:
    return isinstance(system.dialect, Consul)


def _add_schema(system: System, _connections: int) -> None:
    if system.is_kvorum:
        system.send(iter([http(b"PUT /v1/schema/" + CHECKED, body=SCHEMA)]), 1)


# Writes come first because Consul slows down as its log grows. Rows with a setup come last
# because their tokens and schema stay in the cluster.
ROWS = {
    "write": Row(
        "Single write on an idle cluster", 1, figure="p50", arrivals=IDLE_REQUESTS_PER_SECOND
    ),
    "restart": Row(
        "Follower restart, until the first read",
        1,
        scenario=lambda system, _: [nodes.restart_seconds(system, KEYS[0])],
        figure="last",
    ),
    "import": Row(
        "Import 500 keys with the CLI",
        1,
        scenario=bulk.import_keys,
        figure="last",
        runs_on=_has_consul_api,
    ),
    "prune": Row(
        "Prune 500 keys with the CLI",
        1,
        scenario=bulk.prune_keys,
        figure="last",
        runs_on=lambda system: system.is_kvorum,
        optional=True,
    ),
    "delete64": Row(
        "Delete 2,000 keys individually",
        64,
        scenario=bulk.delete_keys,
        figure="last",
        runs_on=_has_consul_api,
        optional=True,
    ),
    "put1": Row("Sequential writes", 1, optional=True),
    "put64": Row("Concurrent writes", 64),
    "real64": Row("Writes with Python client headers", 64, _real),
    "txn64": Row(
        "Keys written in 64-key transactions", 16, Dialect.txn, weight=TRANSACTION_OPERATIONS
    ),
    "read": Row(
        "Single read on an idle cluster",
        1,
        Dialect.get,
        figure="p50",
        arrivals=IDLE_REQUESTS_PER_SECOND,
    ),
    "get1": Row("Sequential reads", 1, Dialect.get, figure="p50"),
    "get64": Row("Cached reads", 64, Dialect.get),
    "cget64": Row("Cached reads with ?consistent", 64, _consistent_get),
    "fget64": Row("Cached reads on a follower", 64, Dialect.get, follower=True),
    "tget64": Row("Cached reads with tracing headers", 64, _traced_get),
    "miss64": Row("Uncached reads", 64, Dialect.scan, names=MANY_KEYS, misses=True),
    "emiss64": Row(
        "Uncached reads of percent-encoded keys",
        64,
        _encoded_scan,
        names=MANY_KEYS,
        misses=True,
        runs_on=_has_consul_api,
        optional=True,
    ),
    "mixed64": Row("90% reads, 10% writes", 64, Dialect.mixed),
    "fmixed64": Row("90% reads, 10% writes on a follower", 64, Dialect.mixed, follower=True),
    "flist64": Row(
        "Cached 100-key listing on a follower",
        64,
        _list_beside_writes,
        names=LISTED_KEYS,
        follower=True,
    ),
    "tlist64": Row(
        "Cached 100-key listing with tracing headers", 64, _traced_list, names=LISTED_KEYS
    ),
    "list": Row(
        "10,000-key listing, first time",
        1,
        bulk.first_listings,
        names=bulk.NAMES,
        figure="p50",
        misses=True,
    ),
    "relist": Row(
        "10,000-key listing, unchanged", 1, bulk.same_listing, names=bulk.NAMES, figure="p50"
    ),
    "wlist": Row(
        "10,000-key listing after one write",
        1,
        scenario=bulk.list_after_writes,
        names=bulk.NAMES,
        figure="p50",
    ),
    "paused": Row(
        "Occasional reads with a paused follower (p99)",
        4,
        Dialect.get,
        figure="p99",
        arrivals=SPARSE_READS_PER_SECOND,
        pauses_follower=True,
        optional=True,
    ),
    "start": Row(
        "All new instances load 100 keys",
        2_000,
        scenario=instances.start,
        names=instances.NAMES,
        figure="last",
        optional=True,
    ),
    "streams": Row(
        "Time to stream a change to all clients",
        10_000,
        scenario=instances.change,
        names=instances.NAMES,
        figure="last",
        optional=True,
    ),
    "watchers": Row(
        "Time to notify all clients of a change",
        1_000,
        scenario=instances.change_with_own_tokens,
        names=instances.NAMES,
        figure="last",
        setup=instances.create_tokens,
        runs_on=_has_consul_api,  # etcd runs without access control
    ),
    "schema64": Row(
        "Writes validated by a schema", 64, _below_schema, setup=_add_schema, optional=True
    ),
}


@dataclass
class Result:
    """A workload's samples, keyed by system name.

    :ivar void: the error for each system that had a failed run.
    """

    row: Row
    samples: dict[str, list[Sample]] = field(default_factory=dict)
    void: dict[str, str] = field(default_factory=dict)

    def median(self, side: str, figure: str = "") -> float:
        """Return the median of a :class:`Sample` field (by default, the one being compared)."""
        return float(
            statistics.median(
                getattr(sample, figure or self.row.figure) for sample in self.samples[side]
            )
        )

    def ratios(self, side: str) -> list[float]:
        """Return kvorum's speedup over another system in each round."""
        ours, theirs = (
            [getattr(sample, self.row.figure) for sample in self.samples[name]]
            for name in ("kvorum", side)
        )
        above, below = (ours, theirs) if self.row.figure == "rate" else (theirs, ours)
        return [figure / other for figure, other in zip(above, below, strict=True)]


def measure(row: Row, systems: Sequence[System], rounds: int, seconds: float) -> Result:
    """Measure each system once per round. kvorum must come first, and the keys must exist."""
    eligible = [system for system in systems if row.runs_on(system)]
    ours, *peers = [(system.name, _prepare(row, system)) for system in eligible]
    # Run kvorum between the other two systems, so that paired runs are close in time.
    sides = [*peers[:1], ours, *peers[1:]]
    return alternate(row, sides, rounds, seconds, lambda: settle(systems))


def alternate(
    row: Row, sides: list[tuple[str, Run]], rounds: int, seconds: float, pause: Callable[[], None]
) -> Result:
    """Run the systems in turn, reversing the order each round to avoid ordering bias.

    A short warm-up round runs first and is discarded.
    """
    result = Result(row, {name: [] for name, _ in sides})
    for number in range(0 if row.scenario else -1, rounds):
        for name, run in reversed(sides) if number % 2 else sides:
            if name in result.void:
                continue
            pause()
            try:
                if number < 0:
                    run(min(seconds, WARM_UP_SECONDS_MAX))
                else:
                    result.samples[name].append(run(seconds))
            except (InvalidMeasurement, OSError, WaitTimeout) as error:
                result.void[name] = str(error)
    return result


def _prepare(row: Row, system: System) -> Run:
    if row.setup:
        row.setup(system, row.connections)
    if row.requests in (Dialect.get, Dialect.mixed, _traced_get, _consistent_get):
        # The warm-up round is too short to get every key into the cache.
        query = b"?consistent" if row.requests is _consistent_get else b""
        reads = (system.dialect.read(name, query) for name in row.names)
        system.send(reads, 64, follower=row.follower)
    # Share one iterator across runs. A new one would start with keys that are still cached.
    requests = row.requests(system.dialect, row.names)

    def hits() -> int:
        checked = row.misses and system.is_kvorum
        return system.metric("kvorum_response_cache_hits_total") if checked else 0

    def run(seconds: float) -> Sample:
        if row.scenario:
            cpu = time.process_time()
            began = time.monotonic()
            times = row.scenario(system, row.connections)
            return _sample(0, times, (time.process_time() - cpu) / (time.monotonic() - began))
        before = hits()
        figures = system.send(
            requests,
            row.connections,
            seconds,
            follower=row.follower,
            rate=row.arrivals,
            pauses_follower=row.pauses_follower,
        )
        if (found := hits() - before) > HITS_MAX * len(figures.ended):
            raise InvalidMeasurement(f"{found} of {len(figures.ended)} requests hit the cache")
        return _sample(figures.rate * row.weight, figures.latencies, figures.cpu_seconds / seconds)

    return run


def _sample(rate: float, seconds: Iterable[float], generator: float) -> Sample:
    times = array("d", seconds)
    p50, p99, last = (quantile(times, share) * 1000 for share in (0.5, 0.99, 1))
    return Sample(rate, p50, p99, last, generator)
