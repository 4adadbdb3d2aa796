"""Rollouts on three nodes with access control, and on real instances with live settings or exec.

The part "bad" tries each kind of bad change with the steps 1,25%. Exactly one instance may see it,
and no client of Consul. A change that fails only on the whole fleet must be reverted.

The part "good" rolls out good changes while leaders are killed, and instances that were not chosen
stop and start. Each rollout must end, its keys must be written once and together, and each chosen
process must get one callback. At most one rollout in twenty may be withdrawn.
"""

import argparse
import sys
import tempfile
import time
from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random
from threading import Event, Thread
from typing import Any
from uuid import uuid4

import requests

import kvorum
from tests.support import disturbances, rollout_fleet
from tests.support.cluster import REQUEST_SECONDS, Cluster, wait_until
from tests.support.live_shop import ACL, MANAGEMENT
from tests.support.rollout_fleet import BAKE_SECONDS, WORKERS

SETTINGS = ACL | {"KVORUM_ACL_DEFAULT_POLICY": "deny"}
ACTIVE = "trying", "confirming"
END_SECONDS = 180.0
"""A rollout that takes longer counts as active for ever."""
REASONS = {
    "model": "rejected the change",
    "callback": "rejected the change",
    "unhealthy": "turned unhealthy",
    "late": "turned unhealthy",
    "hang": "the health check hangs",
    "crash": "fell silent",
    "fleet": "failed after the keys were written",
    "crash-loop": "fell silent",
}
"""For each kind of bad change, a part of the reason with which its rollout must end."""
EXEC_REASONS = {kind: REASONS[kind] for kind in list(REASONS)[2:]} | {"crash": "exited with code 1"}


# --- The workload


@dataclass
class Attempt:
    """One rollout.

    :ivar number: the new value of the keys ``number`` and ``twin``.
    :ivar shown: the last document of the rollout.
    :ivar began: on the monotonic clock, like ``ended``.
    """

    number: int
    fault: str
    shown: dict[str, Any]
    began: float
    ended: float = 0.0


