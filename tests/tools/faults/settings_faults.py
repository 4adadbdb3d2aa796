"""Processes follow their settings while leaders are killed, a node is cut off, and all restart.

A writer changes two keys together, and sometimes makes them invalid. No process may ever show an
invalid, an older or a half-changed value, and each must end with the last one. After each fault the
writer pauses, and "who runs what" must become right at every node within 45 s. After the last fault
of each kind, it must also be right when the 45 s have passed.
"""

import argparse
import gc
import logging
import multiprocessing
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from threading import Event, Lock
from typing import Any

import requests

import kvorum
from tests.support import disturbances
from tests.support.cluster import Cluster, NotInTime, wait_until

PREFIX = "shop/prod/"
RIGHT_SECONDS = 45.0
CUT_OFF_SECONDS = 35.0
"""Longer than a process may be silent, so that one that stays with the node would count as lost."""
INVALID_SHARE = 0.2
FORK = multiprocessing.get_context("fork")


@dataclass(frozen=True)
class App:
    """``twin`` is always written with ``number``. The model does not check this on purpose."""

    number: int
    twin: int

    def __post_init__(self) -> None:
        if self.number < 0:
            raise ValueError("number must not be negative")


class Fleet:
    """The processes, and what they have seen, in shared memory. They end with ``ending``."""

    def __init__(self, cluster: Cluster, count: int) -> None:
        self.shown, self.changes, self.wrong = (FORK.RawArray("q", count) for _ in range(3))
        self.ending = FORK.RawValue("b")
        self._cluster = cluster
        self.processes = [
            FORK.Process(target=self._run, args=[number], daemon=True) for number in range(count)
        ]
        _ = kvorum.settings  # import it once for all
        gc.freeze()
        for process in self.processes:
            process.start()

    def _run(self, me: int) -> None:
        logging.getLogger("kvorum").setLevel(logging.ERROR)
        urls = [node.url for node in self._cluster.nodes]
        client = kvorum.Client(urls[me % 3 :] + urls[: me % 3], environ={})
        copies = self._cluster.directory / "copies"
        settings = kvorum.settings(App, PREFIX, name=f"p{me}", client=client, copy_dir=copies)

        def check(earlier: App, later: App) -> None:
            if not 0 <= earlier.number <= later.number == later.twin:
                self.wrong[me] += 1
                print(f"p{me} showed {later} after {earlier}", flush=True)

        @settings.on_change
        def _count(old: App, new: App) -> None:
            check(old, new)
            self.changes[me] += 1

        last = settings.current
        while not self.ending.value:
            check(last, last := settings.current)
            self.shown[me] = last.number
            time.sleep(0.5)


class Writer:
    """Writes rising numbers. An invalid change has a negative one.

    :ivar pause: held while the writer must not write.
    """

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self._client = kvorum.Client([node.url for node in cluster.nodes], environ={})
        self._dice = Random(seed)
        self.number = self.invalid = 0
        self.pause, self.stopping = Lock(), Event()

    def write(self, *, valid: bool) -> int:
        """Make one change, however long it takes, and return its index."""
        self.number += 1
        self.invalid += not valid
        value, once = str(self.number if valid else -self.number), kvorum.Once.new()

        def attempt() -> bool:
            with suppress(kvorum.ClientError):
                keys = [(PREFIX + key, value, 0) for key in ("number", "twin")]
                self._client.put_all(keys, once=once)
                return True
            return False

        wait_until(attempt, "a write succeeds", 120)
        return self._client.index

    def run(self) -> None:
        """Write about once a second."""
        while not self.stopping.wait(self._dice.uniform(0.1, 1.5)):
            with self.pause:
                self.write(valid=self._dice.random() > INVALID_SHARE)


def everywhere(cluster: Cluster, expected: dict[str, tuple[str, int]]) -> bool:
    """Whether each node lists exactly these instances, with these states and indexes."""
    for node in cluster.nodes:
        found = requests.get(f"{node.url}/v1/clients?prefix={PREFIX}", timeout=30).json()
        listed: list[dict[str, Any]] = found.get("Clients", [])
        states = {one["Name"]: (one["State"], one["Index"]) for one in listed}
        if found.get("Unreachable", True) or states != expected:
            return False
    return True


