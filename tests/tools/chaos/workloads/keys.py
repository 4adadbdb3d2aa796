"""Checks that reads, writes, and transactions on a few contended keys are linearizable.

Clients work in rounds, each with fresh keys that are checked and deleted afterward. This keeps
delayed writes from affecting later rounds and bounds memory use.
"""

import json
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from random import Random
from threading import Lock
from typing import Any

from tests.tools.chaos.connection import Answer, Connection, Outcome
from tests.tools.chaos.record import Guarantee
from tests.tools.chaos.run import NothingChecked, Run
from tests.tools.chaos.workloads import key_order
from tests.tools.chaos.workloads.key_order import MISSING, Operation, Version

PREFIX = "chaos/keys/"
KEYS = ("a", "b", "c1", "c2")
DELETED_PREFIX = "c"
DELETED = tuple(key for key in KEYS if key.startswith(DELETED_PREFIX))
"""Only delete these keys, since a delete with an unknown outcome could mask a lost key."""
WRITERS = 3
WRITES_PER_SECOND = 48
MOVING_READERS = 5
READS_PER_SECOND = 700
ROUND_OPERATIONS = 3000
"""Rounds end after a number of operations, so that the same keys are read after an outage."""


@dataclass
class Round:
    """The operations on one set of keys.

    :ivar versions: each key's last observed ModifyIndex, for conditional writes.
    :ivar running: the number of requests in flight.
    """

    number: int
    operations: list[Operation] = field(default_factory=list)
    versions: dict[str, int] = field(default_factory=lambda: dict.fromkeys(KEYS, 0))
    running: int = 0

    @property
    def prefix(self) -> str:
        """The key prefix for this round."""
        return f"{PREFIX}{self.number}/"


class Keys:
    """The workload for :attr:`Guarantee.LINEARIZABLE`."""

    def __init__(self, run: Run, reads_per_second: float = READS_PER_SECOND) -> None:
        self._run = run
        self._reads_per_second = reads_per_second
        self._rounds = deque([Round(0)])
        self._lock = Lock()

    def clients(self) -> Iterable[Callable[[], None]]:
        """Return the writers, the readers, and the client that checks the finished rounds."""
        rate = self._reads_per_second / (len(self._run.urls) + MOVING_READERS)
        for node in self._run.urls:
            # Pinning a reader to each node catches stale reads from a deposed leader. These readers
            # only send default reads, which a faulty leader is the most likely to answer.
            yield partial(self._work, f"{node}'s reader", rate, partial(_get, node=node))
        for number in range(1, MOVING_READERS + 1):
            yield partial(self._work, f"reader {number}", rate, _read)
        for number in range(1, WRITERS + 1):
            yield partial(self._work, f"writer {number}", WRITES_PER_SECOND / WRITERS, _write)
        yield self._finish_rounds

    def check(self) -> None:
        """Check the remaining rounds."""
        for round_ in self._rounds:
            self._check(round_)
        if not self._run.record.checked.get(Guarantee.LINEARIZABLE.name):
            raise NothingChecked("no key operation got a response")

    def _work(self, name: str, per_second: float, request: Callable[..., Operation]) -> None:
        connection = self._run.connect(name)
        rng = self._run.random(name)
        for _ in self._run.paced(per_second):
            with self._round() as round_:
                operation = request(connection, round_, rng)
                if operation.saw or operation.writes:
                    round_.operations.append(operation)
                round_.versions.update({key: index for key, (_, index) in operation.saw.items()})

    @contextmanager
    def _round(self) -> Iterator[Round]:
        with self._lock:
            if len(self._rounds[-1].operations) >= ROUND_OPERATIONS:
                self._rounds.append(Round(self._rounds[-1].number + 1))
            round_ = self._rounds[-1]
            round_.running += 1
        yield round_
        with self._lock:
            round_.running -= 1

    def _finish_rounds(self) -> None:
        connection = self._run.connect("keys")
        for _ in self._run.paced(2):
            with self._lock:
                if len(self._rounds) == 1 or self._rounds[0].running:
                    continue
                round_ = self._rounds.popleft()
            self._check(round_)
            # A delayed write or failed delete can leave keys behind from any earlier round.
            listing = connection.send("GET", f"/v1/kv/{PREFIX}?keys&separator=/")
            for prefix in listing.json() if listing.status == 200 else ():
                if int(prefix.split("/")[-2]) <= round_.number and not self._run.ended.is_set():
                    connection.send("DELETE", f"/v1/kv/{prefix}?recurse")

    def _check(self, round_: Round) -> None:
        try:
            key_order.check(round_.operations)
        except key_order.NotLinearizable as proof:
            self._run.violated(Guarantee.LINEARIZABLE, str(proof), *proof.steps)
        answered = sum(
            operation.answer.outcome is Outcome.ANSWERED for operation in round_.operations
        )
        self._run.checked(Guarantee.LINEARIZABLE, answered)


