"""One seed's writes, faults, and rollouts, against the real planner, driver, and switcher."""

import heapq
import itertools
import math
import random
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from kvorum import Invalid, Timings
from kvorum.formats.values import Keys
from kvorum.live import driver
from kvorum.live.application import Application
from kvorum.live.candidate import NO_LEASE, Candidate, Lease
from kvorum.live.prefixes import Prefixes, Snapshot
from kvorum.live.state import State
from kvorum.live.switch import SettingsSwitcher
from tests.support.planner.cluster import PREFIX, SERIAL, Cluster, VirtualFeed
from tests.support.planner.queue import AHEAD_MAX, TURN_SECONDS, VirtualQueue

KEY, OTHER = f"{PREFIX}size", f"{PREFIX}other"
TYPO, REFUSED = b"typo", b"refused"
QUIET_SECONDS, INTERVALS_MAX, LEASE_SECONDS = 1.0, 4, 30.0
_CALM_SECONDS = 120.0
_PHASES = 3
_MISTAKES_MAX = 4
"""With more in a row, a search may miss the valid write before them."""


class Program(Application[tuple[bytes, bytes]]):
    """An application with two settings, which may settle and take turns before a change."""

    def __init__(self, rng: random.Random, applying: Callable[[], None]) -> None:
        self.settles = rng.random() < 0.6
        self.turn_seconds = TURN_SECONDS if self.settles and rng.random() < 0.6 else None
        self.running = b"0", b""
        self._random = rng
        self._applying = applying

    def parse(self, keys: Keys) -> tuple[bytes, bytes]:
        """Reject a typo."""
        if keys.get("size") == TYPO:
            raise Invalid("size", "is a typo")
        return keys.get("size", b""), keys.get("other", b"")

    def apply(self, _old: tuple[bytes, bytes], new: tuple[bytes, bytes]) -> None:
        """Take some time, and refuse one value."""
        self._applying()
        if new[0] == REFUSED:
            raise Invalid("size", "doesn't work")
        self.running = new

    def debounce_intervals(self) -> list[float] | None:
        """Add a random delay to the first interval."""
        first = QUIET_SECONDS + self._random.uniform(0, 5)
        return [first, *[QUIET_SECONDS] * (INTERVALS_MAX - 1)] if self.settles else None


