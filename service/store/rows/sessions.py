"""Queries for sessions and lock delays.

Sessions are far fewer than keys and change less often, so their statements aren't batched.
"""

from collections.abc import Iterable, Iterator
from sqlite3 import Connection
from typing import Any, NamedTuple

import msgspec

from service.domain.entries import ServiceCheck, Session
from service.store.changes import Timer, TimerKind

TABLE = "sessions"
_SET_INDEX = (
    "INSERT INTO table_indexes VALUES (?, ?) ON CONFLICT (name) DO UPDATE SET modify_index ="
    " excluded.modify_index"
)
_COLUMNS = "id, name, node, lock_delay_ns, behavior, ttl, ttl_ns, checks, create_index"
_LOCKED_BY_SESSION = "session = ? COLLATE NOCASE AND session IS NOT NULL"
SORTED_BYTES_MAX = 8 * 1024 * 1024
"""How many bytes of a session's key names :func:`held_keys` sorts in memory."""
_BYTES_PER_KEY = 128
_PAGE_KEYS = 64

_Checks = tuple[list[str] | None, list[ServiceCheck] | None]
_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(_Checks)


class LockDelay(NamedTuple):
    """The delay that all the keys of an ended session share.

    :param since_index: the index at which the locks were lost.
    """

    since_index: int
    duration_ns: int


def find(connection: Connection, id_: str) -> Session | None:
    """Return the session with this ID, or None if it does not exist."""
    row = connection.execute(f"SELECT {_COLUMNS} FROM sessions WHERE id = ?", (id_,)).fetchone()  # noqa: S608  # no user input
    return _decode_session(row) if row else None


def find_all(connection: Connection, node: str | None) -> list[Session]:
    """Read sessions, ordered by their ids.

    :param node: return only the sessions of this node, ignoring case; None for all sessions.
    """
    condition, parameters = ("", ()) if node is None else ("WHERE node = ? COLLATE NOCASE", (node,))
    statement = f"SELECT {_COLUMNS} FROM sessions {condition} ORDER BY id"  # noqa: S608  # no user input
    return list(map(_decode_session, connection.execute(statement, parameters).fetchall()))


def table_index(connection: Connection) -> int:
    """Return the highest index at which any session was created or destroyed; at least 1."""
    row = connection.execute(
        "SELECT modify_index FROM table_indexes WHERE name = ?", (TABLE,)
    ).fetchone()
    return row[0] if row else 1


def insert(connection: Connection, index: int, session: Session) -> None:
    """Insert or replace a session. A snapshot file can contain the same ID twice."""
    checks = _encoder.encode((session.node_checks, session.service_checks))
    fields = (
        session.name.encode(),
        session.node,
        session.lock_delay_ns,
        session.behavior,
        session.ttl,
        session.ttl_ns,
    )
    connection.execute(
        "INSERT OR REPLACE INTO sessions VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
        (session.id, *fields, checks, index, index),
    )
    _set_index(connection, index)


def renew(connection: Connection, index: int, id_: str) -> None:
    """Record that a session was renewed by the log entry with this index."""
    connection.execute("UPDATE sessions SET renewed_index = ? WHERE id = ?", (index, id_))


def renewed_index(connection: Connection, id_: str) -> int:
    """Return the index of a session's creation or last renewal, or 0 if it doesn't exist."""
    row = connection.execute("SELECT renewed_index FROM sessions WHERE id = ?", (id_,)).fetchone()
    return row[0] if row else 0


def delete(connection: Connection, index: int, id_: str) -> None:
    """Remove a session."""
    connection.execute("DELETE FROM sessions WHERE id = ?", (id_,))
    _set_index(connection, index)


