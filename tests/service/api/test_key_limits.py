"""The limits on a new key's length and depth, which don't apply to stored keys."""

import json
from typing import Any

import pytest

from kvorum.paths import KEY_BYTES_MAX, KEY_SLASHES_MAX
from service.domain.codec import encode, stamp
from service.domain.commands import KvPut

LONGEST = "a/".ljust(KEY_BYTES_MAX, "k")
DEEPEST = "a/" * KEY_SLASHES_MAX + "k"
TOO_LONG = LONGEST + "k", b"is 65537 bytes long; the limit is 65536"
TOO_DEEP = DEEPEST + "/k", b"has 257 slashes; the limit is 256"


def put(worker: Any, key: str) -> Any:
    return worker.call("PUT", f"/v1/kv/{key}", b"new")


def transact(worker: Any, key: str, verb: str = "set") -> Any:
    body = [{"KV": {"Verb": verb, "Key": key, "Value": "bmV3"}}]
    return worker.call("PUT", "/v1/txn", json.dumps(body).encode())


def apply(worker: Any, key: str, value: str | None = "bmV3") -> Any:
    body = {"Prefix": "a/", "Keys": [{"Key": key, "New": value}]}
    return worker.call("POST", "/v1/rollouts", json.dumps(body).encode())


def value(worker: Any, key: str) -> bytes | None:
    row = worker.reader.get(key.encode()).row
    return row and row.value


each_write = pytest.mark.parametrize(
    ("write", "largest", "key", "message"),
    [
        (put, DEEPEST, *TOO_DEEP),  # a URL has no room for a key that's too long
        (transact, DEEPEST, *TOO_DEEP),
        (transact, LONGEST, *TOO_LONG),
        (apply, DEEPEST, *TOO_DEEP),
        (apply, LONGEST, *TOO_LONG),
    ],
    ids=["put-deep", "transact-deep", "transact-long", "apply-deep", "apply-long"],
)


@each_write
def test_key_over_a_limit_can_be_updated_but_not_created(
    worker: Any, write: Any, largest: str, key: str, message: bytes
) -> None:
    """The log entry that stores the key stands for one from an earlier release."""
    assert write(worker, largest).status == 200
    reply = write(worker, key)
    assert (reply.status, value(worker, key)) == (400, None)
    assert message in reply.body
    assert len(reply.body) < 1_000

    worker.agent.apply(stamp(encode(KvPut(key.encode(), b"old")), 1))
    assert (write(worker, key).status, value(worker, key)) == (200, b"new")


@pytest.mark.parametrize("verb", ["cas", "lock"])
def test_other_verbs_cannot_create_such_a_key(worker: Any, verb: str) -> None:
    assert TOO_DEEP[1] in transact(worker, TOO_DEEP[0], verb).body


def test_deleting_such_a_key_can_be_reverted(worker: Any) -> None:
    key = TOO_LONG[0]
    worker.agent.apply(stamp(encode(KvPut(key.encode(), b"old")), 1))
    index = json.loads(apply(worker, key, None).body)["Index"]
    assert value(worker, key) is None
    assert worker.call("POST", "/v1/revert", b'{"Index": %d}' % index).status == 200
    assert value(worker, key) == b"old"
