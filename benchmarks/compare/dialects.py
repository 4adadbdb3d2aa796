"""Equivalent pre-encoded requests for kvorum, Consul, and etcd.

Every write uses a new value, because some servers handle no-op writes faster. Each team's keys are
written with that team's token (see :mod:`benchmarks.acl`).
"""

import itertools
import random
import time
from abc import ABC, abstractmethod
from base64 import b64encode
from collections.abc import Iterable, Iterator

from requests.utils import default_headers

from benchmarks import acl
from benchmarks.compare import grpc
from benchmarks.compare.grpc import field
from benchmarks.compare.load import status_if_complete

VALUE_BYTES = 128
TRANSACTION_OPERATIONS = 64
READS_FOR_EACH_WRITE = 9
_DRAWS = 100_000
_SEED = 1
_TOKEN_LINE = b"X-Consul-Token: %b\r\n"
_TOKEN = _TOKEN_LINE % acl.TOKEN.encode()
_USUAL_HEADERS = "".join(f"{name}: {text}\r\n" for name, text in default_headers().items()).encode()
CLIENT_HEADERS = _USUAL_HEADERS + _TOKEN
"""The headers that the Python client sends with every request."""

Requests = Iterator[bytes]
Names = list[bytes]


def values(size: int = VALUE_BYTES) -> Iterator[bytes]:
    """Generate values that are unique across calls."""
    pad = b"x" * (size - 16)
    return (b"%016x" % number + pad for number in itertools.count(time.time_ns()))


def _drawn(things: list[bytes]) -> Iterator[bytes]:
    """Generate random choices, using the same sequence for every system."""
    return itertools.cycle(random.Random(_SEED).choices(things, k=_DRAWS))


def _in_turn(things: list[bytes]) -> Iterator[bytes]:
    """Shuffle the items once and cycle through them."""
    return itertools.cycle(random.Random(_SEED).sample(things, len(things)))


def _token_line(name: bytes) -> bytes:
    return _TOKEN_LINE % acl.token_for(name).encode()


def _by_team(names: Names) -> list[Names]:
    return [list(own) for _, own in itertools.groupby(names, acl.token_for)]


def http(line: bytes, headers: bytes = _TOKEN, body: bytes = b"") -> bytes:
    """Encode a request. ``line`` is the method and the target."""
    length = b"Content-Length: %d\r\n" % len(body) if body else b""
    return b"%b HTTP/1.1\r\nHost: bench\r\n%b%b\r\n%b" % (line, headers, length, body)


class Dialect(ABC):
    """Request encoder for one system. All iterators except :meth:`fill` are infinite.

    :param value_bytes: the size of the values that it generates.
    :ivar channels: see :meth:`benchmarks.compare.load.Load.run`.
    :ivar preface: the bytes to send first on a new connection.
    """

    channels = 0
    preface = b""

    def __init__(self, value_bytes: int = VALUE_BYTES) -> None:
        self.value_bytes = value_bytes

    @abstractmethod
    def write(self, name: bytes, value: bytes) -> bytes:
        """Encode a single-key write, with the value at the end of the request."""

    @abstractmethod
    def read(self, name: bytes, query: bytes = b"") -> bytes:
        """Encode a single-key read. ``query`` is a Consul query string, including the ``?``."""

    @abstractmethod
    def read_prefix(self, prefix: bytes) -> bytes:
        """Encode a recursive read of a prefix."""

    @abstractmethod
    def transaction(self, writes: Iterable[tuple[bytes, bytes]]) -> bytes:
        """Encode a transaction that writes several keys owned by one team."""

    @abstractmethod
    def outcome(self, data: bytes) -> bool | None:
        """Return whether a connection's first request succeeded, or None if it's incomplete."""

    def fill(self, names: Names) -> Requests:
        """Write each key once."""
        for own in _by_team(names):
            writes = zip(own, values(self.value_bytes), strict=False)
            while some := list(itertools.islice(writes, TRANSACTION_OPERATIONS)):
                yield self.transaction(some)

    def put(self, names: Names) -> Requests:
        """Write random keys."""
        size = self.value_bytes
        heads = [self.write(name, bytes(size))[:-size] for name in names]
        return map(bytes.__add__, _drawn(heads), values(size))

    def real_put(self, names: Names) -> Requests:
        """Write random keys as the system's own client does."""
        return self.put(names)

    def get(self, names: Names, query: bytes = b"") -> Requests:
        """Read random keys."""
        return _drawn([self.read(name, query) for name in names])

    def traced(self, reads: Requests) -> Requests:
        """Give each read a unique ``traceparent`` and ``X-Request-Id``, except over gRPC."""
        return reads

    def scan(self, names: Names) -> Requests:
        """Read each key before any key is read again."""
        return _in_turn([self.read(name) for name in names])

    def mixed(self, names: Names) -> Requests:
        """Alternate between one write and nine reads."""
        turns = [self.put(names), *[self.get(names)] * READS_FOR_EACH_WRITE]
        return map(next, itertools.cycle(turns))

    def txn(self, names: Names) -> Requests:
        """Write 64 different keys in each transaction. Teams with more keys get more turns."""
        new_values = values(self.value_bytes)
        turns = []
        for own in _by_team(names):
            writes = zip(_in_turn(own), new_values, strict=False)
            turns += [(n / len(own), writes) for n in range(0, len(own), TRANSACTION_OPERATIONS)]
        for _, writes in itertools.cycle(sorted(turns, key=lambda turn: turn[0])):
            yield self.transaction(itertools.islice(writes, TRANSACTION_OPERATIONS))


