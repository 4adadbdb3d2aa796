"""Reads and writes cached values in Redis. This module defines the format of a cache entry and the
rules for replacing one. It also limits how long a slow or failed Redis can delay a request.

Workers read and fill the cache (:mod:`service.features.redis_cache.reads`). Agents update it with
committed changes (:mod:`service.features.redis_cache.writer`).

A cache entry is a Redis hash with the key ``kvorum:<namespace>:kv:<key>``. Other programs can read
it, too. An entry may be served only if its signature is valid and all these conditions are true:

1. The entry was written since the last start of Redis. The entry's field ``run`` identifies this
   start. After a restart, Redis may have loaded an older dump, so entries from before the restart
   are not served.
2. The entry was not invalidated. The deletion of a prefix invalidates all older entries: it raises
   an index, the floor, and entries with a lower ``as_of`` are no longer served. ``as_of`` is the
   log index up to which an entry is known to be correct.
3. The time since ``written`` is shorter than the time to live. So an outdated entry is served only
   for a limited time, even if an update of Redis was lost.

An entry is replaced only by an entry with the same or a higher ``as_of``. The entry of a deleted
key has no value. The namespace contains the id of the cluster. The restore of a backup raises the
floor.

Each entry is signed with a secret that only the nodes know. So a program that can write to Redis
can't invent a value. But it can remove an entry or the floor, and can put an older entry back. Only
condition 3 holds against such a program.
"""

import hmac
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, NamedTuple

import msgspec
import redis
import redis.backoff
import redis.exceptions
import redis.retry

from service.domain.redaction import Redacted

MILLISECONDS = 1000
PAUSE_SECONDS_MIN = 0.5
PAUSE_SECONDS_MAX = 30.0

FIELDS = (
    "run",
    "as_of",
    "written",
    "index",
    "value",
    "flags",
    "lock_index",
    "session",
    "create_index",
    "modify_index",
)
SIGNATURE = "signature"

# KEYS: the entry. ARGV: run, as_of, the time to live in milliseconds, whether to replace only an
# entry that exists ("1"), then the names and values of the fields.
SET_IF_NEWER = """
local old = redis.call('HMGET', KEYS[1], 'run', 'as_of')
if not old[1] and ARGV[4] == '1' then return 0 end
if old[1] == ARGV[1] and tonumber(old[2]) > tonumber(ARGV[2]) then return 0 end
redis.call('DEL', KEYS[1])
redis.call('HSET', KEYS[1], unpack(ARGV, 5))
redis.call('PEXPIRE', KEYS[1], ARGV[3])
return 1
"""

# KEYS: the floor. ARGV: run, index.
RAISE_FLOOR = """
local old = redis.call('HMGET', KEYS[1], 'run', 'index')
if old[1] == ARGV[1] and tonumber(old[2]) >= tonumber(ARGV[2]) then return 0 end
redis.call('HSET', KEYS[1], 'run', ARGV[1], 'index', ARGV[2])
return 1
"""

# KEYS: some entries. ARGV: run, index.
REMOVE_OLDER = """
for _, key in ipairs(KEYS) do
  local old = redis.pcall('HMGET', key, 'run', 'as_of')
  if old[1] ~= ARGV[1] or (tonumber(old[2]) or 0) < tonumber(ARGV[2]) then
    redis.call('UNLINK', key)
  end
end
"""
KEYS_A_SCAN = 1_000

FAILURES = (redis.exceptions.RedisError, OSError)


class CacheUnavailable(Exception):
    """Redis can't be used at the moment. The caller must continue without the cache."""


RowFields = tuple[bytes, int, int, str | None, int, int]


class Entry(Redacted, msgspec.Struct, frozen=True):
    """The cache entry of a key.

    :ivar row: the key's value, flags, lock index, session, create index and modify index; None if
        the key does not exist.
    :ivar index: the index for the response header ``X-Consul-Index``.
    :ivar as_of: the applied index of the state from which the entry was read.
    :ivar written_ms: the time at which the age of the entry was zero, in milliseconds since 1970.
    """

    row: RowFields | None
    index: int
    as_of: int
    written_ms: int


