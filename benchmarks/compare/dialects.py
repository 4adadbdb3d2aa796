"""Encodes the same requests for each system, as bytes that are ready to be sent.

Every write has a new value, because some servers respond sooner to a write that changes nothing.
A team's key is written with this team's token (:mod:`benchmarks.acl`).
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
from benchmarks.compare.load import status_when_whole

VALUE_BYTES = 128
TRANSACTION_OPERATIONS = 64
READS_FOR_EACH_WRITE = 9
_DRAWS = 100_000
_SEED = 1
_ANY_VALUE = bytes(VALUE_BYTES)
_TOKEN_LINE = b"X-Consul-Token: %b\r\n"
_TOKEN = _TOKEN_LINE % acl.TOKEN.encode()
_USUAL_HEADERS = "".join(f"{name}: {text}\r\n" for name, text in default_headers().items()).encode()
CLIENT_HEADERS = _USUAL_HEADERS + _TOKEN
"""The header lines that our Python client has in every request."""

Requests = Iterator[bytes]
Names = list[bytes]


def values() -> Iterator[bytes]:
    """Values that never repeat, even in a later call."""
    pad = b"x" * (VALUE_BYTES - 16)
    return (b"%016x" % number + pad for number in itertools.count(time.time_ns()))


def _drawn(things: list[bytes]) -> Iterator[bytes]:
    """Random choices, the same for each system."""
    return itertools.cycle(random.Random(_SEED).choices(things, k=_DRAWS))


def _in_turn(things: list[bytes]) -> Iterator[bytes]:
    """All things again and again, in one random order."""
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
    """The requests of one system. Each iterator is endless, except that of :meth:`fill`.

    :ivar channels: see :meth:`benchmarks.compare.load.Load.run`.
    :ivar preface: the first bytes on a new connection.
    """

    channels = 0
    preface = b""

    @abstractmethod
    def write(self, name: bytes, value: bytes) -> bytes:
        """A write of one key. The request ends with the value."""

    @abstractmethod
    def read(self, name: bytes, query: bytes = b"") -> bytes:
        """A read of one key. ``query`` is Consul's, with its question mark."""

    @abstractmethod
    def read_prefix(self, prefix: bytes) -> bytes:
        """A read of all keys and values below a prefix that ends with a slash."""

    @abstractmethod
    def transaction(self, writes: Iterable[tuple[bytes, bytes]]) -> bytes:
        """A transaction that writes these names, which belong to one team, and values."""

    @abstractmethod
    def outcome(self, data: bytes) -> bool | None:
        """Whether the first request of a connection has succeeded; None if more data must come."""

    def fill(self, names: Names) -> Requests:
        """Write each key once."""
        for own in _by_team(names):
            writes = zip(own, values(), strict=False)
            while some := list(itertools.islice(writes, TRANSACTION_OPERATIONS)):
                yield self.transaction(some)

    def put(self, names: Names) -> Requests:
        """Write random keys."""
        heads = [self.write(name, _ANY_VALUE)[:-VALUE_BYTES] for name in names]
        return map(bytes.__add__, _drawn(heads), values())

    def real_put(self, names: Names) -> Requests:
        """Write random keys as the system's own client does."""
        return self.put(names)

    def get(self, names: Names, query: bytes = b"") -> Requests:
        """Read random keys."""
        return _drawn([self.read(name, query) for name in names])

    def scan(self, names: Names) -> Requests:
        """Read each key before any key is read again."""
        return _in_turn([self.read(name) for name in names])

    def mixed(self, names: Names) -> Requests:
        """One write, then nine reads, and so on."""
        turns = [self.put(names), *[self.get(names)] * READS_FOR_EACH_WRITE]
        return map(next, itertools.cycle(turns))

    def txn(self, names: Names) -> Requests:
        """Write 64 different keys in each transaction. The teams take turns."""
        new_values = values()
        teams = [zip(_in_turn(own), new_values, strict=False) for own in _by_team(names)]
        for writes in itertools.cycle(teams):
            yield self.transaction(itertools.islice(writes, TRANSACTION_OPERATIONS))


class Consul(Dialect):
    """Consul's HTTP API."""

    def write(self, name: bytes, value: bytes) -> bytes:
        """A PUT without further headers."""
        return http(b"PUT /v1/kv/" + name, _token_line(name), value)

    def read(self, name: bytes, query: bytes = b"") -> bytes:
        """A GET without further headers."""
        return http(b"GET /v1/kv/" + name + query)

    def read_prefix(self, prefix: bytes) -> bytes:
        """A listing."""
        return self.read(prefix, b"?recurse")

    def transaction(self, writes: Iterable[tuple[bytes, bytes]]) -> bytes:
        """A JSON encoder would take a fifth of a processor."""
        operation = b'{"KV":{"Verb":"set","Key":"%b","Value":"%b"}}'
        writes = list(writes)
        body = b",".join([operation % (name, b64encode(value)) for name, value in writes])
        return http(b"PUT /v1/txn", _token_line(writes[0][0]), b"[%b]" % body)

    def outcome(self, data: bytes) -> bool | None:
        """Whether the status is 2xx."""
        return status == 2 if (status := status_when_whole(data)) else None


class Kvorum(Consul):
    """Consul's HTTP API, with the headers that only kvorum understands."""

    def real_put(self, names: Names) -> Requests:
        """Each write has an author, its own reason, and a UUID of version 7 as idempotency key."""
        headers = _USUAL_HEADERS + (
            b"%bIdempotency-Key: %08x-%04x-7%03x-8%03x-%012x\r\n"
            b"X-Change-Author: deploy@build-7\r\nX-Change-Reason: Raise the limit for ticket %d\r\n"
        )
        head = http(b"PUT /v1/kv/%b", headers, _ANY_VALUE)[:-VALUE_BYTES]
        tokens = {name: _token_line(name) for name in names}
        bits = random.getrandbits
        for ticket, name, value in zip(itertools.count(1), _drawn(names), values()):
            high, low = divmod(time.time_ns() // 1_000_000, 1 << 16)
            yield (
                head % (name, tokens[name], high, low, bits(12), bits(12), bits(48), ticket) + value
            )


class Etcd(Dialect):
    """etcd's gRPC API. The numbers of the fields are those of etcd's ``rpc.proto``."""

    channels = 1
    preface = grpc.PREFACE

    def write(self, name: bytes, value: bytes) -> bytes:
        """A ``PutRequest``."""
        return grpc.call(b"KV/Put", field(1, name) + field(2, value))

    def read(self, name: bytes, query: bytes = b"") -> bytes:
        """A ``RangeRequest``. It is serializable for ``?stale``, and otherwise linearizable."""
        return grpc.call(b"KV/Range", field(1, name) + (b"\x38\x01" if query == b"?stale" else b""))

    def read_prefix(self, prefix: bytes) -> bytes:
        """A ``RangeRequest`` with an end."""
        return grpc.call(b"KV/Range", self._range(prefix))

    def watch(self, prefix: bytes) -> bytes:
        """A ``WatchRequest`` that creates a watch."""
        return grpc.call(b"Watch/Watch", field(1, self._range(prefix)), flags=0)

    def transaction(self, writes: Iterable[tuple[bytes, bytes]]) -> bytes:
        """A ``TxnRequest`` without conditions."""
        puts = [field(2, field(2, field(1, name) + field(2, value))) for name, value in writes]
        return grpc.call(b"KV/Txn", b"".join(puts))

    def outcome(self, data: bytes) -> bool | None:
        """Whether a whole message has arrived before the end of the call."""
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
        return field(1, prefix) + field(2, prefix[:-1] + b"0")  # "0" follows the slash
