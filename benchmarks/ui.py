"""Measures what the web UI costs the nodes.

Three nodes run on loopback with TLS. The program measures their processor time without and with an
event stream, and how late a follower's stream shows an election. A single node with a million keys
then serves the tree and the search. The exit code is 1 if a figure misses its target.
"""

import argparse
import gzip
import json
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import requests

from benchmarks.processes import end_on_sigterm, table
from service.features.ui.files import FOLDER
from service.features.ui.model import now_ms
from service.features.ui.survey import LINGER_SECONDS
from tests.support.cluster import Cluster, Node, processor_seconds
from tests.support.many_keys import add_many_keys

PLACES = ("", "prefix=carts/", "prefix=carts/&start=carts/cart-09", "prefix=warehouse/")
REPEATS = 10
ELECTIONS = 3


class Figure(NamedTuple):
    """A result. It must be below ``target``, if there is one."""

    name: str
    value: float
    target: float | None = None


@contextmanager
def running(count: int) -> Iterator[Cluster]:
    """A new cluster with ``count`` nodes."""
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(Path(directory), count)
        try:
            cluster.start_all()
            yield cluster
        finally:
            cluster.stop_all()


@contextmanager
def stream(node: Node) -> Iterator[Iterator[dict[str, Any]]]:
    """The lines of a node's event stream, after the first one."""
    with requests.get(f"{node.url}/v1/cluster/events", stream=True, timeout=30) as response:
        lines = map(json.loads, response.iter_lines(chunk_size=None))
        next(lines)
        yield lines


def percent(nodes: list[Node], seconds: float, wait: Callable[[], object]) -> list[float]:
    """The share of a core that each node uses while ``wait`` is called again and again."""
    before, began = [processor_seconds(node.pids()) for node in nodes], time.monotonic()
    while (passed := time.monotonic() - began) < seconds:
        wait()
    return [
        100 * (processor_seconds(node.pids()) - used) / passed
        for node, used in zip(nodes, before, strict=True)
    ]


def processor(cluster: Cluster, seconds: float) -> Iterator[Figure]:
    """The processor time before, while and after a follower's stream is open."""
    nodes = [*cluster.followers(), cluster.leader()]
    time.sleep(LINGER_SECONDS)  # the start is not part of the measurement
    before = percent(nodes, seconds, lambda: time.sleep(1))
    with stream(nodes[0]) as lines:
        watched = percent(nodes, seconds, lambda: next(lines))
    time.sleep(3 * LINGER_SECONDS)
    after = percent(nodes, seconds, lambda: time.sleep(1))
    for at, name in enumerate(("follower with the page", "other follower", "leader")):
        yield Figure(f"{name}: idle, % of a core", before[at])
        yield Figure(f"{name}: more while open", watched[at] - before[at], 2)
        yield Figure(f"{name}: more after closing", after[at] - before[at])


def election_delay_ms(cluster: Cluster) -> float:
    """Kill the leader. Return the time from the first vote request until the stream shows it."""
    cluster.start_all()
    with stream(cluster.followers()[0]) as lines:
        cluster.leader().kill()
        events = (event for line in lines for event in line.get("events", ()))
        first = next(event for event in events if event["kind"].endswith("vote-request"))
        return now_ms() - first["at_ms"]


def timed(url: str) -> tuple[float, dict[str, Any]]:
    """The duration of a request in milliseconds, and its result."""
    began = time.perf_counter()
    response = requests.get(url, timeout=60)
    response.raise_for_status()
    return (time.perf_counter() - began) * 1000, response.json()


def browsing(cluster: Cluster, keys: int) -> Iterator[Figure]:
    """The tree and the search of a node with many keys, beginning right after its start."""
    (node,) = cluster.nodes
    node.terminate()
    add_many_keys(node.data_dir, keys)
    cluster.start_all()
    for place in PLACES:
        slowest = max(timed(f"{node.url}/v1/ui/tree?{place}")[0] for _ in range(REPEATS))
        yield Figure(f"tree?{place}, slowest of {REPEATS}, ms", slowest, 300)
    durations, page = [], {"next": ""}
    while page["next"] is not None:
        duration, page = timed(f"{node.url}/v1/ui/search?q=nowhere&start={page['next']}")
        durations.append(duration)
    yield Figure("search, median request, ms", statistics.median(durations))
    yield Figure(f"search of {keys:,} names in {len(durations)} requests, ms", sum(durations))


def main() -> int:
    """Measure, and print a table."""
    parser = argparse.ArgumentParser(prog=sys.argv[0], description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--seconds", type=float, default=30, help="of each processor measurement")
    options = parser.parse_args()
    end_on_sigterm()
    size = sum(len(gzip.compress(file.read_bytes())) for file in FOLDER.rglob("*.*"))
    figures = [Figure("all files of the UI, compressed, KB", size / 1000, 200)]
    with running(3) as cluster:
        figures += processor(cluster, options.seconds)
        delay = max(election_delay_ms(cluster) for _ in range(ELECTIONS))
        figures.append(Figure(f"vote request to stream, slowest of {ELECTIONS}, ms", delay, 1000))
    with running(1) as cluster:
        figures += browsing(cluster, options.keys)
    rows = [(one.name, f"{one.value:.1f}", str(one.target or "")) for one in figures]
    print(table(("figure", "measured", "target"), rows))
    return int(any(one.target and one.value >= one.target for one in figures))
