"""A process's connection to the cluster: read all keys, stream their changes, and reconnect.

Rereading on every connection recovers from restores, replaced clusters, permission changes, and
gaps in the history.
"""

import logging
import math
import time
from collections.abc import Callable

from kvorum.errors import ClientError
from kvorum.history.watch import Watch
from kvorum.live.backlog import Backlog, BacklogEnded
from kvorum.live.planning.events import KeysChanged
from kvorum.live.prefixes import Snapshot
from kvorum.live.remote import Remote
from kvorum.live.reports import Reporter
from kvorum.transport.jitter import jitter

_BACKOFF_FACTOR_MAX = 5

log = logging.getLogger("kvorum")


class Feed:
    """The source of a run's keys. It's disconnected, about to follow a read, or streaming.

    :param arrived: called from another thread when the stream has news.
    :param set_cut_off: called with ``is_cut_off`` when contact is lost or regained.
    :ivar url: the node that's being watched, or an empty string while reads are failing.
    :ivar confirmed_at: the monotonic time at which a node last confirmed the keys.
    :ivar read_at: when to :meth:`read` in order to connect, or infinity while connected.
    :ivar preloaded: the keys loaded at startup, which the first connection reuses.
    """

    def __init__(
        self,
        remote: Remote,
        reporter: Reporter,
        backoff_seconds: float,
        *,
        arrived: Callable[[], None],
        set_cut_off: Callable[..., None],
    ) -> None:
        self.url = ""
        self.confirmed_at = -math.inf
        self.read_at = -math.inf
        self.preloaded: Snapshot | None = None
        self._remote = remote
        self._reporter = reporter
        self._on_arrival = arrived
        self._set_cut_off = set_cut_off
        self._first_backoff_seconds = self._backoff_seconds = backoff_seconds
        self._start: Snapshot | None = None
        self._watch: Watch | None = None
        self._backlog: Backlog | None = None
        self._has_had_event = False
        self._was_denied: bool | None = None  # None while reads succeed
        self._is_closed = False

    @property
    def has_news(self) -> bool:
        """Whether :meth:`take` has anything to do."""
        return self._start is not None or (self._backlog is not None and self._backlog.has_news)

    def read(self, *, is_canary: bool) -> Snapshot | None:
        """Return the current keys, or else disconnect and return None."""
        try:
            # Hung nodes must not keep a canary from falling back on time.
            return self.preloaded or self._remote.read(fail_fast=is_canary)
        except ClientError as error:
            self._fail(error)
            return None

    def follow(self, start: Snapshot) -> None:
        """Stream the changes after a read, beginning with the next :meth:`take`."""
        self.confirmed_at = time.monotonic()
        if self._watch is not None:
            return
        self._start, self.read_at = start, math.inf
        self.url = self._remote.node.url
        if self._was_denied is not None:
            # Use the same level as the failure, so that any log shows both or neither.
            log.warning("reconnected, watching %s for changes again", self._remote.prefixes)
        self._was_denied = None

    def take(self, *, is_canary: bool) -> KeysChanged | None:
        """Return the next change, if that's what the news is. This doesn't block."""
        if self._start is not None:
            self._open(self._start, is_canary=is_canary)
        if self._backlog is None or not self._backlog.has_news:
            return None
        try:
            change = self._backlog.take()
        except (BacklogEnded, ClientError):
            self.back_off()
            return None
        self.confirmed_at = time.monotonic()
        if self._has_had_event:  # the initial heartbeat doesn't prove recovery
            self._backoff_seconds = self._first_backoff_seconds
        self._has_had_event = True
        return change

    def avoid_node(self) -> None:
        """Give up on the node that answered the last read, because it's lagging."""
        node = self._remote.node
        error = ClientError(f"{node.url} returned data older than the settings already loaded")
        node.avoid(node.url)
        self._fail(error)

    def reconnect(self, delay_seconds: float = 0) -> None:
        """Disconnect, and schedule the read that starts a new connection."""
        watch, self._watch = self._watch, None
        self._start = self._backlog = self.preloaded = None
        self.read_at = time.monotonic() + delay_seconds
        if watch is not None:
            watch.close()

    def back_off(self) -> None:
        """Reconnect after a random delay, so that a failed node's clients don't come at once."""
        self.reconnect(jitter(0, self._backoff_seconds))
        longest_seconds = _BACKOFF_FACTOR_MAX * self._first_backoff_seconds
        self._backoff_seconds = min(2 * self._backoff_seconds, longest_seconds)

    def close(self) -> None:
        """End the stream for good. Thread-safe."""
        self._is_closed = True
        if (watch := self._watch) is not None:
            watch.close()

    def after_fork(self) -> None:
        """Leave the stream to the parent."""
        watch, self._watch = self._watch, None
        if watch is not None:
            watch.detach_after_fork()

    def _open(self, start: Snapshot, *, is_canary: bool) -> None:
        # The application has been offered the keys by now, so they no longer count as stale.
        self._set_cut_off(is_cut_off=False)
        if self.preloaded is None:
            self._reporter.wake()  # a node that has restarted has lost the reports
        self._start = self.preloaded = None
        self._has_had_event = False
        watch = self._watch = self._remote.watch(start, self._reporter.id)

        def on_connect(url: str) -> None:
            if self._watch is watch:
                self.url = url

        if not self._is_closed:
            events = self._remote.follow(
                watch, on_connect, self._reporter.wake, fail_fast=is_canary
            )
            self._backlog = Backlog(self._remote.prefixes, start, events, self._on_arrival)

    def _fail(self, error: ClientError) -> None:
        was_connecting = self._watch is None
        self.back_off()
        if not was_connecting or self._is_closed:  # closing also fails a read
            return
        self.url = ""  # nothing would notice if that node failed now
        self._set_cut_off(is_cut_off=True)
        # Warn once per outage, and again if it changes to or from a permission error.
        if self._was_denied != (error.status == 403):
            self._was_denied = error.status == 403
            prefixes = self._remote.prefixes
            log.warning("failed to read %s, keeping the current settings: %s", prefixes, error)
