"""Fans out changes to a web worker's ``/v1/watch`` streams.

Streams that see the same changes share a *feed*, whose greenlet reads and encodes each change once
and writes it to every socket. If a socket's buffer is full, the request's own greenlet finishes the
write and then hands the stream back. The feed serves that stream from its own cursor until it
catches up.
"""

import logging
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from sqlite3 import Connection
from typing import Any, NamedTuple

import gevent

from service.api.acl.resolver import permission_denied
from service.api.http.errors import ApiError
from service.api.reads.latch import Latch
from service.api.reads.queries import KEYS_TABLE, Query, Result, Source
from service.api.services import Services
from service.domain.acl.authorizer import Authorizer
from service.errors import BackendError, RequestRejected
from service.features.history import past, rows
from service.features.history.changes import Selection
from service.features.history.errors import HistoryError
from service.features.history.web import events
from service.features.history.web.events import Batch, Cursor
from service.features.history.web.queries import select
from service.process.logs import LOG_RATE_LIMIT
from service.store.reader import Reader
from service.worker.response import StreamWriter
from service.worker.spool import Spool

log = logging.getLogger(__name__)
log.addFilter(LOG_RATE_LIMIT)

HEARTBEAT_SECONDS = 5.0
STREAMS_PER_YIELD = 256
"""How many streams a feed writes to before yielding to other requests."""
_PARKED_SECONDS = 3600.0


class Topic(NamedTuple):
    """A stream's subscription. Streams with equal topics receive identical bytes.

    :param selection: the changes that the client can see. Must be hashable.
    :param exact: whether to preserve key bytes that aren't valid UTF-8.
    """

    prefixes: tuple[bytes, ...]
    selection: Selection
    exact: bool

    @classmethod
    def of(cls, authorizer: Authorizer, prefixes: tuple[bytes, ...], *, exact: bool) -> "Topic":
        """Build a client's topic for ``prefixes``, which must be sorted and disjoint."""
        parts = [select(authorizer, prefix) for prefix in prefixes]
        ranges = tuple(keys for part in parts for keys in part.ranges)
        folders = tuple(folder for part in parts for folder in part.folders)
        return cls(prefixes, parts[0]._replace(ranges=ranges, folders=folders), exact)


@dataclass(slots=True, eq=False, repr=False)
class Stream:
    """An open ``/v1/watch`` request.

    :param address: the client address.
    :param token: the token secret, or None if ACLs are disabled.
    :param authorizer: the token's permissions and accessor as of the last check.
    :param cursor: the position up to which events have been sent.
    :param writer: writes directly to the socket, or None if events must go through WSGI.
    :param reports: whether the client also sends status reports to ``/v1/clients``.
    :param ended: a latch that closes the stream when it's set or failed.
    :param unsent: data for the request's own greenlet to send. Empty if ``writer`` has buffered it,
        and None if nothing is pending.
    """

    topic: Topic
    address: str
    token: str | None
    authorizer: Authorizer
    cursor: Cursor
    writer: StreamWriter | None
    reports: bool
    ended: Latch[Any]
    unsent: bytes | Spool | None = None

    def offer(self, data: bytes | Spool) -> bool:
        """Send events without blocking, and return whether the socket accepted all of them."""
        if self.writer is not None and self.writer.offer(data):
            return True
        self.unsent = b"" if self.writer else data
        self.ended.interrupt()
        return False

    def drain(self) -> Iterator[bytes]:
        """Finish sending the events that did not fit into the socket, or yield them for WSGI."""
        if self.writer is not None:
            self.writer.drain()
        elif self.unsent:
            yield from [self.unsent] if isinstance(self.unsent, bytes) else self.unsent
        self.unsent = None