class Shop:
    """A prefix with its instances and a client of Consul. It has one rollout at a time.

    :param style: see :func:`rollout_fleet.started`.
    :ivar read: each pair of ``number`` and ``twin`` that the blocking queries have returned.
    """

    def __init__(self, cluster: Cluster, stack: ExitStack, size: int, style: str) -> None:
        name, self.style = uuid4().hex[:8], style
        self.prefix, self._urls = f"{name}/", [node.url for node in cluster.nodes]
        self.attempts: list[Attempt] = []
        self.read: set[tuple[int, int]] = set()
        self.stored = self.restarts = 0
        self.admin = stack.enter_context(kvorum.Client(self._urls, MANAGEMENT, environ={}))
        wait_until(lambda: self._call("GET", "settings?prefix=a", MANAGEMENT), "history begins")
        self.admin.put_all([(key, value, 0) for key, value in self._keys(0, "none").items()])
        self._reader, self._writer = self._token("read"), self._token("write")
        Random(name).shuffle(self._urls)
        environ = {"KVORUM_HTTP_ADDR": ",".join(self._urls), "KVORUM_HTTP_TOKEN": self._reader}
        self.fleet = stack.enter_context(
            rollout_fleet.started(cluster.directory / name, self.prefix, size, style, environ)
        )
        self._closed = Event()
        stack.callback(self._closed.set)
        Thread(target=self._watch, daemon=True).start()

    def begin(self, fault: str, bake_seconds: int = BAKE_SECONDS) -> Attempt:
        """Begin a rollout when all instances run the stored keys, and the cluster knows them.

        :param fault: ``none``, a key of :data:`REASONS`, or the reason for a fault of the caller.
        """
        number, once = len(self.attempts) + 1, uuid4().hex
        keys = self._keys(number, fault).items()
        listed = [{"Key": key, "New": b64encode(value.encode()).decode()} for key, value in keys]
        body = {"Prefix": self.prefix, "Keys": listed, "Steps": ["1", "25%"]}

        def post(**more: object) -> Any:
            return self._call("POST", "rollouts", self._writer, body | more, once)

        self.settle()
        size = len(self.fleet.names)
        wait_until(lambda: post(DryRun=True).get("Instances") == size, "all instances report")
        shown = wait_until(lambda: post(Bake=f"{bake_seconds}s"), "a rollout begins")
        self.attempts.append(Attempt(number, fault, shown, time.monotonic()))
        return self.attempts[-1]

    def finish(self, attempt: Attempt, meanwhile: Callable[[], object] = lambda: None) -> None:
        """Wait for the end of a rollout.

        :param meanwhile: called after each look at the active rollout.
        """
        path = f"rollouts/{attempt.shown['ID']}"
        while attempt.shown["State"] in ACTIVE and time.monotonic() < attempt.began + END_SECONDS:
            time.sleep(0.5)
            if shown := self._call("GET", path, self._reader):
                attempt.shown = shown
                if shown["State"] in ACTIVE:
                    meanwhile()
        attempt.ended = time.monotonic()
        assert attempt.shown["State"] not in ACTIVE, f"it stays active: {attempt.shown}"
        self.stored = attempt.number if attempt.shown["State"] == "done" else self.stored

    def settle(self) -> None:
        """Start what has stopped, and wait until all processes run the stored keys."""
        self.fleet.tell("start", *self.fleet.names)
        what = f"all of {self.prefix} run change {self.stored}"
        wait_until(lambda: self.fleet.all_run(self.stored), what, END_SECONDS)

    def healthy(self) -> int:
        """The number of instances that the cluster lists as healthy."""
        found = self._call("GET", f"clients?prefix={self.prefix}", self._reader)
        return sum(one["Healthy"] for one in found.get("Clients", []))

    def _keys(self, number: int, fault: str) -> dict[str, str]:
        values = {"number": number, "twin": number, "fault": fault}
        return {self.prefix + key: str(value) for key, value in values.items()}

    def _token(self, right: str) -> str:
        rules = f'key_prefix "{self.prefix}" {{ policy = "{right}" }}'
        policy = self.admin.call("PUT", "/v1/acl/policy", {"Name": uuid4().hex, "Rules": rules})
        token = self.admin.call("PUT", "/v1/acl/token", {"Policies": [{"ID": policy["ID"]}]})
        return str(token["SecretID"])

    def _call(self, method: str, path: str, token: str, body: Any = None, once: str = "") -> Any:
        """The JSON of the first node that succeeds, or else an empty dictionary."""
        headers = {"X-Consul-Token": token, "Idempotency-Key": once or None}
        for url in self._urls:
            with suppress(requests.RequestException):
                given: Any = {"json": body, "headers": headers}
                if found := requests.request(method, f"{url}/v1/{path}", timeout=30, **given):
                    return found.json()
        return {}

    def _watch(self) -> None:
        """Follow the keys as a client of Consul does."""
        index = 0
        while not self._closed.wait(0.01 if index else 0.2):
            wait_seconds = REQUEST_SECONDS / 2
            path = f"kv/{self.prefix}?recurse&index={index}&wait={wait_seconds:.0f}s"
            found = self._call("GET", path, self._reader)
            index = max((one["ModifyIndex"] for one in found), default=0)
            if values := {one["Key"]: b64decode(one["Value"]) for one in found}:
                number, twin = (int(values[self.prefix + key]) for key in ("number", "twin"))
                self.read.add((number, twin))


def try_bad(shop: Shop, faults: Sequence[str]) -> None:
    """Roll out one bad change after the other."""
    for fault in faults:
        shop.settle()
        # An instance that has crashed is listed as lost for an hour.
        wait_until(lambda: shop.healthy() >= len(shop.fleet.names) - 1, "they are healthy")
        if shop.style == "workers":
            time.sleep(3)  # an instance is chosen first only after a successful check
        if fault == "crash":
            shop.fleet.tell("leave", *shop.fleet.names)
        shop.finish(shop.begin(fault))
    shop.settle()


def try_good(shop: Shop, count: int, dice: Random | None) -> None:
    """Roll out good changes.

    :param dice: None if no instance shall stop.
    """
    for _ in range(count):
        attempt = shop.begin("none", bake_seconds=2)
        shop.finish(attempt, Churn(shop, attempt, dice) if dice else lambda: None)
    shop.settle()


# --- The faults


@dataclass
class Churn:
    """Each call may stop an instance that was not chosen, or start it again."""

    shop: Shop
    attempt: Attempt
    dice: Random
    stopped: str = ""

    def __call__(self) -> None:
        """Take a turn."""
        fleet = self.shop.fleet
        if self.dice.random() > 0.3:
            return
        if self.stopped:
            fleet.tell("start", self.stopped)
            self.stopped = ""
            return
        self.stopped = self.dice.choice(sorted({*fleet.names} - {*self.attempt.shown["Instances"]}))
        fleet.tell("stop", self.stopped)
        self.shop.restarts += 1