class Simulation:
    """A process that goes through bursts of random events, each followed by a calm period.

    :ivar log: what has happened so far.
    """

    def __init__(self, seed: int) -> None:
        self.log: list[str] = []
        self.now = 0.0
        self._random = rng = random.Random(seed)
        self._numbers = itertools.count(1)
        self._agenda: list[tuple[float, int, Callable[[], None]]] = []
        self._problems: list[str] = []
        self._cluster = cluster = Cluster(lambda: self.now)
        cluster.write({KEY: b"0"})
        self._program = Program(rng, self._on_callback)
        first = State(self._program.running, {"size": b"0"}, "cluster", cluster.latest)
        self._switch = SettingsSwitcher(Prefixes(PREFIX), self._program, first, None)
        self._feed = VirtualFeed(cluster, rng, lambda: self.now, self._spend)
        self._queue = VirtualQueue(cluster, rng, lambda: self.now, self._at)
        self._queued_serial = 0  # the process has been waiting with these keys, so it must get them
        self._tracker = SimpleNamespace(lease=NO_LEASE, index=0)
        self._rollout: Candidate | None = None
        self._promoted: tuple[Candidate, Snapshot] | None = None
        self._leased_until: dict[Candidate | None, float] = {}
        self._ever_promoted: set[Candidate] = set()
        self._refused_at = -1.0
        self._applied_serial = 0
        self._restored_at_serial: int | None = None
        self._doubtful_through = 0  # valid writes up to this serial number may have been missed
        self._busy_since = math.inf
        self._run = self._fake_run()

    def play(self) -> None:
        """Run the seed, and raise ``AssertionError`` if the process breaks a rule."""
        at = 0.0
        for _ in range(_PHASES):
            for _ in range(self._random.randint(1, 10)):
                at += self._random.choice([0.1, 0.1, 0.1, 0.7, 2, 6, 6, 40])
                self._at(at, self._disturb)
            self._at(at := at + self._random.choice([0.1, 40]), self._heal)
            self._at(at := at + _CALM_SECONDS, self._check_calm)
        self._at(at, lambda: setattr(self._run, "is_stopped", True))
        with patch.object(driver, "time", SimpleNamespace(monotonic=lambda: self.now)):
            driver.Driver(self._run, self._switch, [])._loop()
        assert not self._problems, self._problems[0]

    def _fake_run(self) -> Any:
        def ignore(*_arguments: object) -> None:
            pass

        context = SimpleNamespace(
            prefixes=Prefixes(PREFIX),
            application=self._program,
            timings=Timings(),
            cache=SimpleNamespace(store_after=ignore, forget=self._on_rewind),
            remote=SimpleNamespace(node=SimpleNamespace(url=""), read_from=self._read_past),
        )
        return SimpleNamespace(
            context=context,
            feed=self._feed,
            turns=self._queue,
            health=self._queue,
            rollout_tracker=self._tracker,
            reporter=SimpleNamespace(wake=ignore),
            wakeup=SimpleNamespace(clear=ignore, wait=self._wait),
            caught_up=SimpleNamespace(set=ignore),
            is_stopped=False,
            wants_retry=False,
        )

    # Time

    def _at(self, when: float, happen: Callable[[], None]) -> None:
        heapq.heappush(self._agenda, (when, next(self._numbers), happen))

    def _spend(self, seconds: float) -> None:
        end = self.now + seconds
        while self._agenda and self._agenda[0][0] <= end:
            self.now, _, happen = heapq.heappop(self._agenda)
            happen()
        self.now = end

    def _wait(self, seconds: float | None) -> None:
        """Sleep until the next event, since a spurious wakeup is harmless."""
        seconds = math.inf if seconds is None else seconds
        self._check_waiting()
        if self._switch.is_canary and not self._was_promoted(self._switch.candidate):
            until = self._leased_until[self._switch.candidate]
            self._require(self.now + seconds <= until + 1e-6, "it would outsleep its lease")
        self._spend(max(1e-9, min(seconds, self._agenda[0][0] - self.now)))

    # Events

    def _disturb(self) -> None:
        cluster = self._cluster
        takes_turns = self._program.turn_seconds is not None
        events: dict[str, tuple[float, Callable[[], object]]] = {
            "write": (8, lambda: cluster.write({KEY: self._new_value()})),
            "write another key": (2, lambda: cluster.write({OTHER: self._new_value()})),
            "write an unused key": (1, lambda: cluster.write({})),
            "revert": (1, lambda: cluster.write({KEY: self._program.running[0]})),
            "typo": (4, lambda: cluster.write({KEY: TYPO})),
            "write what the callback refuses": (1.5, lambda: cluster.write({KEY: REFUSED})),
            "wipe": (0.5, lambda: cluster.write(None)),
            "keep writing": (0.5, self._keep_writing),
            "outage": (1.5, self._toggle_outage),
            "break the watch": (2, lambda: setattr(cluster, "stream", None)),
            "stall the watch": (1, lambda: setattr(cluster, "is_stream_stalled", True)),
            "lagging node": (1, lambda: setattr(cluster, "is_next_read_stale", True)),
            "trim the history": (0.3, lambda: setattr(cluster, "is_trimmed", True)),
            "restore": (0.6, self._restore),
            "start or end a rollout": (4, self._step_rollout),
            "crash": (0.7, self._crash),
            "peers restart": (5 * takes_turns, self._queue.disturb),
            "become unhealthy": (
                0.3 * takes_turns,
                lambda: setattr(self._queue, "is_failing", True),
            ),
            "retry": (1, lambda: setattr(self._run, "wants_retry", True)),
        }
        (name,) = self._random.choices(list(events), [weight for weight, _ in events.values()])
        self.log.append(f"{self.now:.2f} {name}")
        cluster.index += self._random.choice([0, 0, 3])  # other prefixes' changes
        self._busy_since = min(self._busy_since, self.now)
        events[name][1]()

    def _crash(self) -> None:
        self._switch.reject_candidate(Invalid("", "crashed"))

    def _new_value(self) -> bytes:
        return b"%d" % next(self._numbers)

    def _keep_writing(self) -> None:
        for number in range(20):
            self._at(self.now + number * 0.6, lambda: self._cluster.write({KEY: self._new_value()}))

    def _toggle_outage(self) -> None:
        self._cluster.is_down = not self._cluster.is_down
        self._cluster.stream = None

    def _heal(self) -> None:
        self.log.append(f"{self.now:.2f} heal")
        cluster = self._cluster
        cluster.is_down = cluster.is_stream_stalled = cluster.is_trimmed = False
        cluster.is_next_read_stale = self._queue.is_failing = False

    def _restore(self) -> None:
        cluster, rng = self._cluster, self._random
        cluster.restore(rng.randrange(len(cluster.history)), is_replaced=rng.random() < 0.3)
        self._restored_at_serial = len(cluster.written_at)
        self._rollout = self._promoted = None

    def _step_rollout(self) -> None:
        cluster, rng = self._cluster, self._random
        cluster.index += 1
        ended, self._rollout = self._rollout, None
        if ended and self._program.turn_seconds and rng.random() < 0.6:
            self._queue.disturb()  # the other canaries have to go back too
            if rng.random() < 0.3:
                self._at(self.now + 8, self._crash)
        if ended is None:
            value = rng.choice([self._new_value()] * 4 + [TYPO, REFUSED])
            self._rollout = Candidate(str(cluster.index), cluster.index, {KEY: value})
            self._leased_until[self._rollout] = -math.inf
            self._at(self.now + rng.uniform(0, 2), lambda it=self._rollout: self._report(it))
        elif rng.random() < 0.5:
            self.log.append("  promote")
            cluster.write({KEY: ended.keys[KEY]})
            self._promoted = ended, cluster.history[-1]
            self._ever_promoted.add(ended)

    def _report(self, rollout: Candidate) -> None:
        """Renew the lease every few seconds, until the process has heard that the rollout ended."""
        if not self._cluster.is_down:
            if self._rollout is rollout:
                self._tracker.lease = Lease(rollout, self.now + LEASE_SECONDS)
                self._leased_until[rollout] = self.now + LEASE_SECONDS
            else:
                if self._tracker.lease.candidate is rollout:
                    self._tracker.lease = NO_LEASE
                return
        self._at(self.now + 4, lambda: self._report(rollout))

    def _read_past(self, _url: str, index: int) -> Snapshot:
        self._spend(0.01)
        if self._cluster.is_down or self._cluster.is_trimmed:
            self._doubtful_through = len(self._cluster.written_at)
        return self._cluster.read_at(index)

    # Rules

    def _require(self, holds: object, problem: str) -> None:
        if not holds:  # the switcher would take an exception for the application's
            self._problems.append(f"at {self.now:.2f}, {problem}")

    def _on_rewind(self) -> None:
        self.log.append(f"{self.now:.2f}   rewinds")
        self._require(self._restored_at_serial is not None, "it rewinds without a restore")

    def _on_callback(self) -> None:
        switch, state = self._switch, self._switch.state
        self.log.append(f"{self.now:.2f}   gets {state.value} from {state.source}")
        if self._program.turn_seconds is not None:
            self._check_turn()
        if state.source == "trial":
            candidate = switch.candidate
            self._require(self.now < self._leased_until[candidate], "it starts an expired canary")
            is_too_early = state.snapshot.index < candidate.base
            self._require(not is_too_early or self._restored_at_serial, "a canary has old keys")
        elif switch.status.trial:
            self._check_end_of_canary()
        elif self._restored_at_serial is None:
            self._check_plain_change(int(state.snapshot.keys[SERIAL]))
        self._spend(self._random.choice([0, 0, 0.5, 4]))
        self._refused_at = self.now if state.value[0] == REFUSED else -1

    def _was_promoted(self, candidate: Candidate | None) -> bool:
        """Return whether the process may run these values as stored ones until its turn."""
        # A direct write of the same values counts too.
        if any(it.keys.get(KEY) == candidate.keys[KEY] for it in self._cluster.history[1:]):
            self._ever_promoted.add(candidate)
        return self._program.turn_seconds is not None and candidate in self._ever_promoted

    def _check_waiting(self) -> None:
        queue, delivered = self._queue, self._feed.delivered
        if queue.request is None or queue.request.is_granted:
            return
        limit = AHEAD_MAX * TURN_SECONDS
        self._require(self.now <= queue.joined_at + limit + 1e-6, "it waits too long for a turn")
        if self.now == queue.joined_at and _is_good(delivered):
            self._queued_serial = int(delivered.keys[SERIAL])

    def _check_turn(self) -> None:
        """A restart needs a turn and the latest keys, unless canary values have to go."""
        switch, cluster = self._switch, self._cluster
        if self._refused_at == self.now:  # it's undoing a change
            return
        candidate = switch.candidate
        has_failed = candidate is not None and switch.problem_with(candidate)
        if switch.status.trial:
            is_expired = self.now >= self._leased_until[switch.status.candidate]
            if has_failed or is_expired:
                return
        self._require(self._queue.has_earned_turn, "it restarts out of turn")
        is_informed = not (cluster.is_down or self._feed.has_read_stale or self._feed.has_failed)
        is_steady = self._restored_at_serial is None and cluster.written_at[-1] < self.now - 0.1
        if is_informed and is_steady and _is_good(cluster.latest):
            is_latest = switch.state.snapshot.keys.get(SERIAL) == cluster.latest.keys[SERIAL]
            self._require(is_latest, "it starts with outdated keys")

    def _check_end_of_canary(self) -> None:
        """After a promotion, there's nothing to do, unless something else has gone wrong."""
        candidate = self._switch.candidate
        if self._promoted is None or self._promoted[0] is not candidate:
            return
        has_failed = self._switch.problem_with(candidate) or self._feed.has_read_stale
        if self._promoted[1] is self._cluster.history[-1] and not has_failed:
            is_expired = self.now >= self._leased_until[candidate]
            is_promoted = self._switch.state.value[0] == candidate.keys[KEY]
            self._require(is_expired or is_promoted, "it drops values that were promoted")

    def _check_plain_change(self, serial: int) -> None:
        self._require(serial >= self._applied_serial, "it goes back to an older revision")
        if self._switch.state.value[0] != REFUSED:
            self._applied_serial = serial
        newest = self._feed.delivered.keys.get(SERIAL)
        if self._program.settles and newest and not self._leased_until:
            quiet_seconds = self.now - self._cluster.written_at[int(newest)]
            is_out_of_patience = self._has_kept_changing(int(newest))
            is_settled = quiet_seconds >= QUIET_SECONDS or is_out_of_patience
            self._require(is_settled, "it restarts in the middle of a burst")

    def _has_kept_changing(self, serial: int) -> bool:
        """Return whether there were enough writes to use up the intervals."""
        times = self._cluster.written_at[: serial + 1]
        recent = [it for it in times if it >= self._busy_since]
        return len(recent) >= INTERVALS_MAX and self.now - recent[0] >= INTERVALS_MAX

    def _check_calm(self) -> None:
        """The process must have caught up, and must report a rejection if there is one."""
        cluster, status = self._cluster, self._switch.status
        self._require(status.newest.keys == cluster.latest.keys, "it lacks the newest keys")
        self._require(self._program.running == self._switch.state.value, "a callback was missed")
        self._require(self._queue.request is None, "it's still in the queue")
        is_plain = self._restored_at_serial is None and not self._leased_until
        if is_plain and not any(it.keys.get(KEY) == REFUSED for it in cluster.history):
            serial = int(status.stored.snapshot.keys[SERIAL])
            self._require(serial >= self._queued_serial, "waiting has cost it valid keys")
        self._queued_serial = 0
        if self._restored_at_serial is not None:
            self._doubtful_through, self._applied_serial = len(cluster.written_at), 0
        self._restored_at_serial, self._busy_since = None, math.inf
        self._feed.has_read_stale = False
        if (rollout := self._rollout) and not self._switch.problem_with(rollout):
            expected = rollout.keys[KEY], cluster.latest.keys.get(OTHER, b"")
            self._require(self._program.running == expected, "it lacks its canary values")
            return
        self._require(not self._switch.is_canary, "it keeps canary values")
        self._require(bool(status.rejected) != _is_good(cluster.latest), "its verdict is wrong")
        if (good := self._last_findable()) is not None:
            expected = good.keys.get(KEY, b""), good.keys.get(OTHER, b"")
            self._require(self._program.running == expected, f"it doesn't run {expected}")

    def _last_findable(self) -> Snapshot | None:
        """Return the last good revision, unless a documented limit may hide it."""
        recent = self._cluster.history[: -_MISTAKES_MAX - 2 : -1]
        mistakes = list(itertools.takewhile(lambda it: not _is_good(it), recent))
        if len(mistakes) == len(recent):
            return None
        good = recent[len(mistakes)]
        is_searchable = not self._program.settles or all(
            it.keys.get(KEY) == TYPO for it in mistakes
        )
        is_doubtful = int(good.keys[SERIAL]) < self._doubtful_through or not is_searchable
        return None if mistakes and is_doubtful else good


def _is_good(snapshot: Snapshot) -> bool:
    return bool(snapshot.keys) and snapshot.keys.get(KEY) not in {TYPO, REFUSED}