class Feeds:
    """A worker's open watch streams, grouped into one *feed* per set of visible changes.

    :ivar unreported: the streams whose clients send no status reports.
    """

    def __init__(self, shared: Services) -> None:
        self._shared = shared
        self.unreported: set[Stream] = set()
        self._feeds: dict[Topic, _Feed] = {}

    def serve(self, stream: Stream) -> Iterator[bytes]:
        """Send changes to a stream until it ends. Without direct socket access, yield the bytes.

        :raises Exception: the error with which the stream has ended.
        """
        blocking = self._shared.access.blocking
        if (feed := self._feeds.get(stream.topic)) is None:
            feed = self._feeds[stream.topic] = _Feed(self._shared, stream.topic)
            blocking.follow(feed)
            gevent.spawn(feed.run)
        feed.streams.add(stream)
        if not stream.reports:
            self.unreported.add(stream)
            blocking.arrived.set()
        try:
            feed.resume(stream)
            while not stream.ended.ready:
                stream.ended.wait(_PARKED_SECONDS)
                if stream.unsent is not None:
                    yield from stream.drain()
                    feed.resume(stream)
            stream.ended.wait(0)  # raises if the stream failed
        finally:
            feed.streams.remove(stream)
            self.unreported.discard(stream)
            if not feed.streams:
                blocking.unfollow(self._feeds.pop(stream.topic))
                feed.wake()  # lets its greenlet exit


