"""Tracks the age of the local state, for ``?max_stale`` and ``X-Consul-LastContact``.

Heartbeats keep arriving while a node's disk hangs or it works through a backlog. Contact with the
leader therefore only counts once the node has applied every entry that it knew about at the time.
"""

from collections import deque

PENDING_MAX = 4096
"""How many contacts to remember. Forgetting one can only overstate the age."""


class Staleness:
    """Matches contacts with the leader against the applied index.

    :ivar current_at: the time of the latest contact that the state has caught up with, or 0.
    """

    def __init__(self) -> None:
        self.current_at = 0.0
        self._pending: deque[tuple[int, float]] = deque(maxlen=PENDING_MAX)

    def record_contact(self, index: int, at: float) -> None:
        """Record that ``index`` was the latest known log index at time ``at``, in seconds."""
        # The index can decrease when a new leader discards uncommitted entries.
        while self._pending and self._pending[-1][0] >= index:
            self._pending.pop()
        self._pending.append((index, at))

    def record_applied(self, index: int) -> None:
        """Advance :attr:`current_at`, given that the log is applied through ``index``."""
        while self._pending and self._pending[0][0] <= index:
            _, self.current_at = self._pending.popleft()
