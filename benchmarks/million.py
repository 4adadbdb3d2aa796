"""Compare kvorum's and Consul's resource usage with a million keys.

Loads a million 128-byte values into a fresh three-node cluster, using concurrent 64-operation
transactions. It then measures memory (proportional set size, or PSS), disk usage, the time to list
10,000 keys, and how soon a restarted follower serves stale and default reads.

The systems run one at a time on the same disk, in alternating order. Both use default-deny ACLs,
but only kvorum uses TLS between nodes. The output shows medians and kvorum-to-Consul ratios. Consul
is skipped if it isn't available through CONSUL_BIN, PATH, or ``make consul``.

Exits with 1 if a key is missing or wrong, or if a kvorum node reaches 260 MB or grows by more than
100 MiB. An empty node has no limit of its own, since its memory is mostly Python and its libraries.
Memory is sampled once per second.
"""

import argparse
import http.client
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

from benchmarks import acl, workload
from benchmarks.compare import machine
from benchmarks.consul_nodes import ConsulCluster, find_consul, version
from benchmarks.processes import MIB, disk_mib, end_on_sigterm, memory, table
from tests.support.cluster import Cluster, Node
from tests.support.polling import WaitTimeout, wait_until

VALUE_BYTES = 128
LISTINGS = 10
"""How many times to repeat a listing, and the maximum number of other prefixes to list."""
CHECKED = 500
"""How many keys are read back, at random, from each node."""
REST_SECONDS = 5.0
SERVING_SECONDS = 300.0
ASK_AGAIN_SECONDS = 0.005
LOAD = "load, keys/s"
PEAK = "highest PSS of any node, MB"
PEAK_MB_MAX = 260
EMPTY = ("leader, total PSS, empty, MiB", "follower, total PSS, empty, MiB")
GROWTH_MIB_MAX = 100
SAMPLE_SECONDS = 1.0


def get(node: Node, target: str, seconds: float = 60.0) -> tuple[int, bytes, float]:
    """Send a GET on a new connection, and return the status, body, and elapsed seconds."""
    parts = urlsplit(node.url)
    connection = http.client.HTTPConnection(parts.hostname or "", parts.port, timeout=seconds)
    try:
        connection.connect()
        began = time.perf_counter()
        connection.request("GET", target, headers=acl.HEADERS)
        answer = connection.getresponse()
        body = answer.read()
        return answer.status, body, time.perf_counter() - began
    finally:
        connection.close()


def measure_resources(cluster: Cluster, when: str) -> dict[str, float]:
    """Measure per-process memory on the leader and a follower, and one node's disk usage."""
    leader = cluster.leader()
    followers = cluster.followers()
    found: dict[str, float] = {}
    for whose, nodes in (("leader", [leader]), ("follower", followers)):
        each = [memory(node) for node in nodes]
        means = {name: statistics.mean(parts[name] for parts in each) for name in each[0]}
        if len(means) > 1:
            found |= {f"{whose}, {name}, {when}, MiB": value for name, value in means.items()}
        found[f"{whose}, total PSS, {when}, MiB"] = sum(means.values())
    found[f"disk usage per node, {when}, MiB"] = statistics.mean(
        disk_mib(node.data_dir) for node in cluster.nodes
    )
    return found


@contextmanager
def sampled(cluster: Cluster) -> Iterator[list[float]]:
    """Collect samples of each node's memory in MB, in a thread."""
    samples: list[float] = []
    over = threading.Event()

    def sample() -> None:
        while not over.wait(SAMPLE_SECONDS):
            for node in cluster.nodes:
                with suppress(OSError, IndexError):  # a process has just ended
                    samples.append(sum(memory(node).values()) * MIB / 1e6)

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield samples
    finally:
        over.set()
        thread.join()