def _read(connection: Connection, round_: Round, rng: Random) -> Operation:
    """Send a random type of read."""
    query = rng.choice(("", "", "?consistent"))
    # Exercise cache invalidation by often requesting the same listing before and after a write.
    request = rng.choices((_get, _list, _get_together), (6, 3, 1))[0]
    return request(connection, round_, rng, query)


def _get(
    connection: Connection, round_: Round, rng: Random, query: str = "", node: str | None = None
) -> Operation:
    key = rng.choice(KEYS)
    answer = connection.send("GET", f"/v1/kv/{round_.prefix}{key}{query}", node=node)
    return Operation(f"GET {key}{query}", answer, saw=_found(answer, [key]))


def _list(connection: Connection, round_: Round, _rng: Random, query: str) -> Operation:
    query = f"{query}&recurse" if query else "?recurse"
    answer = connection.send("GET", f"/v1/kv/{round_.prefix}{query}")
    return Operation(f"GET {query}", answer, saw=_found(answer, KEYS))


def _get_together(connection: Connection, round_: Round, rng: Random, query: str) -> Operation:
    keys = rng.sample(KEYS, 3)
    body = _transaction(round_, [("get-tree", key, "", 0) for key in keys])
    answer = connection.send("PUT", f"/v1/txn{query}", body, only_reads=True)
    saw = _results(answer, keys) if _answered(answer, 200) else {}
    return Operation(f"transaction{query} (get {', '.join(keys)})", answer, saw=saw)


def _write(connection: Connection, round_: Round, rng: Random) -> Operation:
    """Send a random type of write with a unique value."""
    requests = (_put, _cas, _delete, _delete_prefix, _write_together, _invalid)
    request = rng.choices(requests, (7, 4, 2, 1, 6, 1))[0]
    write = request(connection, round_, rng, f"{rng.getrandbits(48):012x}")
    write.refused |= write.answer.outcome is Outcome.REJECTED
    if request is not _invalid and write.answer.outcome is Outcome.ANSWERED:
        write.index = int(write.answer.headers["x-kvorum-index"])
    return write


def _put(connection: Connection, round_: Round, rng: Random, value: str) -> Operation:
    key = rng.choice(KEYS)
    answer = connection.send("PUT", f"/v1/kv/{round_.prefix}{key}", value.encode())
    return Operation(f"PUT {key} = {value}", answer, {key: value}, refused=_is_false(answer))


def _cas(connection: Connection, round_: Round, rng: Random, value: str) -> Operation:
    key = rng.choice(KEYS)
    index = round_.versions[key]
    headers = {"If-Match": f'"{index}"'} if index and rng.random() < 0.5 else {}
    target = key if headers else f"{key}?cas={index}"
    answer = connection.send("PUT", f"/v1/kv/{round_.prefix}{target}", value.encode(), headers)
    request = f"PUT {target} = {value}" + f" with If-Match: {index}" * bool(headers)
    refused = answer.status == 412 or _is_false(answer)
    return Operation(request, answer, {key: value}, {key: index}, refused=refused)


