"""Keys with different TTLs expire while leaders are killed.

An observer lists the keys again and again. No key may be missing before its deadline, and none may
stay longer than a second after it, not counting the failovers. Some keys are renewed for a while;
each of them must survive until its last deadline. All processes share this machine's clock.
"""

import argparse
import math
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from itertools import cycle
from pathlib import Path
from random import Random
from threading import Event
from typing import NamedTuple
from uuid import uuid4

import requests

from tests.support.cluster import Cluster, wait_until

LATE_SECONDS_MAX = 1.0
RENEWED_SHARE = 0.1
RENEWED_TTL_SECONDS = 12.0
LISTING_PAUSE_SECONDS = 0.05


class Write(NamedTuple):
    """An acknowledged write. All times in this module are seconds since 1970."""

    sent: float
    acknowledged: float
    deadline: float
    version: str


@dataclass
class Key:
    """The plan for a key, its writes, and what the observer has seen of it.

    :ivar last_seen: the start of the last listing that had the key.
    :ivar missed: for each write, the end of the first later listing that lacked the key.
    """

    ttl_seconds: float
    renewed_until: float = 0.0
    writes: list[Write] = field(default_factory=list)
    last_seen: float = 0.0
    missed: dict[Write, float] = field(default_factory=dict)

    def late_seconds(self, failovers: list[tuple[float, float]]) -> float:
        """How long the key was seen after its last deadline, while there was a leader."""
        start, end = self.writes[-1].deadline, self.last_seen
        without_leader = sum(max(0, min(end, to) - max(start, since)) for since, to in failovers)
        return end - start - without_leader

    def violations(self, failovers: list[tuple[float, float]]) -> list[str]:
        """One text for each broken promise."""
        found = []
        for before, write in zip([None, *self.writes], self.writes, strict=False):
            if not write.sent - 0.002 <= write.deadline - self.ttl_seconds <= write.acknowledged:
                found.append("its deadline is not the time of the write plus the TTL")
            if (early := write.deadline - self.missed.get(write, write.deadline)) > 0:
                found.append(f"it was missing {early:.3f} s before its deadline")
            if before and write.acknowledged < before.deadline and write.version != before.version:
                found.append("it was renewed in time, but has a new ModifyIndex")
        if (late := self.late_seconds(failovers)) > LATE_SECONDS_MAX:
            found.append(f"it stayed {late:.3f} s too long, not counting failovers")
        return found


class Run:
    """Writes, renews and observes the keys of one run."""

    def __init__(self, cluster: Cluster, keys: dict[str, Key]) -> None:
        self.keys = keys
        self.failovers: list[tuple[float, float]] = []
        self.listings = 0
        self.stopping = Event()
        self._cluster = cluster
        self._nodes = cycle(cluster.nodes)

    def put(self, name: str, query: str = "") -> requests.Response:
        """Send a write to one node after the other, until it has taken effect exactly once."""
        headers = {"Idempotency-Key": str(uuid4())}

        def attempt() -> requests.Response:
            url = f"{next(self._nodes).url}/v1/kv/{name}?{query}"
            return requests.put(url, data=b"v", headers=headers, timeout=20)

        response: requests.Response = wait_until(attempt, f"the write of {name} succeeds")
        return response

    def write(self, name: str) -> None:
        """Write or renew a key."""
        key, sent = self.keys[name], time.time()
        headers = self.put(name, f"ttl={key.ttl_seconds}s").headers
        deadline = datetime.fromisoformat(headers["X-Kvorum-Expires"]).timestamp()
        key.writes.append(Write(sent, time.time(), deadline, headers["ETag"]))

    def renew(self) -> None:
        """Renew each key after a third of its TTL, as long as its plan says."""
        while not self.stopping.wait(0.1):
            for name, key in self.keys.items():
                due = key.writes[-1].sent + key.ttl_seconds / 3 if key.writes else math.inf
                if due < time.time() < key.renewed_until:
                    self.write(name)

    def observe(self) -> None:
        """List the keys at one node after the other. The reads are linearizable."""
        for node in cycle(self._cluster.nodes):
            if self.stopping.wait(LISTING_PAUSE_SECONDS):
                return
            with suppress(requests.RequestException):
                began, response = time.time(), node.get("ttl/", "keys")
                if response.status_code in {200, 404}:
                    self._note(set(response.json() if response.ok else ()), began, time.time())

    def _note(self, present: set[str], began: float, ended: float) -> None:
        self.listings += 1
        for name, key in self.keys.items():
            if name in present:
                key.last_seen = began
            elif known := [write for write in key.writes if write.acknowledged < began]:
                key.missed.setdefault(known[-1], ended)

    def kill_leader(self) -> None:
        """Kill the leader. The failover lasts until the next write succeeds."""
        leader = self._cluster.leader()
        killed = time.time()
        leader.kill()
        self.put("probe")
        self.failovers.append((killed, time.time()))
        self._cluster.start_all()

    @property
    def is_over(self) -> bool:
        """Whether every key is gone after its last write."""
        return all(key.writes[-1] in key.missed for key in self.keys.values())


