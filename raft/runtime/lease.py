"""Leader leases, which allow reads without a quorum round trip (dissertation, section 6.4.1).

A follower withholds its vote for at least the ``lease_ms`` in each heartbeat. Once a quorum
acknowledges a heartbeat round, no other node can be elected until that long after the round was
*sent*. This assumes that clock drift stays within ``lease_drift_percent``. The leader uses a clock
that keeps running during system suspend, but a hypervisor can stop that one too, so leases are off
by default.

A lease read is linearizable as long as :meth:`Lease.is_held` returns True after the request arrives
and before the state is read. A pause between those steps is harmless, since the read can only see
newer state.
"""

import time
from collections import deque
from collections.abc import Callable

Clock = Callable[[], int]
Publish = Callable[[int, int], None]

ROUNDS_MAX = 64
"""How many heartbeat send times to retain. Dropping one can only shorten the lease."""

# On systems other than Linux, the monotonic clock continues while the machine is suspended.
_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def boot_time_ns() -> int:
    """Return monotonic time in nanoseconds, including time spent suspended."""
    return time.clock_gettime_ns(_CLOCK)


def ignore_lease(_end_ns: int, _commit: int) -> None:
    """Do nothing. This is the default :data:`Publish` callback."""


class Lease:
    """A leader lease: a period during which no other node can be elected.

    :param length_ns: returns the lease duration, measured from when heartbeats are sent, or 0 if
        leases are off.
    :param publish: called with the expiry time and commit index; see :meth:`publish`.
    """

    def __init__(
        self,
        length_ns: Callable[[], int],
        clock: Clock = boot_time_ns,
        publish: Publish = ignore_lease,
    ) -> None:
        self._length_ns = length_ns
        self._clock = clock
        self._publish = publish
        self._published_ns = 0
        self._term = 0
        self._round = 0
        self._sent: deque[tuple[int, int]] = deque(maxlen=ROUNDS_MAX)
        self._start_ns: int | None = None

    def sending(self, term: int, round_: int) -> None:
        """Record a heartbeat round's send time. Call this before passing it to the transport.

        :param round_: the latest round started in ``term``.
        """
        if term != self._term:
            self._term = term
            self._round = 0
            self._start_ns = None
            self._sent.clear()
        if round_ > self._round:
            self._round = round_
            self._sent.append((round_, self._clock()))

    def end_ns(self, term: int, round_: int) -> int:
        """Return the lease's expiry time in nanoseconds, or 0 if there's no lease.

        :param round_: the latest round acknowledged by a quorum in ``term``, or 0 if using a lease
            would be unsafe.
        """
        if term != self._term or not round_:
            return 0
        while self._sent and self._sent[0][0] <= round_:
            self._start_ns = self._sent.popleft()[1]
        length_ns = self._length_ns()
        return self._start_ns + length_ns if length_ns and self._start_ns is not None else 0

    def publish(self, term: int, round_: int, commit: int) -> None:
        """Report the expiry time and commit index. A lost lease is reported once, with expiry 0.

        Call this before every send. That ensures the published commit index covers every
        acknowledged write, and that the lease is revoked before TimeoutNow goes out.
        """
        end_ns = self.end_ns(term, round_)
        if end_ns or self._published_ns:
            self._published_ns = end_ns
            self._publish(end_ns, commit)

    def is_held(self, term: int, round_: int) -> bool:
        """Return whether the lease is currently valid. See :meth:`end_ns` for the arguments."""
        return self._clock() < self.end_ns(term, round_)


class PauseDetector:
    """A detector for process pauses, such as a VM suspend, during which no ticks occur.

    :param limit_ns: a gap between calls to :meth:`ended` counts as a pause if it exceeds this.
    """

    def __init__(self, limit_ns: int, clock: Clock = boot_time_ns) -> None:
        self._limit_ns = limit_ns
        self._clock = clock
        self._last_ns = clock()

    def ended(self) -> bool:
        """Return whether the process was paused since the last call.

        Call this on every tick and before handling messages.
        """
        before, self._last_ns = self._last_ns, self._clock()
        return self._last_ns - before > self._limit_ns
