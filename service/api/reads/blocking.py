"""Blocking queries, which wait until a result is newer than the client's ``?index``.

A request registers before its first read so that it can't miss a change. After applying each batch
of log entries, the agent reports what changed, and the worker reevaluates the affected queries.
Requests with the same query share one evaluation.

Key and session queries are only reevaluated if their own result may have changed. For example, a
listing ignores writes to keys that its token can't read. Other queries are reevaluated on any
change to their table, and all queries are reevaluated after reconnecting to the agent.

Every request returns immediately if the node switches state files, restores a snapshot, or shuts
down. If the node loses the leader, requests that need one fail (see
:mod:`service.api.reads.partition_alarm`).

Watch streams count toward the same limits (:meth:`BlockingQueries.stream`). Instead of a query they
have a *feed*, which reads the changes itself when notified (:meth:`BlockingQueries.follow`).
"""

import logging
import random
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import gevent
from gevent.event import Event
from gevent.lock import BoundedSemaphore

from service.api.acl.resolver import permission_denied
from service.api.http.errors import ApiError
from service.api.reads.consistency import Freshness
from service.api.reads.latch import Latch
from service.api.reads.partition_alarm import PartitionAlarm
from service.api.reads.queries import SESSIONS_TABLE, Query, Result, StateReads
from service.api.reads.subscriptions import Feed, Subscriptions
from service.errors import BackendError, StateUnreadable
from service.ipc.client import AgentClient
from service.ipc.protocol import Changed, NodeState
from service.process.logs import LOG_RATE_LIMIT
from service.process.open_files import max_connections
from service.settings.reloadable import ReloadableSettings
from service.store.changes import REPLACED
from service.store.reader import Reader
from service.store.rows import acl as acl_rows

log = logging.getLogger(__name__)
log.addFilter(LOG_RATE_LIMIT)

JITTER_FRACTION = 1 / 16
UNSUBSCRIBE_SECONDS = 10.0
RETRY_AFTER_SECONDS = 1
WAKE_BATCH_SIZE = 50
"""How many requests to wake before yielding to the event loop. A batch takes a few milliseconds."""
RETAINED_BYTES_MAX = 2 * 1024
"""The largest result that a request holds in memory while waiting. Larger ones are read again."""
_DISCARDED = object()
_STREAM_INDEX = -1
"""The sentinel index that identifies a waiter as a stream."""


@dataclass(slots=True, eq=False)
class _Waiter:
    """A waiting request.

    :ivar client: the client's address.
    :ivar response: wakes the request with a new result, or with None to use the latest known one.
    """

    index: int
    greenlet: Any
    client: str = ""
    response: Latch[Result] = field(default_factory=Latch)


@dataclass(slots=True, eq=False)
class _Group:
    """The requests waiting on one query, in arrival order. Empty groups are removed.

    :ivar dirty: the data has changed since the latest evaluation started, so another is needed.
    :ivar forced: the next evaluation wakes every request, even if its result isn't newer.
    :ivar evaluating: a greenlet is currently evaluating the query.
    """

    query: Query
    waiters: dict[_Waiter, None] = field(default_factory=dict)
    latest: Result | None = None
    dirty: bool = False
    forced: bool = False
    evaluating: bool = False