def kill_leaders(cluster: Cluster, work: Sequence[Future[None]], dice: Random) -> list[float]:
    """Kill leaders until some work is done, and return the moments on the monotonic clock."""
    moments = []
    while wait(work, dice.uniform(2, 9)).not_done:
        leader = cluster.leader()
        moments.append(time.monotonic())
        disturbances.kill(leader, dice)
        cluster.wait_ready()
    return moments


# --- The checks


def violations(shop: Shop) -> list[str]:
    """What went wrong in the rollouts of a shop, which have all ended."""
    found = list(_wrong_keys(shop))
    for attempt in shop.attempts:
        check = _wrong_with_good if attempt.fault == "none" else _wrong_with_bad
        found += [f"{attempt.fault}: {text}: {attempt.shown}" for text in check(shop, attempt)]
    return found


def _wrong_keys(shop: Shop) -> Iterator[str]:
    """The history and the client of Consul may show only what the rollouts say they wrote."""
    expected, stored = [0], 0
    for attempt in shop.attempts:
        if attempt.shown["State"] == "done":
            expected.append(stored := attempt.number)
        elif attempt.shown["Index"]:
            expected += [attempt.number, stored]
    history = [
        [int(one.new.value or -1) for one in change.keys if one.new and "fault" not in one.key]
        for change in shop.admin.changes(shop.prefix)
        if change.keys
    ]
    if history[::-1] != [[number, number] for number in expected]:
        yield f"the history has the values {history[::-1]}, and not {expected}"
    wait_until(lambda: (stored, stored) in shop.read, "the client of Consul has the last value")
    if wrong := shop.read - {(number, number) for number in expected}:
        yield f"the client of Consul has read {wrong}"
    listed = shop.admin.call("GET", f"/v1/rollouts?prefix={shop.prefix}&limit=1000")["Rollouts"]
    if listed[::-1] != [one.shown for one in shop.attempts]:
        yield f"the list has other rollouts: {listed}"


def _wrong_with_bad(shop: Shop, attempt: Attempt) -> Iterator[str]:
    shown, events = attempt.shown, [e for e in shop.fleet.events() if e.number == attempt.number]
    is_exec = shop.style == "exec" and not shown["Instances"][0].startswith(WORKERS)
    reason = (EXEC_REASONS if is_exec else REASONS).get(attempt.fault, attempt.fault)
    if shown["State"] != "withdrawn" or reason not in shown["Reason"]:
        yield f"it was not withdrawn with {reason!r}"
    if bool(shown["Index"]) != (attempt.fault == "fleet"):
        yield "its keys were written" if shown["Index"] else "its keys were never written"
    names = sorted({one.name for one in events})
    if attempt.fault != "fleet" and not (len(names) == 1 and names == shown["Instances"]):
        yield f"the change was seen by {names}"
    if attempt.fault == "crash-loop" and len({e.pid for e in events if e.slot[-1] == "3"}) < 2:
        yield "no restarted process got the change"


def _wrong_with_good(shop: Shop, attempt: Attempt) -> Iterator[str]:
    if attempt.shown["State"] != "done":
        return
    counts, moved_on = Counter[rollout_fleet.Event](), set()
    for one in shop.fleet.events():
        if one.number > attempt.number:
            moved_on.add(one.pid)  # it returns to this change if a later one is withdrawn
        elif (one.what, one.number) == ("changes", attempt.number) and one.pid not in moved_on:
            counts[one] += 1
    if twice := [one.slot for one, count in counts.items() if count > 1]:
        yield f"{twice} got several callbacks"
    chosen = {slot for slot in shop.fleet.slots if slot[:-2] in attempt.shown["Instances"]}
    if missed := chosen - {one.slot for one in counts}:
        yield f"{missed} got no callback"


# --- The parts