class _Feed:
    """Reads each change once, and sends it to all watch streams that show the same keys.

    The *head* is the position of the streams that are up to date. Lagging streams are served only
    up to the head, so that they join the up-to-date ones even while changes keep coming.
    """

    def __init__(self, shared: Services, topic: Topic) -> None:
        self.streams: set[Stream] = set()
        self.ranges = topic.selection.ranges
        self.tables = [rows.PREFIX_CHANGES]
        if topic.selection.other_kinds:
            self.tables.append(rows.CLUSTER_CHANGES)
        self._access = shared.access
        self._topic = topic
        self._head = Cursor(-1)
        # Writable streams, by cursor. Closed streams are dropped on the next delivery.
        self._ready: dict[Cursor, list[Stream]] = {}
        self._dirty = True
        # Converts a Raft log index to the index that clients see. It's None while the head may be
        # missing changes, which disables fast-forwarding.
        self._offset: int | None = None
        self._is_idle = False
        self._wakeup: Latch[None] = Latch()

    def wake(self) -> None:
        """Signal the feed's greenlet to check for new changes. Never blocks."""
        if self._is_idle:
            self._fast_forward()
        self._dirty = True
        self._wakeup.interrupt()

    def resume(self, stream: Stream) -> None:
        """Mark a watch stream as ready to receive more events. Never blocks."""
        self._ready.setdefault(stream.cursor, []).append(stream)
        if stream.cursor.after > self._head.after:
            self.wake()
        elif stream.cursor != self._head or self._dirty:
            self._wakeup.interrupt()

    def run(self) -> None:
        """Serve the streams until the last one has ended."""
        heartbeat_at = _next_heartbeat()
        while self.streams:
            try:
                if time.monotonic() >= heartbeat_at:
                    heartbeat_at = _next_heartbeat()
                    self._send_heartbeats()
                if not self._step():
                    self._wait(heartbeat_at - time.monotonic())
            except Exception as error:
                is_bug = not isinstance(error, BackendError)
                log.warning("closing watch streams after an error: %s", error, exc_info=is_bug)
                self._ready.clear()
                self._dirty = True
                for stream in self.streams:
                    stream.ended.fail(RequestRejected("this node can't read its history"))
                self._wait(HEARTBEAT_SECONDS)

    def _wait(self, seconds: float) -> None:
        self._is_idle = True
        if self.streams:
            self._wakeup.wait(max(seconds, 0))
        self._is_idle = False

    def _step(self) -> bool:
        """Send one batch to the up-to-date streams, and one to the longest-waiting lagging streams.

        Return False if there was nothing to do.
        """
        if was_dirty := self._dirty:
            self._advance()
        lagging_cursor = next(
            (cursor for cursor in self._ready if cursor.after < self._head.after), None
        )
        if lagging_cursor is not None and (result := self._read(lagging_cursor, self._head.after)):
            self._deliver(lagging_cursor, result.found)
        return was_dirty or lagging_cursor is not None

    def _advance(self) -> None:
        """Read the next new changes, and send them to the streams that are up to date."""
        head = self._head
        reported_index = self._access.blocking.reported
        self._dirty = False
        self._offset = None
        has_subscribers = head in self._ready
        result = self._read(head if has_subscribers else None)
        if result is None or result.found.next != Cursor(result.index):
            self._dirty = True
        elif result.applied >= reported_index:  # otherwise we read an outdated state file
            self._offset = result.index - result.applied
        if result is not None:
            self._head = result.found.next
            if has_subscribers:
                self._deliver(head, result.found)

    def _fast_forward(self) -> None:
        """Advance the feed's cursor without a read if only unwatched keys have changed.

        Otherwise each quiet feed would have to search all changes of a busy cluster.
        """
        if self._dirty or self._offset is None:
            return
        head = Cursor(self._access.blocking.reported + self._offset)
        if head > self._head:
            if streams := self._ready.pop(self._head, None):
                self._ready.setdefault(head, []).extend(streams)
            self._head = head

    def _send_heartbeats(self) -> None:
        """Send a heartbeat to each ready stream, unless it is midway through a large change."""
        self._fast_forward()
        self._dirty = self._dirty or self._offset is None
        for cursor in [ready for ready in self._ready if not ready.key]:
            self._deliver(cursor, Batch(events.heartbeat(cursor.after), cursor))

    def _read(self, cursor: Cursor | None, until: int | None = None) -> Result | None:
        """Read the events after ``cursor`` from the history, in a thread.

        If these events are no longer kept, end the streams at this position and return None.

        :param cursor: None to get only the position at the end of the history.
        :param until: the last index to read; None for the end of the history.
        :returns: the batch as ``found``, and the end of the history as ``index``.
        """
        _, selection, exact = self._topic

        def batch(connection: Connection) -> tuple[int, bytes, Cursor]:
            if (current_index := past.current_index(connection)) < self._head.after:
                raise RequestRejected("this node's state was rolled back to an earlier index")
            if cursor is None:
                return current_index, b"", Cursor(current_index)
            end = current_index if until is None else until
            return current_index, *events.read(connection, selection, cursor, end, exact=exact)

        def read(_query: Query, state: Reader, _authorizer: Authorizer) -> Result:
            (current_index, data, next_cursor), applied = state.tables(batch)
            return Result(
                current_index,
                applied,
                found=Batch(events.spool_if_large(data, state.data_dir), next_cursor),
            )

        waiting = self._ready[cursor] if cursor else self.streams
        # Attribute the read to one of the waiting clients for fair scheduling.
        gevent.getcurrent().client = next((stream.address for stream in waiting), "")  # type: ignore[attr-defined]  # gevent allows further attributes
        try:
            return self._access.reads.local(Query(Source(read, KEYS_TABLE)))
        except HistoryError as error:
            for stream in self._ready.pop(cursor or self._head):
                stream.ended.fail(error)
            return None

    def _deliver(self, cursor: Cursor, batch: Batch) -> None:
        """Send a batch to the streams at a cursor, unless their permissions have changed."""
        data, next_cursor = batch
        is_allowed = self._build_permission_check()
        still_ready = []
        for number, stream in enumerate(self._ready.pop(cursor), 1):
            if number % STREAMS_PER_YIELD == 0:
                gevent.sleep(0)
            if stream.ended.ready:
                continue
            if not is_allowed(stream):
                stream.ended.fail(permission_denied())
                continue
            stream.cursor = next_cursor
            if not data or stream.offer(data):
                still_ready.append(stream)
        if still_ready:
            self._ready.setdefault(next_cursor, []).extend(still_ready)

    def _build_permission_check(self) -> Callable[[Stream], bool]:
        """Refresh the ACL cache and return a check that a stream's permissions are unchanged."""
        if self._access.permissions.enabled:
            self._access.resolver.resolve("")  # empties the resolver's cache if the ACL has changed
        return partial(self._is_allowed, {})

    def _is_allowed(self, allowed_by_token: dict[str, bool], stream: Stream) -> bool:
        token = stream.token
        enabled = self._access.permissions.enabled
        if token is None or not enabled:
            return token is None and not enabled
        if token not in allowed_by_token:
            allowed_by_token[token] = self._has_same_permissions(stream, token)
        return allowed_by_token[token]

    def _has_same_permissions(self, stream: Stream, token: str) -> bool:
        resolver = self._access.resolver
        cached = resolver.get_cached(token)
        try:
            authorizer = cached[0] if cached else resolver.resolve(token)
        except ApiError:
            return False
        prefixes, _, exact = self._topic
        if (
            authorizer is not stream.authorizer
            and Topic.of(authorizer, prefixes, exact=exact) != self._topic
        ):
            return False
        stream.authorizer = authorizer
        return True


def _next_heartbeat() -> float:
    """Return the monotonic time of the next heartbeat, rounded to coalesce wakeups."""
    due = time.monotonic() + HEARTBEAT_SECONDS
    return due - due % (HEARTBEAT_SECONDS / 25)
