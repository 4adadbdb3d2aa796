"""Expires *lock delays*, which keep a lock from being acquired right after a session loses it.

Each node times a delay on its own monotonic clock, starting when it applies the entry that began
the delay. When a client tries to acquire the lock after the delay has elapsed, the leader first
appends an entry that removes the delay. This makes delays accurate to the millisecond while keeping
the state machine independent of any clock.

The leader also sweeps expired delays once a second, to clean up locks that are never requested
again.
"""

import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

from kvorum.errors import KvorumError
from raft.runtime.server import RaftServer
from service.agent.tasks.leader_loop import repeat_on_leader
from service.domain.codec import decode, encode, stamp
from service.domain.commands import EndLockDelay
from service.domain.effects import effects
from service.errors import StateUnreadable
from service.store.changes import Changes, Timer, TimerKind
from service.store.machine import KvMachine
from service.store.reader import Reader
from service.store.rows import sessions as rows
from service.store.rows.sessions import LockDelay

SWEEP_SECONDS = 1.0
DELAY_NS_MAX = 60 * 10**9
"""Longer delays are capped, as in Consul, because there's no way to cancel one."""


class LockDelays:
    """The lock delay timers. All methods but :meth:`publish` run on the event loop.

    An ended session's keys share one timer, and their names stay on disk, since there can be any
    number of them.

    :param machine: the open state machine. Its stored delays start over, so restarting a node can
        lengthen a delay but never shorten it.
    :param now_ns: a monotonic clock, in nanoseconds.
    """

    def __init__(
        self, machine: KvMachine, state: Reader, now_ns: Callable[[], int] = time.monotonic_ns
    ) -> None:
        self._machine = machine
        self._state = state
        self._restores = machine.restores
        self._now_ns = now_ns
        self._ends_ns: dict[LockDelay, int] = {}
        self._applied: deque[tuple[int, Iterable[Timer]]] = deque([(now_ns(), machine.timers())])

    def publish(self, changes: Changes) -> None:
        """Queue new timers. Called on the apply thread, before any client gets a result."""
        if self._machine.restores != self._restores:
            self._restores = self._machine.restores
            self._applied.append((self._now_ns(), self._machine.timers()))
        elif changes.timers:
            self._applied.append((self._now_ns(), changes.timers))

    def expiries_for(self, commands: Sequence[bytes]) -> list[bytes]:
        """Return commands that remove expired delays from the keys that ``commands`` lock.

        The leader must append them ahead of ``commands``.

        :param commands: the proposed commands, without the leader's timestamp.
        """
        self._start_timers()
        if not self._ends_ns:
            return []
        keys = dict.fromkeys(key for data in commands for key in _locked_keys(data))
        if not keys:
            return []
        try:
            delays, _ = self._state.tables(lambda it: {key: rows.delay_of(it, key) for key in keys})
        except StateUnreadable:
            return []  # the delays last until the next sweep
        return self._expiry_commands(delays)

    async def run(self, server: RaftServer) -> None:
        """Sweep expired delays once a second while this node is the leader, until canceled."""
        await repeat_on_leader(
            server,
            partial(self._sweep, server),
            purpose="remove expired lock delays",
            interval_seconds=SWEEP_SECONDS,
            prepare=self._forget_removed,  # otherwise a follower's timers would pile up
        )

    async def _sweep(self, server: RaftServer) -> None:
        if not any(map(self._has_expired, self._ends_ns)):
            return
        start = b""
        while page := self._state.tables(partial(rows.delayed_keys, start=start))[0]:
            if commands := self._expiry_commands(page):
                await server.propose(commands)
            start = max(page) + b"\0"

    def _expiry_commands(self, delays: Mapping[bytes, LockDelay | None]) -> list[bytes]:
        return [
            encode(EndLockDelay(key, delay.since_index))
            for key, delay in delays.items()
            if delay is not None and self._has_expired(delay)
        ]

    def _has_expired(self, delay: LockDelay) -> bool:
        # A delay reaches the disk just before its timer starts, so an unknown one is running.
        return delay in self._ends_ns and self._ends_ns[delay] <= self._now_ns()

    def _start_timers(self) -> None:
        while self._applied:
            applied_ns, timers = self._applied.popleft()
            for kind, _, index, duration_ns in timers:
                if kind is TimerKind.LOCK_DELAY and duration_ns:
                    end_ns = applied_ns + min(duration_ns, DELAY_NS_MAX)
                    self._ends_ns.setdefault(LockDelay(index, duration_ns), end_ns)

    def _forget_removed(self) -> None:
        self._start_timers()
        if expired := set(filter(self._has_expired, self._ends_ns)):
            for delay in expired.difference(self._state.tables(rows.delays)[0]):
                del self._ends_ns[delay]


def _locked_keys(data: bytes) -> Sequence[bytes]:
    """Return the keys that a proposed command locks, or none if it can't be decoded."""
    try:
        # decode() expects the leader's timestamp, so add a placeholder.
        _, command = decode(stamp(data, 0))
    except KvorumError:
        return ()
    return effects(command).locks
