"""An index of the key ranges that a worker's blocking queries and streams are watching.

The ranges are also sent to the agent, which applies writes to them immediately instead of waiting
for a larger batch (see :mod:`service.agent.apply_batching`).

A range must only contain keys that the watcher's token can read. Otherwise, response timing could
reveal writes to hidden keys.
"""

from collections import Counter
from collections.abc import Container, Iterable
from dataclasses import dataclass, field
from typing import Protocol

from service.api.reads.queries import KEY, KEYS_TABLE, Query, StateReads
from service.domain.acl.authorizer import Authorizer, Range
from service.domain.acl.rules import READ
from service.domain.keys import Prefixes, common_prefix, upper_bound
from service.ipc.client import AgentClient
from service.ipc.protocol import Interest

STEM_BYTES_MAX = 256
"""The maximum length of a *stem*, the common key prefix by which a range is indexed.

Each changed key costs one lookup per distinct stem length, so this bounds the number of lookups.
"""


class Feed(Protocol):
    """An event source that reads and authorizes changes for streams watching the same keys."""

    @property
    def ranges(self) -> Iterable[Range]:
        """The key ranges to watch, which must be constant and readable by all of the clients."""

    @property
    def tables(self) -> Container[str]:
        """The names of the SQL tables to watch."""

    def wake(self) -> None:
        """Handle a possible change to a watched key, watched table, or the ACLs. Never blocks."""


@dataclass(slots=True, eq=False)
class _Scope:
    """The ranges watched by one feed, or by all queries with the same token and key or prefix.

    :ivar authorizer: the token's permissions.
    :ivar ranges: the watched ranges, restricted to keys that the token can read.
    """

    queries: set[Query | Feed] = field(default_factory=set)
    authorizer: Authorizer | None = None
    ranges: frozenset[Range] = frozenset()


class Subscriptions:
    """A mapping from keys to the queries and feeds that watch them. No method blocks."""

    def __init__(self, backend: AgentClient, reads: StateReads) -> None:
        self._backend = backend
        self._reads = reads
        self._scopes: dict[tuple[str | None, bytes, bool] | Feed, _Scope] = {}
        self._ranges: dict[Range, set[_Scope]] = {}
        self._stems: dict[bytes, set[Range]] = {}
        self._stem_lengths: Counter[int] = Counter()
        self._connection = 0

    def update(self, query: Query) -> bool:
        """Subscribe a query to the keys that its token can currently read.

        Call this before each evaluation, since permissions can change while the query waits.

        :returns: False if this node doesn't recognize the token.
        """
        if query.source.table != KEYS_TABLE:
            return True
        authorizer = self._reads.current_permissions(query.token)
        scope = self._scopes.setdefault(_scope_name(query), _Scope())
        scope.queries.add(query)
        if authorizer is not scope.authorizer:
            scope.authorizer = authorizer
            self._set_ranges(scope, frozenset(_readable(query, authorizer)))
        return authorizer is not None

    def add(self, feed: Feed) -> None:
        """Register a feed, so that it is woken when a key in ``feed.ranges`` changes."""
        self._scopes[feed] = _Scope({feed})
        self._set_ranges(self._scopes[feed], frozenset(feed.ranges))

    def remove(self, query: Query | Feed) -> None:
        """Unsubscribe a query or feed."""
        name = _scope_name(query) if isinstance(query, Query) else query
        if scope := self._scopes.get(name):
            scope.queries.discard(query)
            if not scope.queries:
                self._set_ranges(self._scopes.pop(name), frozenset())

    def touched(self, keys: list[bytes], prefixes: list[bytes]) -> list[Query | Feed]:
        """Return the distinct queries and feeds that a change may affect.

        :param keys: the keys that were written or deleted.
        :param prefixes: the prefixes that were deleted recursively.
        """
        affected_ranges: set[Range] = set()
        for key in keys:
            affected_ranges.add(Range.for_key(key))
            for length in self._stem_lengths:
                if length <= len(key) and (candidates := self._stems.get(key[:length])):
                    affected_ranges.update(
                        key_range for key_range in candidates if key_range.includes(key)
                    )
        if prefixes:
            deleted = Prefixes(prefixes)
            affected_ranges.update(
                key_range for key_range in self._ranges if deleted.intersects(*key_range)
            )
        scopes = {
            scope for key_range in affected_ranges for scope in self._ranges.get(key_range, ())
        }
        return [query for scope in scopes for query in scope.queries]

    def renew(self) -> None:
        """Resend the watched ranges if the worker has reconnected to the agent."""
        if self._connection != self._backend.connection:
            self._connection = self._backend.connection
            for key_range in self._ranges:
                self._backend.send(Interest(*key_range, on=True))

    def _set_ranges(self, scope: _Scope, ranges: frozenset[Range]) -> None:
        for key_range in ranges - scope.ranges:
            if key_range not in self._ranges:
                self._watch(key_range)
            self._ranges[key_range].add(scope)
        for key_range in scope.ranges - ranges:
            self._ranges[key_range].remove(scope)
            if not self._ranges[key_range]:
                self._unwatch(key_range)
        scope.ranges = ranges

    def _watch(self, key_range: Range) -> None:
        self._ranges[key_range] = set()
        if (stem := _stem(key_range)) is not None:
            self._stems.setdefault(stem, set()).add(key_range)
            self._stem_lengths[len(stem)] += 1
        self._backend.send(Interest(*key_range, on=True))

    def _unwatch(self, key_range: Range) -> None:
        del self._ranges[key_range]
        if (stem := _stem(key_range)) is not None:
            self._stems[stem].remove(key_range)
            if not self._stems[stem]:
                del self._stems[stem]
            self._stem_lengths[len(stem)] -= 1
            if not self._stem_lengths[len(stem)]:
                del self._stem_lengths[len(stem)]
        self._backend.send(Interest(*key_range, on=False))


def _scope_name(query: Query) -> tuple[str | None, bytes, bool]:
    return query.token, query.key, query.source is KEY


def _readable(query: Query, authorizer: Authorizer | None) -> list[Range]:
    if authorizer is None:
        return []
    if query.source is KEY:
        return [Range.for_key(query.key)] if authorizer.allows(READ, "key", query.key) else []
    return authorizer.ranges(query.key)


def _stem(key_range: Range) -> bytes | None:
    """Return a common prefix of all keys in a range; None if the range has only one key."""
    if key_range == Range.for_key(key_range.start):
        return None
    if key_range.end == upper_bound(key_range.start):
        return key_range.start[:STEM_BYTES_MAX]
    return common_prefix(key_range.start[:STEM_BYTES_MAX], key_range.end or b"")
