"""Implements ``?cached``. The result of a read with this parameter may come from a cache in Redis.
The response then has a header with the age of the result.
:mod:`service.features.redis_cache.entries` defines which cached results may be returned.

Reads without this parameter don't use Redis. If Redis fails, the worker reads the key from the
state, as for any other request.
"""

import logging
from collections.abc import Callable
from functools import partial

import gevent

from service.api.http.params import Params, max_age_seconds
from service.api.http.types import Answer, Environ, Headers
from service.api.services import Services
from service.domain.acl.rules import READ
from service.domain.entries import Row
from service.errors import StateUnreadable
from service.features.redis_cache.entries import (
    MILLISECONDS,
    CacheUnavailable,
    Entry,
    Links,
    Space,
    now_ms,
    space_of,
)
from service.store.reader import Found
from service.store.rows import internal_values

log = logging.getLogger(__name__)

CONNECTIONS_MAX = 16
HIT, MISS, BYPASS = "HIT", "MISS", "BYPASS"


class Cache:
    """A worker's access to the cache in Redis. The cache is not used until the cluster's id and the
    secret that signs the entries are known.
    """

    def __init__(self, shared: Services) -> None:
        live = shared.live
        seconds = live.now.cache_timeout_ms / MILLISECONDS
        self._links = Links(
            live.now.redis_url,
            seconds,
            CONNECTIONS_MAX,
            limit=lambda: gevent.Timeout(2 * seconds, TimeoutError),
        )
        self._live = live
        self._shared = shared
        self._state = shared.state
        self._space: Space | None = None
        self._floor = 0

    def get(self, key: bytes, params: Params, environ: Environ) -> Answer | None:
        """Respond to a read of one key. Decline listings, stale reads and blocking queries."""
        if params.keys or params.recurse or params.stale or params.index or self._has_extras(key):
            return None
        kv, access = self._shared.kv, self._shared.access
        kv.check_read(key, params, environ)
        require = partial(access.permissions.require_local, environ, READ, "key", key)
        require()
        found, headers = self._read(
            key, max_age_seconds(environ), partial(access.reads.read_one, key)
        )
        require()  # the result may be newer than the permissions of the first check
        hit = len(headers) > 1
        return kv.show(found, access.index_headers(found.index, hit) + headers, params, environ)

    def _has_extras(self, key: bytes) -> bool:
        """Whether another feature has data about a key. The entries in Redis lack these data."""
        try:
            return any(value is not None for value in self._state.get(key).extras)
        except StateUnreadable:
            return False

    def _read(
        self, key: bytes, age_seconds_max: float | None, fresh: Callable[[], Found]
    ) -> tuple[Found, Headers]:
        """Read a key from Redis. If Redis has no result that is new enough, read the key from the
        state, and store the result in Redis in the background.

        :param age_seconds_max: the maximum age that the client accepts; None for no limit.
        :param fresh: a function that reads the key after a barrier.
        :returns: the result, and the headers that describe its source.
        """
        whole_ttl_ms = self._live.now.cache_ttl_seconds * MILLISECONDS
        ttl_ms = (
            whole_ttl_ms
            if age_seconds_max is None
            else min(whole_ttl_ms, int(age_seconds_max * MILLISECONDS))
        )
        try:
            space = self._known_space()
            with self._links.borrow() as link:
                entry = link.get(space, key, ttl_ms)
        except CacheUnavailable as reason:
            log.debug("a read did not use the cache: %s", reason)
            found = fresh()
            self._distrust_before(found.applied)
            return found, [("X-Cache", BYPASS)]
        if entry is not None and entry.as_of >= self._floor:
            age = max(0, now_ms() - entry.written_ms) // MILLISECONDS
            return _found(key, entry), [("X-Cache", HIT), ("Age", str(age))]
        began_ms = now_ms()
        found = fresh()
        row = found.row
        gevent.spawn(
            self._fill,
            space,
            key,
            Entry(row and row[1:], found.index, found.applied, began_ms),
            whole_ttl_ms,
        )
        return found, [("X-Cache", MISS)]

    def _known_space(self) -> Space:
        if self._space is None:
            cluster_id = self._shared.backend.node_state.cluster_id
            try:
                secret, _ = self._state.tables(internal_values.find_cache_secret)
            except StateUnreadable as error:
                raise CacheUnavailable(str(error)) from error
            if not cluster_id or secret is None:
                raise CacheUnavailable("the cluster's id or its secret is not known yet")
            self._space = space_of(cluster_id, secret)
        return self._space

    def _fill(self, space: Space, key: bytes, entry: Entry, ttl_ms: int) -> None:
        """Store a result in Redis.

        The agents update only keys that Redis contains. So if the key has changed just before it
        was stored, no agent has stored the change. Therefore read the key again afterwards.
        """
        try:
            with self._links.borrow() as link:
                if command := link.put_command(space, key, entry, ttl_ms):
                    link.ask(*command)
                later = self._state.get(key)
                if later.index != entry.index:
                    row = later.row
                    entry = Entry(row and row[1:], later.index, later.applied, entry.written_ms)
                    if command := link.put_command(space, key, entry, ttl_ms):
                        link.ask(*command)
        except StateUnreadable as error:
            log.debug("a cached value could not be compared with the state: %s", error)
        except CacheUnavailable as reason:
            log.debug("a value could not be cached: %s", reason)
            self._distrust_before(entry.as_of)

    def _distrust_before(self, applied: int) -> None:
        """From now on, ignore all cached results from before the log index ``applied``. This is
        necessary while Redis can't be updated, because a client that has received a newer value
        must not get an older value afterwards.
        """
        if self._links.pausing:
            self._floor = max(self._floor, applied)


def _found(key: bytes, entry: Entry) -> Found:
    row = None if entry.row is None else Row(key, *entry.row)
    return Found(row, entry.index, entry.as_of)