class Space(NamedTuple):
    """The entries of one cluster.

    :ivar name: the part of the Redis keys that is different for each cluster. So a node never
        uses entries of another cluster.
    :ivar secret: signs the entries.
    """

    name: str
    secret: bytes

    def entry_key(self, key: bytes) -> bytes:
        """The Redis key of an entry."""
        return f"kvorum:{self.name}:kv:".encode() + key

    @property
    def floor_key(self) -> bytes:
        """The Redis key of the floor."""
        return f"kvorum:{self.name}:floor".encode()

    def sign(self, key: bytes, fields: Mapping[str, bytes]) -> bytes:
        """The signature of an entry."""
        parts = [self.entry_key(key), *(fields.get(name) for name in FIELDS)]
        message = b"".join(b"-" if part is None else b"%d:%b" % (len(part), part) for part in parts)
        return hmac.digest(self.secret, message, "sha256")


def space_of(cluster_id: str, secret: bytes) -> Space:
    """Return the entries of a cluster."""
    return Space(f"{cluster_id}:0", secret)  # older nodes and other programs expect this name


def now_ms() -> int:
    """The current time in milliseconds since 1970."""
    return time.time_ns() // 1_000_000


class Link:
    """A connection to Redis. After a restart of Redis, create a new object.

    :raises redis.exceptions.RedisError: when Redis fails.
    """

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        connection.connect()
        self.run = _run_id(self.ask("INFO", "server"))
        self._set_if_newer = self.ask("SCRIPT", "LOAD", SET_IF_NEWER)
        self._raise_floor = self.ask("SCRIPT", "LOAD", RAISE_FLOOR)

    def ask(self, *words: Any) -> Any:
        """Send a command and return its response."""
        return self.ask_all([words])[0]

    def ask_all(self, commands: Sequence[tuple[Any, ...]]) -> list[Any]:
        """Send several commands together and return their responses."""
        self._connection.send_packed_command(self._connection.pack_commands(commands))
        return [self._connection.read_response() for _ in commands]

    def close(self) -> None:
        """Close all connections."""
        self._connection.disconnect()

    def get(self, space: Space, key: bytes, ttl_ms: int) -> Entry | None:
        """The cache entry of a key. None if there is no entry, or if the entry may not be
        served.
        """
        floor, (*fields, signature) = self.ask_all(
            [
                ("HMGET", space.floor_key, "run", "index"),
                ("HMGET", space.entry_key(key), *FIELDS, SIGNATURE),
            ]
        )
        if signature is None:
            return None
        known = {
            name: value for name, value in zip(FIELDS, fields, strict=True) if value is not None
        }
        if not hmac.compare_digest(signature, space.sign(key, known)):
            return None
        try:
            return self._check(floor, fields, ttl_ms)
        except (ValueError, TypeError):
            # Another version of kvorum has written this entry.
            return None

    def _check(self, floor: list[bytes | None], fields: list[Any], ttl_ms: int) -> Entry | None:
        if fields[0] != self.run or fields[1] is None:
            return None
        as_of, written_ms = int(fields[1]), int(fields[2])
        if floor[0] == self.run and as_of < int(floor[1] or 0):
            return None
        if not -ttl_ms < now_ms() - written_ms < ttl_ms:
            return None
        row: RowFields | None = None
        if fields[4] is not None:
            session = fields[7].decode() if fields[7] else None
            row = (
                fields[4],
                int(fields[5]),
                int(fields[6]),
                session,
                int(fields[8]),
                int(fields[9]),
            )
        return Entry(row, int(fields[3]), as_of, written_ms)

    def put_command(
        self, space: Space, key: bytes, entry: Entry, ttl_ms: int, *, only_known: bool = False
    ) -> tuple[Any, ...] | None:
        """The command that stores an entry unless a newer entry exists. None if the entry is
        already older than its time to live.

        :param only_known: whether to store nothing if the key has no entry yet.
        """
        remaining_ms = entry.written_ms + ttl_ms - now_ms()
        if remaining_ms <= 0:
            return None
        values: list[Any] = [self.run, entry.as_of, entry.written_ms, entry.index]
        if entry.row is not None:
            value, flags, lock_index, session, created, modified = entry.row
            values += [value, flags, lock_index, session or "", created, modified]
        fields = {
            name: found if isinstance(found, bytes) else str(found).encode()
            for name, found in zip(FIELDS, values, strict=False)
        }
        fields[SIGNATURE] = space.sign(key, fields)
        return (
            "EVALSHA",
            self._set_if_newer,
            1,
            space.entry_key(key),
            self.run,
            entry.as_of,
            min(remaining_ms, ttl_ms),
            int(only_known),
            *(part for pair in fields.items() for part in pair),
        )

    def floor_command(self, space: Space, index: int) -> tuple[Any, ...]:
        """The command that invalidates all entries with an ``as_of`` below ``index``."""
        return ("EVALSHA", self._raise_floor, 1, space.floor_key, self.run, index)

    def remove_older(self, space: Space, index: int, cursor: int) -> int:
        """Remove some of the entries that a floor of ``index`` invalidates.

        :param cursor: 0 at first, and then the result of the previous call.
        :returns: 0 if all entries were examined.
        """
        pattern = space.entry_key(b"*")
        following, keys = self.ask("SCAN", cursor, "MATCH", pattern, "COUNT", KEYS_A_SCAN)
        if keys:
            self.ask("EVAL", REMOVE_OLDER, len(keys), *keys, self.run, index)
        return int(following)


