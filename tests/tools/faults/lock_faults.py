"""Hand-overs of ``client.lock`` under faults: ``python -m tests.tools lock-faults``.

Ten processes compete for one lock on three nodes. This program decides how each tenure ends: by a
release, or because the holder is killed, paused or cut off, or its key or session is deleted.
Meanwhile, leaders are killed and paused. The exit status is 1 after a violation of these rules:

* Each token is larger than all earlier ones.
* No holder believes in its lock after the next one has started, unless its key was deleted.
* A cut-off holder gets its callback before the next one starts.
* Each holder whose lock was taken away gets ``LockLost``.
"""

import argparse
import itertools
import logging
import multiprocessing
import os
import random
import signal
import statistics
import tempfile
import time
from collections import Counter, defaultdict
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from multiprocessing.connection import Connection as Pipe
from multiprocessing.connection import wait
from pathlib import Path

from kvorum import Client, ClientError, LockLost
from tests.support.cluster import Cluster, NotInTime, wait_until
from tests.support.disturbances import disturb, told
from tests.support.relay import Relay

KEY = "jobs/.lock"
CANDIDATES = 10
PATIENCE_SECONDS = 120.0
SHARES = {"kill": 0.02, "pause": 0.02, "cut": 0.025, "destroy": 0.05, "delete": 0.1}
"""How often a tenure ends by each fault. The first three take more than 20 seconds each."""
DISTURBED_EVERY = 8
"""After so many hand-overs, the leader fails while the next hand-over begins."""


def compete(addresses: list[str], pipe: Pipe) -> None:
    """Hold the lock again and again, each time until a message arrives or the lock is lost."""
    logging.disable()
    client = Client(addresses)
    while True:
        called: list[float] = []

        def note(_error: LockLost, called: list[float] = called) -> None:
            called.append(time.monotonic())

        lock = client.lock(KEY, ttl=10, lock_delay=1, on_lost=note)
        is_lost = False
        try:
            with lock:
                believed = time.monotonic()
                pipe.send((lock.token, believed))
                while (asked := time.monotonic()) and not lock.lost:
                    believed = asked
                    if pipe.poll(0.02) and pipe.recv() == lock.token:
                        break
        except LockLost:
            is_lost = True
        pipe.send((lock.token, believed, is_lost, called))
        time.sleep(0.05)


class Candidate:
    """A process that competes, and its own paths to the nodes."""

    def __init__(self, relays: list[Relay]) -> None:
        self.relays = relays
        self.start()

    def start(self) -> None:
        """Start a new process."""
        context = multiprocessing.get_context("spawn")
        self.pipe, other = context.Pipe()
        addresses = [relay.address for relay in self.relays]
        self.process = context.Process(target=compete, args=(addresses, other), daemon=True)
        self.process.start()
        other.close()

    def kill(self) -> None:
        """End the process."""
        self.process.kill()
        self.process.join()
        self.pipe.close()

    def cut(self, *, off: bool) -> None:
        """Let all bytes vanish, or pass again."""
        for relay in self.relays:
            relay.silent = off


@dataclass
class Tenure:
    """One holder's time, by the monotonic clock that all processes share.

    :ivar believed: the last moment at which the lock still reported that it was held.
    :ivar called: when its callback ran.
    """

    holder: Candidate
    token: int
    began: float
    fault: str = ""
    faulted: float = 0
    believed: float | None = None
    is_lost: bool = False
    called: float | None = None


class Contest:
    """The candidates, and the record of their tenures."""

    def __init__(self, cluster: Cluster, candidates: list[Candidate]) -> None:
        self.candidates = candidates
        self.tenures: list[Tenure] = []
        self.client = Client([node.url for node in cluster.nodes], answer_seconds=3)

    def listen(self) -> None:
        """Record the next messages."""
        pipes = {one.pipe: one for one in self.candidates}
        ready = wait(list(pipes), PATIENCE_SECONDS)
        if not ready:
            raise NotInTime(f"nothing has happened for {PATIENCE_SECONDS:g} s")
        for pipe, candidate in pipes.items():
            if pipe in ready:
                match pipe.recv():
                    case token, began:
                        self.tenures.append(Tenure(candidate, token, began))
                    case _, believed, is_lost, called:
                        own = next(one for one in self.tenures[::-1] if one.holder is candidate)
                        own.believed, own.is_lost = believed, is_lost
                        own.called = next(iter(called), None)

    def end(self, tenure: Tenure, fault: str) -> None:
        """End the latest tenure. Wait until its holder has noticed it, and the next one starts."""
        holder, count = tenure.holder, len(self.tenures)
        tenure.fault, tenure.faulted = fault, time.monotonic()
        if fault == "release":
            holder.pipe.send(tenure.token)
        elif fault == "kill":
            holder.kill()
            tenure.believed, tenure.is_lost = time.monotonic(), True
            holder.start()
        elif fault == "pause":
            os.kill(holder.process.pid or 0, signal.SIGSTOP)
        elif fault == "cut":
            holder.cut(off=True)
        elif fault == "delete":
            self.client.delete(KEY)
        else:
            session = self.client.call("GET", f"/v1/kv/{KEY}")[0]["Session"]
            wait_until(lambda: self._destroy(session), "the session is destroyed")
        while len(self.tenures) == count:
            self.listen()
        holder.cut(off=False)
        os.kill(holder.process.pid or 0, signal.SIGCONT)
        while tenure.believed is None:
            self.listen()

    def _destroy(self, session: str) -> bool:
        try:
            return bool(self.client.call("PUT", f"/v1/session/destroy/{session}"))
        except ClientError:
            return False