def bad_part(cluster: Cluster, options: argparse.Namespace, dice: Random) -> list[str]:
    """Each shop tries each kind once. One more shop has ``kvorum exec``."""
    styles = [("workers", "library")[number % 2] for number in range(options.times)] + ["exec"]
    with ExitStack() as stack, ThreadPoolExecutor(len(styles)) as pool:
        shops, work = [Shop(cluster, stack, 20, style) for style in styles], []
        for shop in shops:
            shop.settle()
        for shop in shops:
            # The crash loop is last, because its dead processes take part in rollouts for 15 s.
            *kinds, last = EXEC_REASONS if shop.style == "exec" else REASONS
            work.append(pool.submit(try_bad, shop, [*dice.sample(kinds, len(kinds)), last]))
        found = _judge(shops, work)
    for kind in REASONS:
        tried = [(shop, one) for shop in shops for one in shop.attempts if one.fault == kind]
        firsts = [(shop.style, one.shown["Instances"][0]) for shop, one in tried]
        on_workers = sum(name.startswith(WORKERS) for _, name in firsts)
        on_exec = sum(style == "exec" and not name.startswith(WORKERS) for style, name in firsts)
        seconds = sorted(one.ended - one.began for _, one in tried) or [0]
        print(
            f"{kind}: {len(tried)} rollouts ({on_workers} began on the four workers, {on_exec} on"
            f" exec) ended after {seconds[0]:.0f} to {seconds[-1]:.0f} s"
        )
    return found


def good_part(cluster: Cluster, options: argparse.Namespace, dice: Random) -> list[str]:
    """Several shops share the rollouts."""
    lanes = min(options.shops, options.rollouts)
    with ExitStack() as stack, ThreadPoolExecutor(lanes) as pool:
        shops = [Shop(cluster, stack, options.instances, "library") for _ in range(lanes)]
        counts = [len(range(number, options.rollouts, lanes)) for number in range(lanes)]
        for shop in shops:
            shop.settle()
        work = [
            pool.submit(try_good, shop, count, Random(dice.random()))
            for shop, count in zip(shops, counts, strict=True)
        ]
        kills = kill_leaders(cluster, work, dice)
        found = _judge(shops, work)
    attempts = [one for shop in shops for one in shop.attempts]
    withdrawn = [one.shown for one in attempts if one.shown["State"] == "withdrawn"]
    seconds = sorted(one.ended - one.began for one in attempts)
    lived = sum(any(one.began < kill < one.ended for kill in kills) for one in attempts)
    print(
        f"{len(attempts)} rollouts took {seconds[len(seconds) // 2]:.0f} s in the median, and at"
        f" most {seconds[-1]:.0f} s; {len(withdrawn)} were withdrawn",
        *(f"  rollout {one['ID']} of {one['Prefix']}: {one['Reason']}" for one in withdrawn),
        f"{len(kills)} leaders were killed, and {lived} rollouts lived through a kill;"
        f" instances stopped and started {sum(shop.restarts for shop in shops)} times",
        sep="\n",
    )
    return found + ["too many were withdrawn"] * (len(withdrawn) > max(1, len(attempts) // 20))


def _judge(shops: Sequence[Shop], work: Sequence[Future[None]]) -> list[str]:
    """Wait for the work of each shop, and return its error or its violations."""
    found = []
    for shop, one in zip(shops, work, strict=True):
        found += [repr(error)] if (error := one.exception()) else violations(shop)
    return found


@contextmanager
def _nodes(kept: Path | None) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory(prefix="kvorum-rollouts-") as directory:
        (kept or Path(directory)).mkdir(parents=True, exist_ok=kept is None)
        cluster = Cluster(kept or Path(directory), settings=SETTINGS)
        cluster.token = MANAGEMENT
        try:
            cluster.start_all()
            yield cluster
        finally:
            cluster.kill_all()


def main() -> int:
    """Run the program."""
    parts = {"bad": bad_part, "good": good_part}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", choices=parts, help="by default both")
    parser.add_argument("--times", type=int, default=5, help="for each kind of bad change")
    parser.add_argument("--rollouts", type=int, default=100, help="good ones")
    parser.add_argument("--shops", type=int, default=12, help="good rollouts at the same time")
    parser.add_argument("--instances", type=int, default=5, help="in each good rollout")
    parser.add_argument("--keep", type=Path, help="a new directory for the logs and journals")
    parser.add_argument("--seed", type=int, default=Random().randrange(10**6))
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)
    count = 0
    with _nodes(options.keep) as cluster:
        for name in [options.part] if options.part else parts:
            began = time.monotonic()
            found = parts[name](cluster, options, Random(options.seed))
            seconds, count = time.monotonic() - began, count + len(found)
            print(
                *found, f"{name}: {len(found)} violations in {seconds:.0f} s", sep="\n", flush=True
            )
    return 1 if count else 0


if __name__ == "__main__":
    sys.exit(main())
