"""A cluster in virtual time, and the feed through which one process sees it."""

import math
import random
from collections import deque
from collections.abc import Callable
from dataclasses import replace

from kvorum.errors import ClientError
from kvorum.live.planning.events import KeysChanged
from kvorum.live.prefixes import Snapshot

PREFIX = "s/"
SERIAL = f"{PREFIX}serial"
"""A key that the application ignores. It numbers the writes, even across a restore."""


class Cluster:
    """The stored keys, and the faults that affect reading them.

    :ivar history: each revision that the cluster still has.
    :ivar written_at: the time of each write, by serial number.
    :ivar stream: the changes on their way to the process, or None if it has no working watch.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self.id = "first"
        self.index = 0
        self.history: list[Snapshot] = []
        self.written_at: list[float] = []
        self.stream: deque[Snapshot] | None = None
        self.is_down = False
        self.is_stream_stalled = False
        self.is_next_read_stale = False
        self.is_trimmed = False
        self._clock = clock

    @property
    def latest(self) -> Snapshot:
        """The current keys."""
        return replace(self.history[-1], index=self.index)

    def write(self, values: dict[str, bytes] | None) -> None:
        """Change some keys, or delete them all by mistake if ``values`` is None."""
        keys = {}
        if values is not None:
            keys = {**self.history[-1].keys, **values} if self.history else dict(values)
            keys[SERIAL] = b"%d" % len(self.written_at)
            self.written_at.append(self._clock())
        self.index += 1
        self.history.append(Snapshot(self.id, self.index, self.index, keys))
        if self.stream is not None:
            self.stream.append(self.history[-1])

    def restore(self, position: int, *, is_replaced: bool) -> None:
        """Go back to an old disk image, possibly as a new cluster."""
        self.id += "+" * is_replaced
        self.history = [replace(it, cluster=self.id) for it in self.history[: position + 1]]
        self.index = self.history[-1].index
        self.stream = None

    def read_at(self, index: int) -> Snapshot:
        """Return the keys at an earlier index."""
        earlier = [it for it in self.history if it.revision <= index]
        if self.is_down or self.is_trimmed or not earlier:
            raise ClientError("unavailable")
        return replace(earlier[-1], index=index)


class VirtualFeed:
    """Has the interface of :class:`kvorum.live.feed.Feed`.

    :param spend: lets the time pass that a request takes.
    :ivar delivered: the last keys that the process was given.
    :ivar has_failed: whether the last read failed.
    """

    def __init__(
        self,
        cluster: Cluster,
        rng: random.Random,
        clock: Callable[[], float],
        spend: Callable[[float], None],
    ) -> None:
        self.read_at = -math.inf
        self.delivered = cluster.latest
        self.has_read_stale = self.has_failed = False
        self._cluster = cluster
        self._random = rng
        self._clock = clock
        self._spend = spend

    @property
    def has_news(self) -> bool:
        """Whether a change has arrived, or the watch has broken."""
        cluster = self._cluster
        if self.read_at < math.inf or cluster.is_stream_stalled:
            return False
        return cluster.stream is None or bool(cluster.stream)

    def read(self, *, is_canary: bool) -> Snapshot | None:
        """Return the keys, which are old if they come from a lagging node."""
        cluster = self._cluster
        self._spend((3 if is_canary else 10) if cluster.is_down else 0.01)
        self.has_failed = cluster.is_down
        if cluster.is_down:
            self.avoid_node()
            return None
        if cluster.is_next_read_stale:
            cluster.is_next_read_stale, self.has_read_stale = False, True
            return self._random.choice(cluster.history)
        self.delivered = replace(cluster.latest, is_confirmed=True)
        return self.delivered

    def follow(self, start: Snapshot) -> None:
        """Start a stream, unless there already is one."""
        if self.read_at < math.inf:
            self.read_at = math.inf
            history = self._cluster.history
            self._cluster.stream = deque(it for it in history if it.revision > start.index)

    def take(self, **_options: bool) -> KeysChanged | None:
        """Return the next change, or sometimes all that are waiting."""
        if not self.has_news:
            return None
        if (stream := self._cluster.stream) is None:
            self.avoid_node()
            return None
        taken = [stream.popleft() for _ in range(self._random.choice([1, len(stream)]))]
        if not taken[-1].keys:  # only a read can tell whether that was on purpose
            self.avoid_node()
            return None
        self.delivered = max(self.delivered, taken[-1], key=lambda it: it.revision)
        return KeysChanged(taken[-1], has_skipped=len(taken) > 1)

    def avoid_node(self) -> None:
        """Reconnect after a random delay."""
        self.reconnect(self._random.uniform(0, 5))

    def reconnect(self, delay_seconds: float = 0) -> None:
        """Close the stream."""
        self._cluster.stream = None
        self.read_at = self._clock() + delay_seconds

    def back_off(self) -> None:
        """Let an exception out of the driver's loop, which only calls this while it handles one."""
        raise  # noqa: PLE0704 - see the docstring
