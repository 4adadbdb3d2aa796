"""Request size limits, and parsing large input without blocking other requests."""

import json
import sys
import threading
import tracemalloc
from collections.abc import Callable
from typing import Any

import gevent
import pytest

from service.api.access import read_body
from service.api.acl import policies
from service.api.acl.body import AUTHORIZATIONS_MAX
from service.api.go import json as gojson
from service.api.http import params, responses
from service.api.http.errors import ApiError
from service.api.http.params import PARAMETERS_MAX
from service.api.keys.conditions import TAGS_MAX
from service.api.txn import body as txn_body
from service.domain.codec import encode, stamp
from service.domain.commands import KvPut
from service.store.rows import txn_reads

LONG = 400_000
DEEP = b'{"a":' * 3_000 + b"["
BODIES = {
    "/v1/session/create": "PUT",
    "/v1/txn": "PUT",
    "/v1/operator/autopilot/configuration": "PUT",
    "/v1/cluster/members": "POST",
}
ACL_BODIES = {"token": "PUT", "policy": "PUT", "role": "PUT"}


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", "/v1/kv/x"),
        ("PUT", "/v1/kv/x"),
        ("DELETE", "/v1/kv/x"),
        ("PUT", "/v1/txn"),
        ("PUT", "/v1/event/fire/x"),
        ("GET", "/v1/event/list"),
        ("PUT", "/v1/session/create"),
        ("GET", "/v1/catalog/nodes"),
        ("GET", "/v1/status/leader"),
    ],
)
def test_too_many_query_parameters_are_refused(worker: Any, method: str, path: str) -> None:
    reply = worker.call(method, f"{path}?" + "a&" * PARAMETERS_MAX, b"")
    text = f"The query has {PARAMETERS_MAX + 1} parameters; at most {PARAMETERS_MAX} are allowed."
    assert (reply.status, reply.body.decode()) == (400, text)


def test_parameters_up_to_the_limit_are_accepted(worker: Any) -> None:
    worker.put("x", b"v")
    query = "index=0&" + "index=x&" * (PARAMETERS_MAX - 2) + "raw"
    assert worker.call("GET", f"/v1/kv/x?{query}").body == b"v"


def test_too_many_entity_tags_are_refused(worker: Any) -> None:
    """A write is rejected, whereas a read ignores the extra ETags."""
    tags = ",".join(f'"{number}"' for number in range(1_000, 1_001 + TAGS_MAX))
    reply = worker.call("PUT", "/v1/kv/x", b"", If_Match=tags)
    assert (reply.status, reply.body) == (400, b"If-Match has more than 100 entity tags.")
    assert worker.call("PUT", "/v1/kv/x", b"", If_None_Match=tags.rpartition(",")[0]).status == 200
    index = worker.put("x")
    assert worker.call("GET", "/v1/kv/x", If_None_Match=f'{tags},"{index}"').status == 200
    assert worker.call("GET", "/v1/kv/x", If_None_Match=f'"{index}",{tags}').status == 304


@pytest.mark.parametrize("path", BODIES)
def test_deeply_nested_body_is_refused(worker: Any, path: str) -> None:
    for body in (DEEP, b"[" * 10_000, b'[{"KV":' * 3_000, b'{"name":"a","address":' + DEEP):
        reply = worker.call(BODIES[path], path, body)
        assert reply.status == 400, reply


@pytest.mark.parametrize("kind", ACL_BODIES)
def test_deeply_nested_acl_body_is_refused(acl: Any, kind: str) -> None:
    for body in (DEEP, b"[" * 10_000, b'{"Policies":' * 3_000):
        assert acl.call("PUT", f"/v1/acl/{kind}", body).status == 400
    rules = json.dumps({"Name": "deep", "Rules": DEEP.decode()}).encode()
    reply = acl.call("PUT", "/v1/acl/policy", rules)
    assert (reply.status, reply.body[:27]) == (500, b"Failed to parse ACL rules: ")


def test_body_with_too_many_values_is_refused(worker: Any) -> None:
    body = b'{"NodeChecks":[%b""]}' % (b'"",' * gojson.VALUES_MAX)
    reply = worker.call("PUT", "/v1/session/create", body)
    assert (reply.status, reply.body) == (
        400,
        b"Request decode failed: the body contains more than 10000 values",
    )


@pytest.mark.gate
def test_raising_the_operation_limit_allows_more_json_values_in_a_body(make_worker: Any) -> None:
    """The limit allows for all the values that Consul's client sends per operation."""
    count = 2_000
    worker = make_worker(txn_operations_max=count)
    operation = (
        b'{"KV":{"Verb":"get","Key":"a","Value":null,"Flags":0,"Index":0,"Session":""},'
        b'"Node":null,"Service":null,"Check":null}'
    )
    assert count * operation.count(b":") > gojson.VALUES_MAX
    assert operation.count(b":") < txn_body.VALUES_PER_OPERATION
    reply = worker.call("PUT", "/v1/txn", b"[" + b",".join([operation] * count) + b"]")
    assert (reply.status, reply.body.count(b"doesn't exist")) == (409, count)


def test_too_many_authorization_questions_are_refused(acl: Any) -> None:
    """The limit is the same as Consul's."""
    question = {"Resource": "key", "Access": "read", "Segment": "a"}
    for count, status in ((AUTHORIZATIONS_MAX, 200), (AUTHORIZATIONS_MAX + 1, 400)):
        reply = acl.call(
            "POST", "/v1/internal/acl/authorize", json.dumps([question] * count).encode()
        )
        assert reply.status == status
    assert reply.body == b"Bad request: Refusing to process more than 64 authorizations at once"