def held_keys(connection: Connection, id_: str) -> Iterator[list[bytes]]:
    """Yield the keys that a session has locked, in sorted pages that the caller may change.

    A session without locks has one empty page.
    """
    held = f"FROM kv WHERE {_LOCKED_BY_SESSION}"
    measure = f"SELECT total(length(key) + {_BYTES_PER_KEY}) {held}"
    if connection.execute(measure, (id_,)).fetchone()[0] <= SORTED_BYTES_MAX:
        yield [key for (key,) in connection.execute(f"SELECT key {held} ORDER BY key", (id_,))]
        return
    # The unary plus makes SQLite scan all keys in order, instead of sorting this session's.
    scan = "SELECT key FROM kv WHERE +session = ? COLLATE NOCASE AND key >= ? ORDER BY key LIMIT ?"
    start = b""
    while page := [key for (key,) in connection.execute(scan, (id_, start, _PAGE_KEYS))]:
        yield page
        start = page[-1] + b"\0"


def release(connection: Connection, index: int, keys: list[bytes]) -> None:
    """Unlock keys, preserving their values and LockIndex."""
    # A single statement would keep every value that it rewrites in memory.
    update = "UPDATE kv SET session = NULL, modify_index = ? WHERE key = ?"
    connection.executemany(update, ((index, key) for key in keys))


def delay(connection: Connection, keys: Iterable[bytes], lock_delay: LockDelay) -> None:
    """Start a lock delay, during which no session can lock these keys."""
    connection.executemany(
        "INSERT OR REPLACE INTO lock_delays (key, since_index, duration_ns) VALUES (?, ?, ?)",
        ((key, *lock_delay) for key in keys),
    )


def end_delay(connection: Connection, key: bytes, since_index: int) -> None:
    """Remove a key's lock delay, if this delay began at the index ``since_index``."""
    connection.execute(
        "DELETE FROM lock_delays WHERE key = ? AND since_index = ?", (key, since_index)
    )


def delay_of(connection: Connection, key: bytes) -> LockDelay | None:
    """Return a key's lock delay, or None if it has none."""
    select = "SELECT since_index, duration_ns FROM lock_delays WHERE key = ?"
    row = connection.execute(select, (key,)).fetchone()
    return LockDelay(*row) if row else None


def delayed_keys(connection: Connection, start: bytes) -> dict[bytes, LockDelay]:
    """Return the first page of keys from ``start`` on that have a lock delay, in order."""
    select = (
        "SELECT key, since_index, duration_ns FROM lock_delays WHERE key >= ? ORDER BY key LIMIT ?"
    )
    rows = connection.execute(select, (start, _PAGE_KEYS))
    return {key: LockDelay(since_index, duration_ns) for key, since_index, duration_ns in rows}


def delays(connection: Connection) -> list[LockDelay]:
    """Return the lock delays that some key still has."""
    select = "SELECT DISTINCT since_index, duration_ns FROM lock_delays"
    return [LockDelay(*row) for row in connection.execute(select)]


def timers(connection: Connection) -> list[Timer]:
    """Return all active session and lock delay timers."""
    with_ttl = connection.execute("SELECT id, renewed_index, ttl_ns FROM sessions WHERE ttl_ns > 0")
    session_timers = [
        Timer(TimerKind.SESSION, id_.encode(), index, ttl_ns) for id_, index, ttl_ns in with_ttl
    ]
    return session_timers + [Timer(TimerKind.LOCK_DELAY, b"", *it) for it in delays(connection)]


def set_table_index(connection: Connection, index: int) -> None:
    """Set the session table's last-modified index, which a restore can lower."""
    _set_index(connection, index)


def _set_index(connection: Connection, index: int) -> None:
    connection.execute(_SET_INDEX, (TABLE, index))


def _decode_session(columns: tuple[Any, ...]) -> Session:
    id_, name, node, lock_delay_ns, behavior, ttl, ttl_ns, checks, create_index = columns
    node_checks, service_checks = _decoder.decode(checks)
    return Session(
        id_,
        name.decode(),
        node,
        lock_delay_ns,
        behavior,
        ttl,
        ttl_ns,
        node_checks,
        service_checks,
        create_index,
        create_index,
    )
