"""One seed's random writes, restarts, outages, and rollouts, with a check after each."""

import random
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

import kvorum
from kvorum.live import backlog
from tests.support.closed_port import CLOSED_ADDRESS
from tests.support.polling import WaitTimeout, wait_until
from tests.support.relay import Relay
from tests.tools.live import children, oracle
from tests.tools.live.children import Child
from tests.tools.live.instance import Instance
from tests.tools.live.oracle import Changes, Store
from tests.tools.live.programs import Exec, Program, Sidecar

STEPS = 14
_TIMINGS = kvorum.Timings(60, 60, cache_delay_seconds=0, shutdown_seconds=30, backoff_seconds=0.02)


class Violation(Exception):
    """A process doesn't run what its class gives for the latest valid stored values."""


class Scenario:
    """An application with two instances. It needs a process of its own, since it registers.

    :ivar log: the steps so far.
    :ivar counts: how often each situation came up.
    """

    def __init__(self, seed: int, url: str, directory: Path, wait_seconds: float) -> None:
        self.log: list[str] = []
        self.counts = Counter[str]()
        self._random = rng = random.Random(seed)
        self._url = url
        self._root = f"seed-{seed}/"
        self._directory = directory / self._root
        self._wait_seconds = wait_seconds
        prefixes = [self._root + it for it in ("base/", "prod/")[: rng.randint(1, 2)]]
        cls = oracle.CLASSES[seed % len(oracle.CLASSES)]
        self._store = Store(cls, prefixes, allow_empty=rng.random() < 0.3)
        self._instances: list[Instance] = []
        self._workers: dict[str, Child] = {}
        self._programs: list[Program] = []
        self._canary_texts: list[oracle.Texts | None] = []
        self._emptied_slowly_at = -1
        self._cached: dict[str, Any] = {}
        self._canary_values: list[Any] = []
        self._is_cut_off = False
        self._unreported_exits: set[str] = set()
        self._stack = ExitStack()
        self._admin = self._stack.enter_context(kvorum.Client(url, environ={}, retry_seconds=60))
        # A relay for each host, since a spawned child finds its parent's settings by address.
        self._relays: dict[str, Relay] = {}

    def run(self) -> None:
        """Play the scenario, and raise :class:`Violation` at the first wrong result."""
        store = self._store
        self.log.append(f"{store.cls.__name__} on {store.prefixes}, {store.allow_empty=}")
        kvorum.register(handle_sigterm=False)
        with self._stack:
            self._write(store.repairs() | {f"{store.prefixes[0]}debug": "true"})
            for _ in range(STEPS):
                if len(self._instances) < 2:
                    self._start(f"host-{len(self.log)}")
                is_broken = not (store.history[-1] and oracle.is_reachable(store.history[-1]))
                weights: dict[Callable[[], None], float] = {
                    self._change: 8,
                    self._restart: 4,
                    self._outage: 2,
                    self._backlog: 1,
                    self._expire: 1,
                    self._empty_prefix: 1.5,
                    self._add_child: 1.5,
                    self._add_worker: 1.5 * (not is_broken and len(self._workers) < 2),
                    self._add_program: 1 * (not self._programs),
                    self._repair: 8 * is_broken,
                    self._rollout: 2 * (not is_broken),
                }
                (step,) = self._random.choices(list(weights), list(weights.values()))
                step()
                self._check()

    def _pick(self) -> Changes:
        """Choose one change, which may be a mistake."""
        rng, store = self._random, self._store
        prefix = rng.choice(store.prefixes)
        match rng.choices(["field", "foreign", "mistake", "delete"], [5, 3, 3, 4])[0]:
            case "delete" if store.keys:
                return {rng.choice(sorted(store.keys)): None}
            case "foreign":
                name = rng.choice(list(oracle.FOREIGN))
                return {prefix + name: rng.choice(list(oracle.FOREIGN[name]))}
            case "mistake":
                mistakes = [oracle.TYPO, oracle.TOO_LARGE, oracle.UNREACHABLE]
                return {f"{prefix}pool": rng.choice(mistakes)}
        name = rng.choice(store.fields)
        return {prefix + name: rng.choice(list(oracle.MEANINGS[name]))}

    def _write(self, changes: Changes) -> None:
        self.log.append(f"write {changes}")
        if any(self._store.keys.get(key) != text for key, text in changes.items()):
            self._admin.apply(self._root, changes)
            self._store.record({k: v for k, v in changes.items() if self._store.keys.get(k) != v})

    def _change(self) -> None:
        self._write(self._pick() | (self._pick() if self._random.random() < 0.3 else {}))

    def _repair(self) -> None:
        self._write(self._store.repairs())

    def _burst(self) -> None:
        for _ in range(self._random.randint(2, 5)):
            self._change()

    def _expire(self) -> None:
        """Give a key a TTL. It may be the last one in its prefix."""
        ((key, text),) = self._pick().items()
        text = text or self._store.keys[key]
        self.log.append(f"write {key}={text}, and let it expire")
        self._admin.put(key, text, ttl=1)
        wait_until(lambda: self._admin.get(key) is None, "the key expires")
        self._store.record({key: text})
        self._store.record({key: None})
        self.counts["expirations"] += 1

    def _empty_prefix(self) -> None:
        """Delete all of a prefix's keys, in one of the ways that a person or a script would."""
        prefix = self._random.choice(self._store.prefixes)
        keys: Changes = {key: None for key in sorted(self._store.keys) if key.startswith(prefix)}
        way = self._random.choice(["apply", "one by one", "recursively"])
        if not keys:
            return
        self.log.append(f"empty {prefix} ({way})")
        self.counts[f"prefixes emptied ({way})"] += 1
        if way == "apply":
            self._write(keys)
            return
        if way == "recursively":
            self._admin.delete_tree(prefix)
            self._store.record(keys, is_wipe=len(keys) > 1)
            if len(keys) > 1:
                return
        else:
            for key in keys:
                self._admin.delete(key)
                self._store.record({key: None})
            self._emptied_slowly_at = len(self._store.texts)
        path = f"/v1/settings?prefix={prefix}"
        self._await(lambda: "Expired" in self._admin.call("GET", path), "the last key stays")

    def _backlog(self) -> None:
        """Make changes pile up behind a slow callback."""
        self.log.append("block the callbacks")
        for instance in self._instances:
            instance.resume.clear()
        self._repair()
        self._write({f"{self._store.prefixes[-1]}pool": "20"})
        self._burst()
        time.sleep(backlog.LAG_SECONDS_MAX + 0.1)
        self.log.append("release the callbacks")
        for instance in self._instances:
            instance.resume.set()
        self.counts["backlogs"] += 1

    def _outage(self) -> None:
        """Cut the application off from a cluster that keeps changing."""
        self.log.append("cut off the application")
        self._set_cut_off(is_cut_off=True)
        for instance in self._instances:
            self._await(lambda it=instance: it.settings.source != "cluster", "a wrong source")
        if self._random.random() < 0.5:
            self._restart()
        self._burst()
        for instance in self._instances:
            self._require(instance, [instance.held])
        self.log.append("reconnect the application")
        self._set_cut_off(is_cut_off=False)
        self.counts["outages"] += 1

    def _set_cut_off(self, *, is_cut_off: bool) -> None:
        self._is_cut_off = is_cut_off
        for relay in self._relays.values():
            relay.redirect_to(self._target)

    @property
    def _target(self) -> str:
        return CLOSED_ADDRESS if self._is_cut_off else self._url

    def _add_child(self) -> None:
        """Start a child, usually by forking, since a new interpreter costs more than a seed."""
        (method,) = self._random.choices(["fork", "spawn", "forkserver"], [18, 1, 1])
        for instance in self._instances[-1:]:
            self._start_child(instance, method)

    def _start_child(self, instance: Instance, method: str) -> None:
        self.log.append(f"{method} a child of {instance.name}")
        load = (lambda: instance.settings) if method == "fork" else self._loader(instance.name)
        instance.children.append(Child(method, load))
        self.counts[f"children by {method}"] += 1

    def _add_worker(self) -> None:
        """Start the child of an unregistered parent, which either stays or exits."""
        if self._store.is_misnamed():  # a new host would refuse to start
            return
        parent, method = self._random.choices(
            [
                (children.supervise, "spawn"),
                (children.launch, "fork"),
                (children.launch, "spawn"),
                (children.launch, "forkserver"),
            ],
            [3, 4, 0.5, 0.5],
        )[0]
        name = f"worker-{len(self.log)}"
        self.log.append(f"{parent.__name__} {name} by {method}")
        load = partial(_load, self._store, name, self._url, self._directory)
        self._workers[name] = worker = Child(method, load, parent)
        self._stack.callback(worker.stop)
        if parent is children.launch:
            worker.reap_parent()
        self.counts[f"workers of parents that {parent.__name__}"] += 1

    def _add_program(self) -> None:
        """Start ``kvorum exec`` or a sidecar."""
        kind = self._random.choice([Exec, Sidecar])
        if kind.predict(self._store.texts[-1]) is not None:
            self._programs.append(program := kind(self._store, self._url, self._directory))
            self._stack.callback(program.stop)
            self.log.append(f"start {program.name}")
            self.counts[f"starts of {program.name}"] += 1
            wait_until(lambda: program.current() is not None, "it starts", children.START_SECONDS)

    def _loader(self, name: str) -> Callable[[], kvorum.Settings[Any]]:
        if name not in self._relays:
            self._relays[name] = Relay(self._target)
        return partial(_load, self._store, name, self._relays[name].address, self._directory)

    def _restart(self) -> None:
        """Replace an instance, on its own host or a new one."""
        name = f"host-{len(self.log)}"
        if self._instances:
            old = self._instances.pop(self._random.randrange(len(self._instances)))
            self.log.append(f"stop {old.name}")
            old.stop()
            self._cached[old.name] = old.held
            if self._is_cut_off:
                self._unreported_exits.add(old.name)
            name = self._random.choice([name, old.name])
        self._start(name)

    def _start(self, name: str) -> None:
        store = self._store
        self.log.append(f"start {name}")
        try:
            settings = self._loader(name)()
        except (kvorum.Invalid, kvorum.ClientError) as error:
            is_invalid = not store.history[-1] or store.is_misnamed()
            has_reason = is_invalid if isinstance(error, kvorum.Invalid) else self._is_cut_off
            # The code never changes, so nothing may keep a host from starting again.
            if name in self._cached or not has_reason:
                raise Violation(f"{name} refuses to start: {error}") from None
            self.counts["refused starts"] += 1
            return
        self._instances.append(instance := Instance(name, settings, store))
        self._stack.callback(instance.stop)
        self.counts[f"starts from {settings.source}"] += 1
        expected = self._cached.get(name) if self._is_cut_off else store.latest_valid()
        if instance.held != expected:
            raise Violation(f"{name} starts with {instance.held!r}, not {expected!r}")

    def _rollout(self) -> None:
        """Check the canary of a rollout, and then abort or promote it."""
        if not self._instances:
            return
        store, changes = self._store, self._pick()
        while (value := store.build(changes)) == store.history[-1]:
            changes = self._pick()
        for instance in self._instances:
            if not instance.children:
                self._start_child(instance, "fork")
        self.log.append(f"roll out {changes}")
        try:
            rollout = self._admin.apply(self._root, changes, steps=[1], bake="1h", confirm="1s")
        except kvorum.Conflict:  # there's no instance, or one has failed
            return
        self._canary_values.append(value)
        self._canary_texts.append(texts := store.merge(changes))

        def canaries() -> list[Instance]:
            return [it for it in self._instances if it.settings.source == "trial"]

        def has_ended() -> bool:
            return not self._admin.rollout(rollout.id).is_active

        def is_on_program() -> bool:
            return any(it.current() == it.predict(texts) for it in self._programs)

        is_good = bool(value and oracle.is_reachable(value))
        is_good |= any(it.held == value for it in self._instances)
        if is_good:
            self._await(lambda: canaries() or is_on_program() or has_ended(), "there's no canary")
        else:
            self._await(lambda: has_ended() or is_on_program(), "a canary accepts bad values")
            self.counts["rejected canary values"] += has_ended()
        if is_good and (chosen := canaries()):
            for instance in self._instances:
                self._require(instance, [value if instance in chosen else instance.held], has_ended)
            self.counts["canaries"] += 1
        self.counts["canaries among programs"] += is_on_program()
        is_good &= all(it.predict(texts) is not None for it in self._programs)
        should_promote = self._random.random() < 0.5 and is_good
        self.log.append("promote it" if should_promote else "abort it")
        with suppress(kvorum.Conflict):
            (self._admin.promote if should_promote else self._admin.abort)(rollout.id)
        wait_until(has_ended, "the rollout ends")
        self._record_outcome(self._admin.rollout(rollout.id), changes)

    def _record_outcome(self, rollout: kvorum.Rollout, changes: Changes) -> None:
        """Note what a rollout wrote. A promotion must last, unless an instance seems to crash."""
        if not rollout.index:
            return
        previous = {key: self._store.keys.get(key) for key in changes}
        self._store.record(changes)
        self.counts["promotions"] += 1
        self.log.append(f"the rollout is {rollout.state}: {rollout.summary}")
        # The cluster can't tell a crash from an exit that it never heard about.
        cause = rollout.cause
        is_silent = cause and cause.failure == "silent" and cause.instance in self._unreported_exits
        if rollout.state == "withdrawn" and is_silent:
            self._store.record(previous)
            self.counts["reverts after unreported exits"] += 1

    def _check(self) -> None:
        """Wait for every process to settle on the right values."""
        store = self._store
        query = "&".join(f"prefix={prefix}" for prefix in store.prefixes)
        revision = self._admin.call("GET", f"/v1/settings?{query}")["Revision"]
        for instance in self._instances:
            self._await(
                lambda it=instance: (
                    it.has_seen(revision) and it.settings.source not in {"trial", "stale"}
                ),
                f"{instance.name} doesn't receive revision {revision}",
            )
            self._require(instance, instance.expected())
            instance.confirm()
            for value in instance.applied:
                if value not in (*store.history, *self._canary_values):
                    raise Violation(f"{instance.name} ran {value!r}, which was never stored")
            self.counts[f"checks of {'valid' if store.history[-1] else 'invalid'} keys"] += 1
        expected = store.latest_valid()
        for name, worker in self._workers.items():
            problem = f"{name}'s callback doesn't get {expected!r}"
            self._await(lambda it=worker: it.applied() == expected, problem)
            self._await(lambda it=worker: it.read() == expected, f"{name} lacks {expected!r}")
        for program in self._programs:
            self._check_program(program)

    def _check_program(self, program: Program) -> None:
        texts = self._store.texts
        allowed = program.valid_history()[-1:]
        if program.predict(texts[-1]) is None and self._emptied_slowly_at > program.position:
            # A program doesn't look for valid keys in what may be a script's wipe.
            allowed = [program.current() or {}, *program.valid_history(program.position)]
        else:
            program.position = len(texts)
        try:
            self._await(lambda: program.current() in allowed, "")
        except Violation:
            raise Violation(f"{program.name} has {program.current()}, not {allowed}") from None
        known = [*program.valid_history(), *map(program.predict, self._canary_texts)]
        for loaded in program.loads():
            if loaded not in known:
                raise Violation(f"{program.name} loaded {loaded}, which was never stored")
        self.counts[f"checks of {program.name}"] += 1

    def _require(
        self, instance: Instance, values: list[Any], excuse: Callable[[], bool] = bool
    ) -> None:
        try:
            self._await(lambda: instance.runs(values) or excuse(), "")
        except Violation:
            raise Violation(f"{instance.name} has {instance.views()}, not {values}") from None

    def _await(self, condition: Callable[[], object], problem: str) -> None:
        try:
            wait_until(condition, problem, self._wait_seconds)
        except WaitTimeout:
            raise Violation(problem) from None


def _load(store: Store, name: str, address: str, directory: Path) -> kvorum.Settings[Any]:
    return kvorum.settings(
        store.cls,
        store.prefixes,
        name=name,
        client=kvorum.Client(address, environ={}),
        allow_empty=store.allow_empty,
        copy_dir=directory / name,
        timings=_TIMINGS,
    )
