"""Tracking of pending linearizable reads (dissertation, section 6.4).

A read first waits for a read index from the leader, and then for the local state machine to apply
that index. Concurrent reads share one request. Requests are idempotent, so they're retried until
the deadline.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import count

from raft.core.ready import ReadState
from raft.errors import ApplyTimeout, NotLeader, RaftError, ReadRejected

DoneCallback = Callable[[int | RaftError], None]
Narrow = Callable[[int], int]

ALLOW_LEASE_FLAG = 1 << 62
"""A request ID bit that allows the leader to rely on its lease instead of a heartbeat round."""


@dataclass(slots=True)
class Read:
    """A pending linearizable read.

    :ivar on_done: the completion callback, which receives the applied index or an error.
    :ivar deadline: when the read times out, in event loop time.
    :ivar lease: whether the leader may rely on its lease instead of a heartbeat round.
    :ivar always_forward: whether to contact the leader even if forwarding is disabled.
    :ivar narrow: maps the read index to the last entry that can affect this read.
    :ivar attempts: the number of attempts, including the current one.
    """

    on_done: DoneCallback
    deadline: float
    lease: bool = False
    always_forward: bool = False
    narrow: Narrow | None = None
    attempts: int = 1


class Reads:
    """A node's pending reads. All methods run on the event loop thread.

    :param retry_after: the initial retry interval in seconds. It grows linearly with each attempt
        to accommodate high-latency networks.
    """

    def __init__(self, retry_after: float) -> None:
        self._retry_seconds = retry_after
        self._new: list[Read] = []
        self._in_flight: dict[int, tuple[float, list[Read]]] = {}
        self._confirmed: list[tuple[int, int, Read]] = []  # a heap by read index
        self._order = count()  # breaks ties in the heap, since reads aren't comparable
        self._held: deque[Read] = deque()

    @property
    def waiting(self) -> int:
        """The number of pending reads."""
        return (
            len(self._new)
            + len(self._held)
            + len(self._confirmed)
            + sum(len(reads) for _, reads in self._in_flight.values())
        )

    @property
    def is_waiting_for_apply(self) -> bool:
        """Whether any read is waiting for its read index to be applied."""
        return bool(self._confirmed)

    @property
    def has_new(self) -> bool:
        """Whether any reads still need a ReadIndex request."""
        return bool(self._new)

    def add(self, read: Read) -> None:
        """Queue a read for the next ReadIndex request."""
        self._new.append(read)

    def request_index(self, send_request: Callable[[int], None], context: int, now: float) -> None:
        """Send one ReadIndex request for all new reads, or hold them if there's no leader.

        :param send_request: sends a request with the given ID, or raises :class:`NotLeader`.
        :param context: a unique request ID.
        """
        if all(read.lease for read in self._new):
            context |= ALLOW_LEASE_FLAG
        try:
            send_request(context)
        except NotLeader:
            self._held.extend(self._new)
        else:
            self._in_flight[context] = (now, self._new)
        self._new = []

    def reject(self, error: RaftError) -> None:
        """Fail the queued reads with ``error``, except those that are always forwarded."""
        rejected = [read for read in self._new if not read.always_forward]
        self._new = [read for read in self._new if read.always_forward]
        for read in rejected:
            read.on_done(error)

    def requeue_held(self) -> None:
        """Requeue the reads that were waiting for a leader."""
        self._new.extend(self._held)
        self._held.clear()

    def on_response(self, state: ReadState, applied: int) -> None:
        """Handle a ReadIndex result, holding the reads for a retry if it was rejected."""
        _, reads = self._in_flight.pop(state.context, (0.0, []))
        if state.index == 0:
            self._held.extend(reads)
            return
        for read in reads:
            self.grant(read, state.index, applied)

    def grant(self, read: Read, index: int, applied: int) -> None:
        """Serve a read as soon as the state machine has applied ``index``.

        :param applied: the index of the last applied entry.
        """
        if index > applied and read.narrow is not None:
            index = read.narrow(index)
        if index <= applied:
            read.on_done(applied)
        else:
            heappush(self._confirmed, (index, next(self._order), read))

    def applied(self, index: int) -> None:
        """Serve the reads that waited for the state machine to apply ``index``."""
        while self._confirmed and self._confirmed[0][0] <= index:
            heappop(self._confirmed)[2].on_done(index)

    def expire(self, now: float) -> None:
        """Fail reads whose deadline has passed, and retry those that the leader left unanswered."""
        for context, (sent_at, reads) in tuple(self._in_flight.items()):
            if now - sent_at >= self._retry_seconds * max(
                (read.attempts for read in reads), default=1
            ):
                del self._in_flight[context]
                self._held.extend(reads)
                for read in reads:
                    read.attempts += 1
        for context, (sent_at, reads) in tuple(self._in_flight.items()):
            expired = [read for read in reads if read.deadline <= now]
            if expired:
                self._in_flight[context] = sent_at, [read for read in reads if read.deadline > now]
                for read in expired:
                    read.on_done(ReadRejected("no leader confirmed the read in time"))
        for read in [read for read in self._held if read.deadline <= now]:
            read.on_done(NotLeader())
        self._held = deque(read for read in self._held if read.deadline > now)
        apply_timeouts = [item for item in self._confirmed if item[2].deadline <= now]
        if apply_timeouts:
            self._confirmed = sorted(item for item in self._confirmed if item[2].deadline > now)
            for _, _, read in apply_timeouts:
                read.on_done(ApplyTimeout())

    def stop(self) -> None:
        """Fail all pending reads at shutdown."""
        pending_reads = [
            *self._new,
            *self._held,
            *(item[2] for item in self._confirmed),
            *(read for _, reads in self._in_flight.values() for read in reads),
        ]
        self._new = []
        self._confirmed = []
        self._held.clear()
        self._in_flight.clear()
        for read in pending_reads:
            read.on_done(ReadRejected("the node is stopping"))