class BlockingQueries:
    """A worker's blocking queries and watch streams.

    ``blocking_queries_max`` limits how many requests can wait. If the OS allows fewer connections
    than ``connections_max``, they're also limited to 75% of the connections. At the limit, the
    client with the most waiting requests gets 429 errors, and its oldest requests return early to
    make room for other clients.

    :ivar alarm: detects when this node has lost contact with the leader.
    :ivar arrived: set when a request starts waiting, and cleared by the consumer.
    :ivar reported: the log index up to which watch streams have been notified.
    :ivar quitting: whether the worker is shutting down.
    """

    def __init__(
        self, backend: AgentClient, state: Reader, reads: StateReads, live: ReloadableSettings
    ) -> None:
        self._backend = backend
        self._state = state
        self._reads = reads
        self._live = live
        self.alarm = PartitionAlarm(backend)
        connections = max_connections(live.current.connections_max)
        self._capacity = (
            live.current.connections_max
            if connections == live.current.connections_max
            else connections * 3 // 4
        )
        self.reported = 0
        self._feeds: set[Feed] = set()
        self.arrived = Event()
        # Each token has its own groups, so that revoking it affects nobody else. Groups with equal
        # permissions still share their reads, in StateReads.
        self._groups: dict[Query, _Group] = {}
        self._waiters: dict[Any, _Waiter] = {}
        self._clients: dict[str, dict[_Waiter, None]] = {}  # the oldest request comes first
        self._subscribed = False
        self._subscriptions = Subscriptions(backend, reads)
        self._subscription_lock = BoundedSemaphore()
        self._generation = 0
        self.quitting = False
        backend.on_changed = self.changed

    @property
    def waiting(self) -> int:
        """The number of waiting requests."""
        return len(self._waiters)

    def queries(self) -> dict[tuple[Query, str], int]:
        """Map each waiting (query, client address) pair to the ``?index`` that the client sent."""
        return {
            (query, waiter.client): waiter.index
            for query, group in self._groups.items()
            for waiter in group.waiters
        }

    def wait(
        self,
        query: Query,
        index: int,
        wait_seconds: float,
        freshness: Freshness,
        *,
        needs_leader: bool = True,
    ) -> Result:
        """Block until the query's index exceeds ``index`` or ``wait_seconds`` elapse.

        :param freshness: the consistency of the initial read.
        :param needs_leader: if False, keep waiting even if the node loses the leader.
        :returns: the latest result, even if nothing has changed.
        :raises ApiError: if too many queries are waiting or permission is denied.
        :raises BackendError: if the initial read fails or the node loses the leader.
        """
        if self.quitting:
            return self._reads.read(query, **freshness._asdict())
        self.make_room()
        waiter = self._enter(index)
        group = self._register(query, waiter)
        try:
            self._subscribe()
            # From now on, the agent reports changes to the token's permissions.
            is_watched = self._subscriptions.update(query)
            initial = self._reads.read(query, **freshness._asdict())
            if query.is_newer_result(initial.index, index):
                return initial
            if not is_watched:
                # The token was unknown when we subscribed, so no keys are being watched. Its
                # creation doesn't trigger a notification, so reevaluate now to fix that.
                self._mark_dirty([group])
            initial = _drop_large_payload(initial)
            if needs_leader:
                self.alarm.subscribe(waiter.response.fail)
            waiter.response.wait(wait_seconds * (1 + random.random() * JITTER_FRACTION))  # noqa: S311 - jitter, not security
            latest = _newer(waiter.response.value or group.latest or initial, initial)
            if latest is waiter.response.value:
                return latest
            if query.source.single or latest.found is _DISCARDED:
                return self._reads.read(query, fresh=False)
            # Rereading a listing is expensive, and unnecessary since every change updates `latest`.
            self._reads.check_token(query)  # a token can expire without any change of the state
            return latest
        finally:
            self._unregister(group, waiter)
            self._leave(waiter)

    @contextmanager
    def stream(self) -> Iterator[Latch[Any]]:
        """Count the current streaming request toward the blocking query limit.

        Call :meth:`make_room` before starting the response.

        :returns: a latch that's set when the stream must end because the client disconnected,
            another client needs the slot, or the worker is shutting down. Waiting on it raises an
            error if the node loses the leader.
        :raises BackendError: if subscribing to the agent's change notifications fails.
        """
        waiter = self._enter(_STREAM_INDEX)
        try:
            self._subscribe()
            self.alarm.subscribe(waiter.response.fail)
            if self.quitting:
                waiter.response.set(None)
            yield waiter.response
        finally:
            waiter.response.set(None)
            self._leave(waiter)

    def follow(self, feed: Feed) -> None:
        """Call ``feed.wake()`` whenever the keys or tables that the feed watches change.

        This works only while at least one :meth:`stream` is open.
        """
        self._feeds.add(feed)
        self._subscriptions.add(feed)

    def unfollow(self, feed: Feed) -> None:
        """Unregister a feed that was passed to :meth:`follow`."""
        self._feeds.remove(feed)
        self._subscriptions.remove(feed)

    def make_room(self) -> None:
        """Free a slot, if none is left, by ending the busiest client's oldest request.

        :raises ApiError: if this request would make the current client the busiest.
        """
        capacity = min(self._live.current.blocking_queries_max, self._capacity)
        if len(self._waiters) < capacity:
            return
        client = getattr(gevent.getcurrent(), "client", "")
        busiest = max(self._clients, key=lambda other: len(self._clients[other]), default=client)
        waiting = self._clients.get(busiest, {})
        if len(waiting) <= len(self._clients.get(client, ())) + 1:
            text = f"Too many blocking queries: the limit is {capacity}."
            raise ApiError(429, text, (("Retry-After", str(RETRY_AFTER_SECONDS)),))
        oldest = next(iter(waiting))
        self._forget_client(oldest)
        oldest.response.set(None)

    def _enter(self, index: int) -> _Waiter:
        greenlet = gevent.getcurrent()
        waiter = self._waiters[greenlet] = _Waiter(index, greenlet, getattr(greenlet, "client", ""))
        self._clients.setdefault(waiter.client, {})[waiter] = None
        return waiter

    def _leave(self, waiter: _Waiter) -> None:
        self.alarm.unsubscribe(waiter.response.fail)
        del self._waiters[waiter.greenlet]
        self._forget_client(waiter)
        if not self._waiters and self._subscribed:
            gevent.spawn_later(UNSUBSCRIBE_SECONDS, self._unsubscribe)

    def _forget_client(self, waiter: _Waiter) -> None:
        waiting = self._clients.get(waiter.client)
        if waiting is None:
            return
        waiting.pop(waiter, None)
        if not waiting:
            del self._clients[waiter.client]

    def on_disconnect(self, greenlet: Any) -> None:
        """Wake the request in ``greenlet``, whose client disconnected. Never blocks.

        It still responds with the latest result, in case the connection is only half closed.
        """
        if waiter := self._waiters.get(greenlet):
            waiter.response.set(None)

    def reject_unchecked(self) -> None:
        """Deny all waiting requests that skipped authorization because ACLs were disabled."""
        rejection = permission_denied()
        for group in list(self._groups.values()):
            if group.query.token is None:
                for waiter in group.waiters:
                    waiter.response.fail(rejection)

    def permissions_changed(self) -> None:
        """Reevaluate every query that depends on permissions.

        Clients that lost access are denied, and those that gained access start watching more keys.
        """
        self._mark_dirty(group for group in self._groups.values() if group.query.token is not None)
        _wake(self._feeds)

    def release(self) -> None:
        """Complete all waiting requests for shutdown, and stop new ones from blocking."""
        self.quitting = True
        self._mark_dirty(self._groups.values(), forced=True)
        for waiter in self._waiters.values():
            if waiter.index == _STREAM_INDEX:
                waiter.response.set(None)

    # -- Agent callbacks --

    def changed(self, message: Changed) -> None:
        """Reevaluate the queries affected by a batch of applied entries. Never blocks."""
        if message.everything:
            self._mark_dirty(self._groups.values(), forced=REPLACED in message.tables)
            _wake(self._feeds)
        else:
            self._mark_touched(message)
        self.reported = message.index

    def _mark_touched(self, message: Changed) -> None:
        touched = self._subscriptions.touched(message.keys, message.prefixes)
        self._mark_dirty(self._groups[query] for query in touched if isinstance(query, Query))
        _wake(query for query in touched if not isinstance(query, Query))
        for table in message.tables:
            _wake(feed for feed in self._feeds if table in feed.tables)
            self._mark_dirty(
                group for group in self._groups.values() if group.query.source.table == table
            )
            if table == acl_rows.TABLE:
                self.permissions_changed()
        if message.sessions:
            names = {id_.encode() for id_ in message.sessions}
            self._mark_dirty(
                group for group in self._groups.values() if _depends_on_sessions(group.query, names)
            )

    def state_changed(self, state: NodeState) -> None:
        """Handle a node status update, such as a new state file. Never blocks."""
        self._subscriptions.renew()
        was_replaced = self._generation not in {0, state.generation}
        if state.generation != self._generation:
            self._generation = state.generation
            try:
                self._state.reopen()
            except StateUnreadable as error:
                # The next read tries again, and reports the error.
                log.warning("failed to open state file %d: %s", state.generation, error)
        if was_replaced or state.is_missing_data:
            self._mark_dirty(self._groups.values(), forced=True)
            _wake(self._feeds)

    def _mark_dirty(self, groups: Iterable[_Group], *, forced: bool = False) -> None:
        for group in list(groups):
            group.dirty = True
            group.forced = group.forced or forced
            if not group.evaluating:
                group.evaluating = True
                gevent.spawn(self._evaluate, group)

    def _evaluate(self, group: _Group) -> None:
        try:
            while group.dirty and group.waiters:
                forced = group.forced
                group.dirty = False
                group.forced = False
                # Charge the read to the first waiting client's concurrency limit.
                gevent.getcurrent().client = next(iter(group.waiters)).client  # type: ignore[attr-defined]  # greenlets allow custom attributes
                self._subscriptions.update(group.query)
                result = self._reads.local(group.query)
                group.latest = _drop_large_payload(result)
                self._respond(group, result, forced=forced)
        except ApiError as rejection:
            for waiter in group.waiters:
                waiter.response.fail(rejection)
        except Exception as error:  # noqa: BLE001 - after any error, the waiting requests must get a response
            log.warning("failed to evaluate the blocking query for %s: %s", group.query.key, error)
            for waiter in group.waiters:
                waiter.response.fail(error)
        finally:
            group.evaluating = False

    def _respond(self, group: _Group, result: Result, *, forced: bool) -> None:
        """Wake the waiting requests in batches, yielding to the event loop in between."""
        waiting = [
            waiter
            for waiter in group.waiters
            if forced or group.query.is_newer_result(result.index, waiter.index)
        ]
        for start in range(0, len(waiting), WAKE_BATCH_SIZE):
            if start:
                gevent.sleep(0)
            for waiter in waiting[start : start + WAKE_BATCH_SIZE]:
                waiter.response.set(result)

    # -- Bookkeeping --

    def _register(self, query: Query, waiter: _Waiter) -> _Group:
        group = self._groups.get(query)
        if group is None:
            group = self._groups[query] = _Group(query)
        group.waiters[waiter] = None
        self.arrived.set()
        return group

    def _unregister(self, group: _Group, waiter: _Waiter) -> None:
        del group.waiters[waiter]
        if not group.waiters:
            del self._groups[group.query]
            self._subscriptions.remove(group.query)

    def _subscribe(self) -> None:
        with self._subscription_lock:
            if self._subscribed:
                return
            try:
                self._backend.subscribe(on=True)
            except BackendError:
                if self._backend.connected:
                    raise
                # It's safe to continue, because reconnecting reevaluates every query.
            self._subscribed = True

    def _unsubscribe(self) -> None:
        with self._subscription_lock:
            if self._waiters or not self._subscribed:
                return
            self._subscribed = False
            try:
                self._backend.subscribe(on=False)
            except BackendError as error:
                log.debug("failed to unsubscribe from key changes: %s", error)


def _wake(feeds: Iterable[Feed]) -> None:
    for feed in feeds:
        feed.wake()


def _drop_large_payload(result: Result) -> Result:
    """Strip any large payload from a result, to save memory while the request waits."""
    data = result.row.value if result.row else result.body
    if result.found is None and len(data or b"") <= RETAINED_BYTES_MAX:
        return result
    return Result(result.index, result.applied, found=_DISCARDED)


def _newer(shared: Result, own: Result) -> Result:
    """Return the result that was read at the higher applied index.

    :param shared: the result that was computed for all requests that wait for the same query.
    :param own: the result that one request read when it arrived.
    """
    return shared if shared.applied >= own.applied else own


def _depends_on_sessions(query: Query, sessions: set[bytes]) -> bool:
    """Whether creating or destroying sessions can change the result of a query."""
    source = query.source
    return source.table == SESSIONS_TABLE and (not source.single or query.key in sessions)