class Consul(Dialect):
    """Consul's HTTP API."""

    def write(self, name: bytes, value: bytes) -> bytes:
        """Encode a PUT with no extra headers."""
        return http(b"PUT /v1/kv/" + name, _token_line(name), value)

    def read(self, name: bytes, query: bytes = b"") -> bytes:
        """Encode a GET with no extra headers."""
        return http(b"GET /v1/kv/" + name + query)

    def read_prefix(self, prefix: bytes) -> bytes:
        """Encode a recursive GET."""
        return self.read(prefix, b"?recurse")

    def traced(self, reads: Requests) -> Requests:
        """Insert the headers before each request's final blank line."""
        template = b"%btraceparent: 00-%032x-%016x-01\r\nX-Request-Id: %032x\r\n\r\n"
        for number, read in enumerate(reads, time.time_ns()):
            yield template % (read[:-2], number, number, number)

    def transaction(self, writes: Iterable[tuple[bytes, bytes]]) -> bytes:
        """Build the body by hand, since a JSON encoder would use 20% of a core."""
        operation = b'{"KV":{"Verb":"set","Key":"%b","Value":"%b"}}'
        writes = list(writes)
        body = b",".join([operation % (name, b64encode(value)) for name, value in writes])
        return http(b"PUT /v1/txn", _token_line(writes[0][0]), b"[%b]" % body)

    def outcome(self, data: bytes) -> bool | None:
        """Whether the status is 2xx."""
        return status == 2 if (status := status_if_complete(data)) else None


class Kvorum(Consul):
    """Consul's HTTP API, with the headers that only kvorum understands."""

    def real_put(self, names: Names) -> Requests:
        """Write random keys with an author, a unique reason, and a UUIDv7 idempotency key."""
        headers = _USUAL_HEADERS + (
            b"%bIdempotency-Key: %08x-%04x-7%03x-8%03x-%012x\r\n"
            b"X-Change-Author: deploy@build-7\r\nX-Change-Reason: Raise the limit for ticket %d\r\n"
        )
        size = self.value_bytes
        head = http(b"PUT /v1/kv/%b", headers, bytes(size))[:-size]
        tokens = {name: _token_line(name) for name in names}
        bits = random.getrandbits
        for ticket, name, value in zip(itertools.count(1), _drawn(names), values(size)):
            high, low = divmod(time.time_ns() // 1_000_000, 1 << 16)
            yield (
                head % (name, tokens[name], high, low, bits(12), bits(12), bits(48), ticket) + value
            )


class Etcd(Dialect):
    """etcd's gRPC API. Field numbers come from etcd's ``rpc.proto``."""

    channels = 1
    preface = grpc.PREFACE

    def write(self, name: bytes, value: bytes) -> bytes:
        """A ``PutRequest``."""
        return grpc.call(b"KV/Put", field(1, name) + field(2, value))

    def read(self, name: bytes, query: bytes = b"") -> bytes:
        """A ``RangeRequest``. It is serializable for ``?stale``, and otherwise linearizable."""
        return grpc.call(b"KV/Range", field(1, name) + (b"\x38\x01" if query == b"?stale" else b""))

    def read_prefix(self, prefix: bytes) -> bytes:
        """A ``RangeRequest`` with ``range_end`` set."""
        return grpc.call(b"KV/Range", self._range(prefix))

    def watch(self, prefix: bytes) -> bytes:
        """A ``WatchRequest`` that creates a watch."""
        return grpc.call(b"Watch/Watch", field(1, self._range(prefix)), flags=0)

    def transaction(self, writes: Iterable[tuple[bytes, bytes]]) -> bytes:
        """A ``TxnRequest`` without conditions."""
        puts = [field(2, field(2, field(1, name) + field(2, value))) for name, value in writes]
        return grpc.call(b"KV/Txn", b"".join(puts))

    def outcome(self, data: bytes) -> bool | None:
        """Return whether a complete message arrived before the call ended."""
        missing = None
        for kind, flags, _, start, end in grpc.frames(data):
            if kind == grpc.DATA:
                missing = missing or 5 + int.from_bytes(data[start + 1 : start + 5])
                if not (missing := missing - (end - start)):
                    return True
            elif kind == grpc.RESET or (kind == grpc.HEADERS and flags & grpc.END_STREAM):
                return False
        return None

    @staticmethod
    def _range(prefix: bytes) -> bytes:
        return field(1, prefix) + field(2, prefix[:-1] + bytes([prefix[-1] + 1]))