def _run_id(info: bytes) -> bytes:
    for line in info.split(b"\r\n"):
        if line.startswith(b"run_id:"):
            return line.removeprefix(b"run_id:")
    raise redis.exceptions.ResponseError("the server does not report its run_id")


class Links:
    """A small pool of connections to Redis. After a failure of Redis, the pool does not use Redis
    for a while, so that a slow or missing Redis does not delay every request.

    :param url: the URL of Redis.
    :param timeout_seconds: the timeout for connecting, and for each read or write.
    :param size: the largest number of simultaneous requests to Redis. Further requests continue
        without the cache.
    :param pause_seconds_max: the longest pause after repeated failures.
    :param limit: returns a context manager that limits the time to open a connection. It is needed
        because ``timeout_seconds`` does not cover the lookup of the host name.
    """

    def __init__(
        self,
        url: str,
        timeout_seconds: float,
        size: int,
        *,
        pause_seconds_max: float = PAUSE_SECONDS_MAX,
        limit: Callable[[], AbstractContextManager[Any]] = nullcontext,
    ) -> None:
        never = redis.retry.Retry(redis.backoff.NoBackoff(), 0)
        limits = {
            "socket_timeout": timeout_seconds,
            "socket_connect_timeout": timeout_seconds,
            "retry": never,
            "health_check_interval": 0,
        }
        self._pool = redis.ConnectionPool.from_url(url, **limits)
        self._idle: deque[Link] = deque()
        self._free = size
        self._pause_seconds = PAUSE_SECONDS_MIN
        self._pause_seconds_max = pause_seconds_max
        self._closed_until = 0.0
        self._limit = limit

    @property
    def pausing(self) -> bool:
        """Whether the pool does not use Redis at the moment, because Redis has recently failed."""
        return time.monotonic() < self._closed_until

    @contextmanager
    def borrow(self) -> Iterator[Link]:
        """Borrow a connection for one or more commands.

        :raises CacheUnavailable: when all connections are in use, or when Redis fails or has failed
            recently.
        """
        if not self._free or self.pausing:
            raise CacheUnavailable
        self._free -= 1
        link: Link | None = None
        try:
            link = self._idle.pop() if self._idle else self._connect()
            yield link
        except BaseException as error:
            # A response may still arrive on this connection, so no other request may use it.
            if link is not None:
                link.close()
            if not isinstance(error, FAILURES):
                raise
            self._close_for_a_while()
            raise CacheUnavailable(str(error)) from error
        else:
            self._pause_seconds = PAUSE_SECONDS_MIN
            self._idle.append(link)
        finally:
            self._free += 1

    def _connect(self) -> Link:
        with self._limit():
            return Link(self._pool.make_connection())

    def _close_for_a_while(self) -> None:
        while self._idle:
            self._idle.pop().close()
        self._closed_until = time.monotonic() + self._pause_seconds
        self._pause_seconds = min(self._pause_seconds * 2, self._pause_seconds_max)

    def close(self) -> None:
        """Close all connections."""
        while self._idle:
            self._idle.pop().close()