def _delete(connection: Connection, round_: Round, rng: Random, _value: str) -> Operation:
    key = rng.choice(DELETED)
    answer = connection.send("DELETE", f"/v1/kv/{round_.prefix}{key}")
    return Operation(f"DELETE {key}", answer, {key: ""}, refused=_is_false(answer))


def _delete_prefix(connection: Connection, round_: Round, _rng: Random, _value: str) -> Operation:
    target = f"{DELETED_PREFIX}?recurse"
    answer = connection.send("DELETE", f"/v1/kv/{round_.prefix}{target}")
    writes = dict.fromkeys(DELETED, "")
    return Operation(f"DELETE {target}", answer, writes, refused=_is_false(answer))


def _write_together(connection: Connection, round_: Round, rng: Random, value: str) -> Operation:
    """Write two keys. The condition comes last, so that its failure must undo the first write."""
    first, second, other = rng.sample(KEYS, 3)
    writes = {first: "" if first in DELETED and rng.random() < 0.2 else value, second: value}
    expects = {second: round_.versions[second]} if rng.random() < 0.7 else {}
    steps = [
        ("set" if writes[first] else "delete", first, writes[first], 0),
        ("cas" if expects else "set", second, value, expects.get(second, 0)),
    ]
    reads = [("get-tree", other, "", 0)] if rng.random() < 0.5 else []
    answer = connection.send("PUT", "/v1/txn", _transaction(round_, reads + steps))
    text = ", ".join(
        f"{verb} {key}" + f" = {new}" * bool(new) + f" if its index is {index}" * (verb == "cas")
        for verb, key, new, index in reads + steps
    )
    write = Operation(f"transaction ({text})", answer, writes, expects)
    write.refused = _answered(answer, 200, 409) and answer.status == 409
    if reads and answer.status == 200:
        write.saw = _results(answer, [other])
    return write


def _invalid(connection: Connection, round_: Round, rng: Random, value: str) -> Operation:
    key = rng.choice(KEYS)
    target = key + rng.choice(("?cas=0&release=x", "?cas=0&acquire=x"))
    answer = connection.send("PUT", f"/v1/kv/{round_.prefix}{target}", value.encode())
    _answered(answer, 400)
    return Operation(f"PUT {target} = {value}", answer, {key: value}, refused=True)


def _transaction(round_: Round, steps: list[tuple[str, str, str, int]]) -> bytes:
    """Encode a transaction. Each step has a verb, a key, a value and an index."""
    encoded = [
        {"Verb": verb, "Key": round_.prefix + key, "Value": b64encode(new.encode()), "Index": index}
        for verb, key, new, index in steps
    ]
    return json.dumps([{"KV": operation} for operation in encoded], default=bytes.decode).encode()


def _found(answer: Answer, keys: Iterable[str]) -> dict[str, Version]:
    """Return the result of a GET that covers these keys; empty if the request failed."""
    if not _answered(answer, 200, 404):
        return {}
    return dict.fromkeys(keys, MISSING) | _versions(answer.json() if answer.status == 200 else ())


def _results(answer: Answer, keys: Iterable[str]) -> dict[str, Version]:
    """Return the versions that a transaction read. ``get-tree`` omits missing keys."""
    found = _versions(result["KV"] for result in answer.json()["Results"] or ())
    return {key: found.get(key, MISSING) for key in keys}


def _versions(entries: Iterable[dict[str, Any]]) -> dict[str, Version]:
    return {
        entry["Key"].rpartition("/")[2]: (
            b64decode(entry["Value"] or "").decode(),
            entry["ModifyIndex"],
        )
        for entry in entries
    }


def _is_false(answer: Answer) -> bool:
    return _answered(answer, 200) and not answer.json()


def _answered(answer: Answer, *statuses: int) -> bool:
    """Return whether a request got a definite response, raising on an unexpected status."""
    if answer.outcome is Outcome.ANSWERED:
        answer.expect(*statuses)
    return answer.outcome is Outcome.ANSWERED
