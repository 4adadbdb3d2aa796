"""Knows the keys that the blocking queries and the streams of this worker wait for.

A query waits only for the keys that its token may read. So a change of a hidden key causes no work
for this query, and has no effect on the time of any response.

The agent gets the same ranges of keys, and applies puts of these keys at once
(:mod:`service.agent.apply_batching`). Otherwise a blocking query would see a put only with the next
large batch. Clients can observe when a put is applied, so a range must never contain a hidden key.
"""

from collections import Counter
from collections.abc import Container, Iterable
from dataclasses import dataclass, field
from os.path import commonprefix
from typing import Protocol

from service.api.reads.queries import KEY, KEYS_TABLE, Query, StateReads
from service.domain.acl.authorizer import Authorizer, Range
from service.domain.acl.rules import READ
from service.domain.keys import Prefixes, upper_bound
from service.ipc.client import AgentClient
from service.ipc.protocol import Interest

STEM_BYTES_MAX = 256
"""A range is indexed by its stem: the common beginning of its keys, with at most this number of
bytes. For each changed key, the index is searched once for every length that occurs in the index,
so the number of lengths must be limited.
"""


class Feed(Protocol):
    """Reads the changes of some keys for streams, and checks the permissions of these streams."""

    @property
    def ranges(self) -> Iterable[Range]:
        """The key ranges that the feed watches. They are fixed, and all its streams may
        read them.
        """

    @property
    def tables(self) -> Container[str]:
        """The tables whose changes also wake the feed."""

    def wake(self) -> None:
        """Note that the keys, the tables or any permissions may have changed. Never blocks."""


@dataclass(slots=True, eq=False)
class _Scope:
    """The queries that have the same token, and the same key or prefix. ``ranges`` are the keys
    that these queries can show with the permissions ``may``. A feed has a scope of its own.
    """

    queries: set[Query | Feed] = field(default_factory=set)
    may: Authorizer | None = None
    ranges: frozenset[Range] = frozenset()


class Subscriptions:
    """Finds the waiting queries whose results can contain a key. No method blocks."""

    def __init__(self, backend: AgentClient, reads: StateReads) -> None:
        self._backend = backend
        self._reads = reads
        self._scopes: dict[tuple[str | None, bytes, bool] | Feed, _Scope] = {}
        self._ranges: dict[Range, set[_Scope]] = {}
        self._stems: dict[bytes, set[Range]] = {}
        self._lengths: Counter[int] = Counter()
        self._connection = 0

    def update(self, query: Query) -> None:
        """Record that a query waits for the keys that its token may read now. Call this method
        before each evaluation, because the permissions can change while the query waits.
        """
        if query.source.table != KEYS_TABLE:
            return
        may = self._reads.current_permissions(query.token)
        scope = self._scopes.setdefault(_scope_name(query), _Scope())
        scope.queries.add(query)
        if may is not scope.may:
            scope.may = may
            self._move(scope, frozenset(_readable(query, may)))

    def add(self, feed: Feed) -> None:
        """Record that a feed waits for its keys."""
        self._scopes[feed] = _Scope({feed})
        self._move(self._scopes[feed], frozenset(feed.ranges))

    def remove(self, query: Query | Feed) -> None:
        """Record that a query or a feed no longer waits."""
        name = _scope_name(query) if isinstance(query, Query) else query
        if scope := self._scopes.get(name):
            scope.queries.discard(query)
            if not scope.queries:
                self._move(self._scopes.pop(name), frozenset())

    def touched(self, keys: list[bytes], prefixes: list[bytes]) -> list[Query | Feed]:
        """Return the queries and feeds whose results may have changed, each of them once.

        :param keys: the keys that were written or deleted.
        :param prefixes: all keys with these prefixes were deleted.
        """
        parts: set[Range] = set()
        for key in keys:
            parts.add(Range.only(key))
            for length in self._lengths:
                if length <= len(key) and (near := self._stems.get(key[:length])):
                    parts.update(part for part in near if part.includes(key))
        if prefixes:
            deleted = Prefixes(prefixes)
            parts.update(part for part in self._ranges if deleted.meet(*part))
        scopes = {scope for part in parts for scope in self._ranges.get(part, ())}
        return [query for scope in scopes for query in scope.queries]

    def renew(self) -> None:
        """Send all ranges again if the connection to the agent is new."""
        if self._connection != self._backend.connection:
            self._connection = self._backend.connection
            for part in self._ranges:
                self._backend.send(Interest(*part, on=True))

    def _move(self, scope: _Scope, ranges: frozenset[Range]) -> None:
        for part in ranges - scope.ranges:
            if part not in self._ranges:
                self._begin(part)
            self._ranges[part].add(scope)
        for part in scope.ranges - ranges:
            self._ranges[part].remove(scope)
            if not self._ranges[part]:
                self._end(part)
        scope.ranges = ranges

    def _begin(self, part: Range) -> None:
        self._ranges[part] = set()
        if (stem := _stem(part)) is not None:
            self._stems.setdefault(stem, set()).add(part)
            self._lengths[len(stem)] += 1
        self._backend.send(Interest(*part, on=True))

    def _end(self, part: Range) -> None:
        del self._ranges[part]
        if (stem := _stem(part)) is not None:
            self._stems[stem].remove(part)
            if not self._stems[stem]:
                del self._stems[stem]
            self._lengths[len(stem)] -= 1
            if not self._lengths[len(stem)]:
                del self._lengths[len(stem)]
        self._backend.send(Interest(*part, on=False))


def _scope_name(query: Query) -> tuple[str | None, bytes, bool]:
    return query.token, query.key, query.source is KEY


def _readable(query: Query, may: Authorizer | None) -> list[Range]:
    if may is None:
        return []
    if query.source is KEY:
        return [Range.only(query.key)] if may.may(READ, "key", query.key) else []
    return may.ranges(query.key)


def _stem(part: Range) -> bytes | None:
    """Return bytes with which all keys of a range begin. Return None for a single key, which can
    be looked up directly.
    """
    if part == Range.only(part.first):
        return None
    if part.end == upper_bound(part.first):
        return part.first[:STEM_BYTES_MAX]
    return commonprefix([part.first[:STEM_BYTES_MAX], part.end or b""]) or b""  # noqa: RUF071 - these are keys, not paths