def listings(leader: Node, keys: int) -> dict[str, float]:
    """Measure listing latency in milliseconds."""
    count = min(keys, workload.A_PREFIX)

    def listed(number: int) -> float:
        status, body, seconds = get(leader, f"/v1/kv/{workload.prefix(number)}?recurse")
        if status != 200 or len(json.loads(body)) != count:
            raise SystemExit(
                f"million: the listing of {workload.prefix(number)} at {leader.name}: {status},"
                f" {len(body)} bytes, not {count} keys"
            )
        return seconds * 1000

    found = {
        f"listing of {count:,} keys, first, ms": listed(0),
        f"listing of {count:,} keys, again, ms": statistics.median(
            listed(0) for _ in range(LISTINGS)
        ),
    }
    if others := range(1, min(keys // workload.A_PREFIX, LISTINGS + 1)):
        found[f"listing of {count:,} keys, other prefixes, ms"] = statistics.median(
            listed(number) for number in others
        )
    return found


def restart(node: Node, key: str, times: int) -> dict[str, float]:
    """Restart a node repeatedly, and measure the seconds until it serves each kind of read."""
    stale: list[float] = []
    default: list[float] = []
    for _ in range(times):
        node.terminate()
        began = time.monotonic()
        node.start()
        for query, seconds in (("?stale", stale), ("", default)):
            _until_read(node, f"/v1/kv/{key}{query}", began)
            seconds.append(time.monotonic() - began)
    return {
        "restart to a stale read, s": statistics.median(stale),
        "restart to a default read, s": statistics.median(default),
    }


def _until_read(node: Node, target: str, began: float) -> None:
    while time.monotonic() < began + SERVING_SECONDS:
        try:
            if get(node, target)[0] == 200:
                return
        except (OSError, http.client.HTTPException):
            pass  # it does not listen yet
        if node.ended():
            raise SystemExit(
                f"million: {node.name} exited during its restart: {node.log()[-2000:]}"
            )
        time.sleep(ASK_AGAIN_SECONDS)
    raise SystemExit(
        f"million: {node.name} didn't serve {target} within {SERVING_SECONDS:g} seconds of starting"
    )


def check(cluster: Cluster, keys: int) -> None:
    """Wait until every node holds the last key, then read some at random from each."""
    dice = random.Random(1)
    last = workload.key(keys - 1).decode()
    some = [workload.key(dice.randrange(keys)).decode() for _ in range(CHECKED)]
    for node in cluster.nodes:
        wait_until(partial(_holds, node, last), f"{node.name} holds {last}")
    for node in cluster.nodes:
        for key in some:
            status, body, _ = get(node, f"/v1/kv/{key}?raw")
            if status != 200 or len(body) != VALUE_BYTES:
                raise SystemExit(f"million: {key} at {node.name}: {status}, {len(body)} bytes")


def _holds(node: Node, key: str) -> bool:
    return get(node, f"/v1/kv/{key}?stale")[0] == 200


def measure(cluster: Cluster, options: argparse.Namespace) -> dict[str, float]:
    """Run all measurements on one cluster, and return them by label."""
    cluster.start_all()
    for node in cluster.nodes:
        acl.wait_until_enforced(node.url)
    time.sleep(REST_SECONDS)
    found = {LOAD: 0.0, **measure_resources(cluster, "empty")}
    leader = cluster.leader()
    seconds = workload.fill(
        leader.url,
        options.keys,
        VALUE_BYTES,
        options.connections,
        progress_every=max(1, options.keys // 10),
        token=acl.TOKEN,
    )
    found[LOAD] = options.keys / seconds
    print(f"  loaded {options.keys:,} keys in {seconds:.1f} s; reading some back", flush=True)
    check(cluster, options.keys)
    # Let checkpoints and garbage collection from the last writes finish.
    time.sleep(REST_SECONDS)
    found |= measure_resources(cluster, "loaded")
    print("  listing", flush=True)
    found |= listings(cluster.leader(), options.keys)
    found["leader, total PSS, after listing, MiB"] = sum(memory(cluster.leader()).values())
    print("  restarting a follower", flush=True)
    return found | restart(
        cluster.followers()[0], workload.key(options.keys // 2).decode(), options.restarts
    )


def one_side(name: str, program: str, options: argparse.Namespace) -> dict[str, float]:
    """Start a temporary cluster, measure it, and remove it."""
    print(f"{name}: {options.keys:,} keys; load average {os.getloadavg()[0]:.1f}", flush=True)
    with tempfile.TemporaryDirectory(prefix=f"kvorum-million-{name}-") as directory:
        cluster = (
            ConsulCluster(Path(directory), program, token=acl.TOKEN)
            if program
            else Cluster(Path(directory), settings=acl.SETTINGS)
        )
        cluster.token = acl.TOKEN
        try:
            if program:  # sampling Consul's gigabytes would slow it down
                return measure(cluster, options)
            with sampled(cluster) as samples:
                return measure(cluster, options) | {PEAK: max(samples)}
        except (
            workload.LoadFailed,
            ConnectionError,
            WaitTimeout,
            subprocess.TimeoutExpired,
        ) as failed:
            raise SystemExit(f"million: {name}: {failed}") from failed
        finally:
            for node in cluster.nodes:
                if node.process is not None:
                    node.kill()  # the data are no longer needed


def report(ours: list[dict[str, float]], theirs: list[dict[str, float]]) -> str:
    """Format the medians and each pair's ratio as a table."""
    rows = []
    for name in list(dict.fromkeys([*ours[0], *(theirs[0] if theirs else {})])):
        cells = [_middle(side, name) for side in (ours, theirs)]
        ratios = [
            mine[name] / its[name]
            for mine, its in zip(ours, theirs, strict=False)
            if name in mine and name in its
        ]
        ratio = (
            f"{statistics.median(ratios):.2f}"
            + (f" ({min(ratios):.2f}..{max(ratios):.2f})" if len(ratios) > 1 else "")
            if ratios
            else ""
        )
        rows.append([name, *cells, ratio])
    return table(["", "kvorum", "Consul", "ratio"], rows)


def growth_mib(figures: dict[str, float]) -> float:
    """Return how far the peak memory of one run exceeds that of its smallest empty node."""
    return figures[PEAK] * 1e6 / MIB - min(figures[name] for name in EMPTY)


def _middle(side: list[dict[str, float]], name: str) -> str:
    if not side or name not in side[0]:
        return ""
    value = statistics.median(figures[name] for figures in side)
    return f"{value:,.0f}" if value >= 100 else f"{value:.2f}" if value < 10 else f"{value:.1f}"


def main() -> int:
    """Run the benchmark and return the exit code."""
    arguments = argparse.ArgumentParser(
        prog=sys.argv[0], description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    arguments.add_argument("--keys", type=int, default=1_000_000)
    arguments.add_argument(
        "--connections", type=int, default=workload.FILLING_CONNECTIONS, help="that load"
    )
    arguments.add_argument("--restarts", type=int, default=3)
    arguments.add_argument("--pairs", type=int, default=1)
    arguments.add_argument(
        "--consul-first",
        action="store_true",
        help="which system runs first; the order alternates between pairs",
    )
    arguments.add_argument("--alone", action="store_true", help="without Consul")
    arguments.add_argument("--json", type=Path, help="write all results to this file")
    options = arguments.parse_args()
    end_on_sigterm()
    program = "" if options.alone else find_consul()
    print(
        (
            version(program)
            if program
            else "without Consul: " + ("skipped with --alone" if options.alone else "not found")
        ),
        flush=True,
    )
    sides: dict[str, list[dict[str, float]]] = {"kvorum": [], "consul": []}
    for pair in range(options.pairs):
        order = ["kvorum", "consul"] if program else ["kvorum"]
        for name in order[::-1] if options.consul_first != bool(pair % 2) else order:
            sides[name].append(one_side(name, program if name == "consul" else "", options))
    if options.json:
        options.json.write_text(json.dumps(sides, indent=1))
    print(
        f"\n{options.keys:,} keys of {VALUE_BYTES} bytes, {options.pairs} pair(s); higher is "
        "better for throughput, and lower for everything else\n"
    )
    print(report(sides["kvorum"], sides["consul"]))
    peak = max(figures[PEAK] for figures in sides["kvorum"])
    print(
        f"\nkvorum {machine.commit()} with TLS and ACLs; {machine.described(Path())['processors']}"
    )
    growth = max(map(growth_mib, sides["kvorum"]))
    print(f"Growth from an empty node: {growth:.0f} MiB (limit: {GROWTH_MIB_MAX} MiB)")
    print(f"Peak memory of any node: {peak:.0f} MB (limit: {PEAK_MB_MAX} MB)")
    return 0 if growth <= GROWTH_MIB_MAX and peak < PEAK_MB_MAX else 1
