"""Tracking of what applied entries changed, used to wake blocking queries."""

from collections.abc import Iterable
from enum import Enum, auto
from typing import NamedTuple

from service.domain.change_facts import NO_FACTS, ChangeFacts

REPLACED = "*"
"""A wildcard table name, reported when a restore replaces the state and may lower indexes."""

TOMBSTONES = "tombstones"
"""The table name that's reported when tombstones are reaped, which can lower a listing's index."""

KEYS_MAX = 8_192
"""The maximum number of changed keys to report individually.

Beyond this, everything is reported as changed and all blocking queries rerun, so it must exceed the
largest batch of deferred entries (:data:`raft.runtime.backlog.ENTRIES_MAX`).
"""
BYTES_MAX = 16 * 1024 * 1024
"""Like :data:`KEYS_MAX`, but for the keys' total size, which must fit in one IPC message."""


class TimerKind(Enum):
    """What a timer measures: the TTL of a session, or the lock delay of its keys."""

    SESSION = auto()
    LOCK_DELAY = auto()


class Timer(NamedTuple):
    """An event that starts or cancels the timer for a session TTL or lock delay.

    When a timer fires, the leader proposes a command to expire the session or end the delay.

    :param name: the UTF-8 session ID. It's empty for a lock delay, which all its keys share.
    :param index: the index of the log entry that caused the event.
    :param duration_ns: the timer's duration, or 0 to cancel it. A lock delay's just runs out.
    """

    kind: TimerKind
    name: bytes
    index: int  # type: ignore[assignment]  # shadows tuple.index
    duration_ns: int


class Notice(NamedTuple):
    """Describes the effect of a log entry for the change history.

    :param index: the index of the log entry, as clients see it.
    :param kind: what has changed, such as ``acl`` or ``members``.
    :param summary: short display text without secrets, such as ``deleted the policy shop``. If
        there are facts, it only adds details, such as a rollout's steps. It's never parsed.
    :param prefix: a client may see the notice if it may read all keys with this prefix. With None,
        the client needs a management token.
    :param facts: what the entry did, in a form that code can rely on.
    """

    index: int  # type: ignore[assignment]  # shadows tuple.index
    kind: str
    summary: str = ""
    prefix: bytes | None = None
    facts: ChangeFacts = NO_FACTS


class Changes(NamedTuple):
    """What changed up to and including log entry ``index``, excluding no-ops.

    :param keys: keys that were set or deleted individually.
    :param prefixes: prefixes that were deleted recursively.
    :param everything: whether anything may have changed, in which case ``keys``, ``prefixes``, and
        ``sessions`` are empty.
    :param tables: the names of any other tables that changed.
    :param sessions: the IDs of created and destroyed sessions.
    :param timers: timer events in order, excluding the timers in an installed Raft snapshot.
    """

    index: int  # type: ignore[assignment]  # shadows tuple.index
    keys: list[bytes]
    prefixes: list[bytes]
    everything: bool
    tables: list[str] = []  # noqa: RUF012 - this list is never changed
    sessions: tuple[str, ...] = ()
    timers: tuple[Timer, ...] = ()

    @property
    def nothing(self) -> bool:
        """Whether nothing changed that could wake a blocking query."""
        return not (self.keys or self.prefixes or self.everything or self.tables or self.sessions)


class ChangeLog:
    """An accumulator of changed keys, sessions, and tables, drained by :meth:`pop`."""

    def __init__(self) -> None:
        self._keys: dict[bytes, None] = {}
        self._prefixes: dict[bytes, None] = {}
        self._tables: dict[str, None] = {}
        self._everything = False
        self._sessions: dict[str, None] = {}
        self._timers: list[Timer] = []

    def add(
        self, keys: Iterable[bytes], prefixes: Iterable[bytes], tables: Iterable[str] = ()
    ) -> None:
        """Record that these keys, key prefixes and tables have changed. Duplicates are ignored."""
        if self._everything:
            return
        self._tables.update(dict.fromkeys(tables))
        self._keys.update(dict.fromkeys(keys))
        self._prefixes.update(dict.fromkeys(prefixes))
        if len(self._keys) + len(self._prefixes) > KEYS_MAX:
            self.add_everything()

    def add_sessions(self, sessions: Iterable[str], timers: Iterable[Timer]) -> None:
        """Record created or destroyed sessions, and timer events."""
        self._timers += timers
        if not self._everything:
            self._sessions.update(dict.fromkeys(sessions))

    def add_everything(self, *reasons: str) -> None:
        """Record that anything in the state may have changed.

        :param reasons: :data:`REPLACED`, if a restore is the cause.
        """
        self._keys.clear()
        self._prefixes.clear()
        self._tables = dict.fromkeys(reasons)
        self._sessions.clear()
        self._everything = True

    def pop(self, index: int) -> Changes:
        """Return all changes since the last call.

        :param index: the index of the last applied entry.
        """
        if sum(map(len, self._keys)) + sum(map(len, self._prefixes)) > BYTES_MAX:
            self.add_everything()
        sessions = tuple(self._sessions)
        timers = tuple(self._timers)
        changes = Changes(
            index,
            list(self._keys),
            list(self._prefixes),
            self._everything,
            list(self._tables),
            sessions,
            timers,
        )
        self._keys = {}
        self._prefixes = {}
        self._tables = {}
        self._everything = False
        self._sessions = {}
        self._timers = []
        return changes