def judge(tenures: list[Tenure]) -> tuple[list[str], list[str]]:
    """Return the violations, and lines with figures."""
    violations, gaps, margins, notices = [], defaultdict(list), [], defaultdict(list)
    for one, following in itertools.pairwise(tenures):
        name = f"the holder with token {one.token} ({one.fault})"
        if following.token <= one.token:
            violations.append(f"{name} was followed by token {following.token}")
        if one.fault != "delete" and (one.believed or 0) >= following.began:
            violations.append(f"{name} believed in its lock after the next one had started")
        if one.fault in SHARES and not one.is_lost:
            violations.append(f"{name} got no error")
        if one.fault == "cut":
            margins.append(following.began - (one.called or following.began))
            if margins[-1] <= 0:
                violations.append(f"{name} got no callback before the next one started")
        if one.fault in {"delete", "destroy"} and one.called:
            notices[one.fault].append(one.called - one.faulted)
        gaps[one.fault].append(following.began - one.faulted)
    needless = Counter(one.is_lost for one in tenures if one.fault == "release")[True]
    return violations, [
        *(f"from {fault} to the next holder: {_figures(gaps[fault])}" for fault in sorted(gaps)),
        *(f"from {fault} to the callback: {_figures(notices[fault])}" for fault in sorted(notices)),
        f"from a cut-off holder's callback to the next holder: {_figures(margins)}",
        f"locks that were lost only because of faults of nodes: {needless}",
    ]


def _figures(seconds: list[float]) -> str:
    if not seconds:
        return "never"
    low, middle, high = min(seconds), statistics.median(seconds), max(seconds)
    return f"{len(seconds)} times, {low:.3f} to {high:.3f} s, median {middle:.3f} s"


def run(directory: Path, *, count: int, seed: int) -> tuple[list[str], list[str]]:
    """Run ``count`` hand-overs on three new nodes. Return what :func:`judge` returns."""
    cluster, dice, began = Cluster(directory), random.Random(seed), time.monotonic()
    faults = [name for name, share in SHARES.items() for _ in range(max(1, round(share * count)))]
    faults += ["release"] * (count - len(faults))
    dice.shuffle(faults)
    disturbances: list[Future[float]] = []
    with ExitStack() as stack:
        stack.callback(cluster.kill_all)
        cluster.start_all()
        contest = Contest(cluster, [])
        for _ in range(CANDIDATES):
            relays = [stack.enter_context(Relay(node.url)) for node in cluster.nodes]
            contest.candidates.append(Candidate(dice.sample(relays, len(relays))))
            stack.callback(contest.candidates[-1].kill)
        background, node_dice = stack.enter_context(ThreadPoolExecutor(1)), random.Random(seed + 1)
        contest.listen()
        for number, fault in enumerate(faults):
            if number % DISTURBED_EVERY == 0:
                for earlier in disturbances:
                    earlier.result()
                disturbances.append(
                    background.submit(disturb, cluster, len(disturbances) + 1, node_dice)
                )
            time.sleep(dice.uniform(0, 0.2))
            contest.end(contest.tenures[number], fault)
    disturbances[-1].result()
    violations, lines = judge(contest.tenures[: len(faults) + 1])
    summary = (
        f"{len(faults)} hand-overs among {CANDIDATES} candidates in"
        f" {time.monotonic() - began:.0f} s; {told(cluster, len(disturbances))}"
    )
    return violations, [summary, *lines, f"violations: {len(violations)}"]


def main(arguments: list[str] | None = None) -> int:
    """Run once, and return the exit status."""
    parser = argparse.ArgumentParser(description="Hand-overs of a lock under faults.")
    parser.add_argument("--hand-overs", type=int, default=200)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    options = parser.parse_args(arguments)
    print(f"seed {options.seed}", flush=True)
    with tempfile.TemporaryDirectory(prefix="kvorum-locks-") as directory:
        violations, lines = run(Path(directory), count=options.hand_overs, seed=options.seed)
    print("\n".join([*lines, *violations]))
    return 1 if violations else 0
