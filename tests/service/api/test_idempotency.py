"""A retried write with an ``Idempotency-Key`` is applied once, on both the fast path and Flask."""

import json
from typing import Any

import pytest

REPLAYED = "Idempotency-Replayed"


TXN = b'[{"KV":{"Verb":"set","Key":"t","Value":"eA=="}},{"KV":{"Verb":"get","Key":"t"}}]'
WRITES = [
    ("PUT", "/v1/kv/a", b"v", {}),
    ("PUT", "/v1/kv/a?flags=7&pretty", b"v", {}),
    ("PUT", "/v1/kv/a?cas=1", b"v", {}),
    ("PUT", "/v1/kv/a", b"v", {"If_Match": '"1"'}),
    ("PUT", "/v1/kv/a?acquire=12345678-1234-1234-1234-123456789012", b"v", {}),
    ("DELETE", "/v1/kv/a", None, {}),
    ("DELETE", "/v1/kv/a?recurse", None, {}),
    ("PUT", "/v1/txn", TXN, {}),
    (
        "PUT",
        "/v1/txn",
        b'[{"KV":{"Verb":"delete","Key":"x"}},{"KV":{"Verb":"check-index","Key":"none","Index":1}}]',
        {},
    ),
    ("PUT", "/v1/session/create", b'{"TTL":"10s"}', {}),
    ("PUT", "/v1/session/destroy/12345678-1234-1234-1234-123456789012", None, {}),
]


@pytest.mark.gate
@pytest.mark.parametrize("write", WRITES)
def test_repeated_write_gets_the_first_response(
    call: Any, worker: Any, write: tuple[str, str, bytes | None, dict[str, str]]
) -> None:
    method, uri, body, headers = write
    first = call(
        method,
        uri,
        body,
        Idempotency_Key="k",
        X_Request_Id="one",
        X_Change_Reason="because",
        **headers,
    )
    assert REPLAYED not in first.headers
    call("PUT", "/v1/kv/a", b"changed meanwhile")
    before = worker.reader.list(b"").rows
    again = call(method, uri, body, Idempotency_Key="k", X_Request_Id="two", **headers)
    assert again.headers.pop(REPLAYED) == "true"
    for reply in (first, again):
        reply.headers.pop("X-Request-Id", None)
    assert again == first
    assert worker.reader.list(b"").rows == before
    assert len(worker.reader.sessions().sessions) == ("session/create" in uri)


@pytest.mark.parametrize(
    "other",
    [
        ("PUT", "/v1/kv/a", b"w"),
        ("PUT", "/v1/kv/a?flags=1", b"v"),
        ("PUT", "/v1/kv/b", b"v"),
        ("DELETE", "/v1/kv/a", None),
    ],
)
def test_idempotency_key_reused_for_another_request_gets_422(
    call: Any, worker: Any, other: tuple[str, str, bytes | None]
) -> None:
    assert call("PUT", "/v1/kv/a", b"v", Idempotency_Key="k").body == b"true"
    reply = call(*other, Idempotency_Key="k")
    assert (reply.status, reply.headers["Content-Type"], reply.headers["X-Kvorum-Outcome"]) == (
        422,
        "application/problem+json",
        "rejected",
    )
    assert (
        'Idempotency-Key "k" was used for a different request' in json.loads(reply.body)["detail"]
    )
    assert [row.value for row in worker.reader.list(b"").rows] == [b"v"]


def test_retry_after_a_lost_response_gets_the_true_result(call: Any, worker: Any) -> None:
    """Without an idempotency key, retrying a successful CAS write would return ``false``."""
    for key, headers, expected in (("a", {}, b"false"), ("b", {"Idempotency_Key": "k"}, b"true")):
        worker.agent.drop_on_propose = True
        lost = call("PUT", f"/v1/kv/{key}?cas=0", b"mine", **headers)
        assert (lost.status, lost.headers["X-Kvorum-Outcome"]) == (500, "unknown")
        worker.agent.drop_on_propose = False
        worker.until(lambda: worker.client.connected)
        assert call("PUT", f"/v1/kv/{key}?cas=0", b"mine", **headers).body == expected
        assert worker.reader.get(key.encode()).row.value == b"mine"


def test_retry_with_a_since_header_is_refused_if_its_idempotency_key_was_evicted(
    make_worker: Any,
) -> None:
    """The outcome is reported as unknown. Without the header, the write is applied again."""
    worker = make_worker(idempotency_entries=2)
    first = worker.call("PUT", "/v1/kv/a", b"v", Idempotency_Key="k", X_Kvorum_Since="3")
    assert first.body == b"true"
    for _ in range(3):
        worker.put("a", b"newer")
    reply = worker.call("PUT", "/v1/kv/a", b"v", Idempotency_Key="k", X_Kvorum_Since="3")
    assert (reply.status, reply.headers["X-Kvorum-Outcome"]) == (409, "unknown")
    assert json.loads(reply.body)["type"].endswith("idempotency-key-forgotten")
    assert worker.reader.get(b"a").row.value == b"newer"
    assert (
        worker.call(
            "PUT",
            "/v1/kv/a",
            b"v",
            Idempotency_Key="new",
            X_Kvorum_Since=first.headers["X-Kvorum-Index"],
        ).body
        == b"true"
    )
    assert worker.call("PUT", "/v1/kv/a", b"v", Idempotency_Key="k").body == b"true"


def test_changed_limits_apply_to_the_next_request(worker: Any) -> None:
    worker.agent.configure(idempotency_bytes=1)
    worker.until(lambda: worker.app.extensions["kvorum"].live.current.idempotency_bytes == 1)
    for key in ("one", "two"):
        worker.call("PUT", "/v1/kv/a", b"v", Idempotency_Key=key)
    assert REPLAYED in worker.call("PUT", "/v1/kv/a", b"v", Idempotency_Key="two").headers
    assert REPLAYED not in worker.call("PUT", "/v1/kv/a", b"v", Idempotency_Key="one").headers


@pytest.mark.parametrize(
    ("headers", "text"),
    [
        (
            {"Idempotency_Key": ""},
            'Idempotency-Key is "" (length 0); 1 to 255 printable ASCII characters are allowed.',
        ),
        (
            {"Idempotency_Key": "\xe9"},
            'Idempotency-Key is "é" (length 1); 1 to 255 printable ASCII characters are allowed.',
        ),
        (
            {"Idempotency_Key": "x" * 256},
            (
                f'Idempotency-Key is "{"x" * 255}" (length 256); 1 to 255 printable ASCII'
                " characters are allowed."
            ),
        ),
        (
            {"Idempotency_Key": "k", "X_Kvorum_Since": "-1"},
            'X-Kvorum-Since is "-1"; expected a log index.',
        ),
    ],
)
def test_invalid_key_or_index_is_refused(
    call: Any, worker: Any, headers: dict[str, str], text: str
) -> None:
    for method, uri in (("PUT", "/v1/kv/a"), ("DELETE", "/v1/kv/a"), ("PUT", "/v1/session/create")):
        reply = call(method, uri, b"", **headers)
        assert (reply.status, reply.body.decode(), reply.headers["X-Kvorum-Outcome"]) == (
            400,
            text,
            "rejected",
        )
    assert worker.agent.machine.applied_index == 3


def test_reads_ignore_the_idempotency_key(call: Any, worker: Any) -> None:
    worker.put("a")
    assert call("GET", "/v1/kv/a", Idempotency_Key="k") == call("GET", "/v1/kv/a")