@pytest.mark.parametrize("path", ["/v1/session/create", "/v1/txn"])
def test_parsing_a_long_body_does_not_block_other_requests(
    worker: Any, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    decode = gojson.decode
    began = threading.Event()
    served = threading.Event()

    def slowly(*arguments: Any) -> Any:
        began.set()
        assert served.wait(30)
        return decode(*arguments)

    monkeypatch.setattr(gojson, "decode", slowly)
    job = gevent.spawn(worker.call, "PUT", path, b'"' + b"\\u0041" * (LONG // 6) + b'"')
    worker.until(began.is_set)
    assert worker.call("GET", "/v1/kv/x").status == 404
    served.set()
    assert job.get().status == 400


def test_parsing_long_rules_does_not_block_other_requests(
    acl: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    rules = 'key "a" { policy = "read" }\n' * 200 + "x"
    read = policies.read
    threads = set()

    def note(text: str, **options: Any) -> Any:
        if text == rules:
            threads.add(threading.get_ident())
        return read(text, **options)

    monkeypatch.setattr(policies, "read", note)
    _, answer = acl.put("/v1/acl/policy", {"Name": "long", "Rules": rules})
    assert answer.startswith("Failed to parse ACL rules: At ")
    assert threads
    assert threading.get_ident() not in threads


@pytest.mark.parametrize("head", [{"CONTENT_LENGTH": "5"}, {"HTTP_TRANSFER_ENCODING": "chunked"}])
def test_a_malformed_body_is_refused(head: dict[str, str]) -> None:
    """A framing error from the web server is a client error, not an internal one."""

    class Malformed:
        """A request body that raises on every read."""

        def read(self, _count: int) -> bytes:
            raise OSError("the request's body is malformed")

    with pytest.raises(ApiError, match="body is malformed") as refused:
        read_body({**head, "wsgi.input": Malformed()}, 100)
    assert refused.value.status == 400


def _txn(worker: Any, *operations: dict[str, Any]) -> Any:
    return worker.call(
        "PUT", "/v1/txn", json.dumps([{"KV": operation} for operation in operations]).encode()
    )


def test_parsing_the_longest_allowed_query_needs_little_memory() -> None:
    query = "&".join(f"p{number}=v{number}" for number in range(PARAMETERS_MAX))
    tracemalloc.start()
    try:
        parsed = params.parse(query)
        size = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert len(parsed.query) == PARAMETERS_MAX
    assert size < 16 * 1024


@pytest.mark.parametrize(("age", "status"), [("-+5", 400), ("+-5", 400), ("+5", 404), ("-5", 404)])
def test_cache_control_max_age_with_two_sign_characters_is_refused(
    worker: Any, age: str, status: int
) -> None:
    assert worker.call("GET", "/v1/kv/x", Cache_Control=f"max-age={age}").status == status


def test_errors_quote_the_start_of_long_text(worker: Any) -> None:
    long = "k" * 20_000
    write = {"Verb": "cas", "Key": long, "Index": 5}
    for operation, status, text in (
        (write, 409, b"... (length 20000), index is stale"),
        ({"Verb": "get", "Key": long}, 409, b"... (length 20000) doesn't exist"),
        ({long: 1}, 400, b"... (length 20000)"),
        ({"Verb": long, "Key": "k"}, 400, b"Verb has 20000 characters; at most 128"),
        ({"Verb": "lock", "Key": "k", "Session": long}, 400, b"Session has 20000 characters"),
    ):
        reply = _txn(worker, operation)
        assert (reply.status, text in reply.body, len(reply.body) < 1_000) == (status, True, True)
    assert _txn(worker, {"Verb": "set", "Key": long}).status == 200


@pytest.mark.parametrize(
    ("end", "status"), [(b"x", 200), ("é".encode(), 200), (b"<", 409), (b"\xff", 409)]
)
def test_json_escapes_in_keys_count_towards_the_transaction_result_limit(
    worker: Any, monkeypatch: pytest.MonkeyPatch, end: bytes, status: int
) -> None:
    monkeypatch.setattr(txn_reads, "RESPONSE_BYTES_MAX", 3_500)
    worker.agent.apply(stamp(encode(KvPut(b"a" + end * 1_000, b"")), 1))
    assert _txn(worker, {"Verb": "get-tree", "Key": "a"}).status == status


@pytest.mark.parametrize(
    ("convert", "data"),
    [
        (responses.json_string, b"<\xff" * 1_000),
        (gojson.decode, b'"%b"' % (b"\\n\\u0041" * 1_000)),
        (gojson.decode, b'"%b"' % (b"\xff" * 1_000)),
    ],
    ids=["encode", "escapes", "invalid bytes"],
)
def test_converting_long_text_takes_a_bounded_number_of_function_calls(
    convert: Callable[[bytes], object], data: bytes
) -> None:
    """One call per character would tie up the event loop or the parser thread."""
    events: list[str] = []
    before = sys.getprofile()
    sys.setprofile(lambda _frame, event, _argument: events.append(event))
    try:
        convert(data)
    finally:
        sys.setprofile(before)
    assert len(events) < 500