def plan(dice: Random, keys: int, seconds: float) -> dict[str, Key]:
    """Choose the TTLs, so that keys expire during the next ``seconds``."""

    def one() -> Key:
        if dice.random() < RENEWED_SHARE:
            return Key(RENEWED_TTL_SECONDS, time.time() + dice.uniform(0, seconds))
        return Key(round(dice.uniform(1, seconds), 3))

    return {f"ttl/{number:04}": one() for number in range(keys)}


def execute(cluster: Cluster, options: argparse.Namespace) -> Run:
    """Write the keys, kill the leaders, and wait until all keys are gone."""
    seconds = options.kills * options.pause
    run = Run(cluster, plan(Random(options.seed), options.keys, seconds))
    with ThreadPoolExecutor() as pool:
        loops = [pool.submit(run.observe), pool.submit(run.renew)]
        try:
            began = time.time()
            list(pool.map(run.write, run.keys))
            for number in range(options.kills):
                time.sleep(max(0, began + (number + 0.5) * options.pause - time.time()))
                run.kill_leader()
            time.sleep(max(0, began + seconds - time.time()))
            wait_until(lambda: run.is_over, "all keys have expired")
        finally:
            run.stopping.set()
        for loop in loops:
            loop.result()
    return run


def report(run: Run) -> int:
    """Print the result, and return the number of violations."""
    keys, failovers = run.keys.values(), run.failovers
    found = [
        f"{name}: {text}" for name, key in run.keys.items() for text in key.violations(failovers)
    ]
    latest = max(key.late_seconds(failovers) for key in keys)
    during = sum(since <= key.writes[-1].deadline <= to for key in keys for since, to in failovers)
    print(
        f"{len(keys):,} keys, {sum(len(key.writes) - 1 for key in keys):,} renewals,"
        f" {run.listings:,} listings, {len(failovers)} leaders killed",
        f"the longest failover: {max(to - since for since, to in failovers):.2f} s;"
        f" {during} deadlines fell into a failover",
        f"the latest key, not counting failovers: {latest:.2f} s",
        *found,
        f"{len(found)} violations",
        sep="\n",
    )
    return len(found)


def main() -> int:
    """Run the program."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000)
    parser.add_argument("--kills", type=int, default=10, help="of the leader; at least 1")
    parser.add_argument("--pause", type=float, default=10, help="seconds between two kills")
    parser.add_argument("--seed", type=int, default=Random().randrange(10**6))
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)
    with tempfile.TemporaryDirectory(prefix="kvorum-expiry-") as directory:
        cluster = Cluster(Path(directory))
        try:
            cluster.start_all()
            return 1 if report(execute(cluster, options)) else 0
        finally:
            cluster.stop_all()


if __name__ == "__main__":
    sys.exit(main())