def faults(
    cluster: Cluster, kills: int, dice: Random
) -> Iterator[tuple[str, Callable[[], None], bool]]:
    """Each fault with its name, and whether it is the last one of its kind."""

    def cut_off() -> None:
        with cluster.leader().paused():  # its workers still accept connections
            time.sleep(CUT_OFF_SECONDS)

    def restart_all() -> None:
        cluster.kill_all()
        time.sleep(dice.uniform(3, 6))
        cluster.start_all()

    for number in range(1, kills + 1):
        yield f"kill {number}", lambda: disturbances.kill(cluster.leader(), dice), number == kills
    yield "cut-off", cut_off, True
    yield "restart of all", restart_all, True


def judge(cluster: Cluster, fleet: Fleet, writer: Writer, *, reject: bool, hold: bool) -> float:
    """After a fault, return the seconds until the processes and the list are right.

    :param reject: whether the last change is invalid.
    :param hold: whether to check again at the end of the time limit.
    :raises NotInTime: when they are not right in time.
    """
    ended = time.monotonic()
    with writer.pause:
        index, number = writer.write(valid=True), writer.number
        # A process that misses a valid change rejects the next one with older settings in force.
        left = ended + RIGHT_SECONDS - time.monotonic()
        wait_until(lambda: set(fleet.shown) == {number}, "each has the last value", left)
        if reject:
            writer.write(valid=False)
        state = "rejected" if reject else "current", index
        is_right = partial(everywhere, cluster, {f"p{n}": state for n in range(len(fleet.shown))})
        wait_until(is_right, "the list is right", ended + RIGHT_SECONDS - time.monotonic())
        seconds = time.monotonic() - ended
        if hold:
            time.sleep(max(0, RIGHT_SECONDS - seconds))
            if not is_right():
                raise NotInTime(f"the list is no longer right after {RIGHT_SECONDS:g} s")
    return seconds


def execute(cluster: Cluster, options: argparse.Namespace) -> int:
    """Run all faults, print the result, and return the number of wrong values."""
    dice, writer, times = Random(options.seed), Writer(cluster, options.seed), []
    writer.write(valid=True)
    fleet = Fleet(cluster, options.processes)
    wait_until(lambda: all(fleet.shown), "all processes have started")
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(writer.run)
        try:
            for name, fault, is_last in faults(cluster, options.kills, dice):
                time.sleep(dice.uniform(0.5, 1.5))
                fault()
                cluster.wait_ready()
                reject = dice.random() < 0.3 and name != "restart of all"
                times.append(judge(cluster, fleet, writer, reject=reject, hold=is_last))
                print(f"{name}: right after {times[-1]:.1f} s", flush=True)
        finally:
            writer.stopping.set()
        writing.result()
    judge(cluster, fleet, writer, reject=False, hold=False)
    fleet.ending.value = True
    wait_until(partial(everywhere, cluster, {}), "all processes have said goodbye")
    print(
        f"{options.processes} processes, {writer.number} changes ({writer.invalid} invalid),"
        f" {sum(fleet.changes):,} callbacks; each process has the last value",
        f"right after a fault: median {sorted(times)[len(times) // 2]:.1f} s, at most"
        f" {max(times):.1f} s",
        f"{sum(fleet.wrong)} invalid, older or half-changed values",
        sep="\n",
    )
    return sum(fleet.wrong)


def main() -> int:
    """Run the program."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--processes", type=int, default=100)
    parser.add_argument("--kills", type=int, default=20, help="of the leader")
    parser.add_argument("--seed", type=int, default=Random().randrange(10**6))
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)
    with tempfile.TemporaryDirectory(prefix="kvorum-settings-") as directory:
        cluster = Cluster(Path(directory))
        try:
            cluster.start_all()
            return 1 if execute(cluster, options) else 0
        finally:
            cluster.kill_all()


if __name__ == "__main__":
    sys.exit(main())
