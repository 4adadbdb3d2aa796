"""The ``/v1/session/`` wire format. Expected responses were recorded from Consul 1.8.7."""

import json
import re
from typing import Any

import pytest

from service.ipc import protocol

TEXT = "text/plain; charset=utf-8"
UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}")
UNKNOWN = "adf4238a-882b-9ddc-4a9d-5b6758e4159e"
NOT_36 = "failed session lookup: index error: UUID must be 36 characters"
SECOND = 10**9
MISFIT = "json: cannot unmarshal {} into Go struct field {} of type {}"


def put(worker: Any, uri: str, body: str | None = None) -> Any:
    """Send a PUT to a ``/v1/session/`` endpoint."""
    return worker.call("PUT", "/v1/session/" + uri, None if body is None else body.encode())


def create(worker: Any, **fields: Any) -> str:
    """Create a session and return its ID."""
    reply = put(worker, "create", json.dumps(fields))
    index = reply.headers.pop("X-Kvorum-Index")
    assert int(index) == worker.agent.machine.applied_index
    assert (reply.status, reply.headers) == (
        200,
        {"Content-Type": "application/json", "Content-Length": str(len(reply.body))},
    )
    found: str = json.loads(reply.body)["ID"]
    assert reply.body.decode() == f'{{"ID":"{found}"}}'
    assert UUID.fullmatch(found)
    return found


def about(worker: Any, id_: str) -> Any:
    """Return the session from an info response."""
    found = json.loads(worker.call("GET", f"/v1/session/info/{id_}").body)
    assert len(found) == 1
    return found[0]


def test_new_session_has_consuls_fields_and_defaults(worker: Any) -> None:
    id_ = create(worker)
    reply = worker.call("GET", f"/v1/session/info/{id_}")
    assert (
        reply.body.decode() == f'[{{"ID":"{id_}","Name":"","Node":"n1","LockDelay":15000000000,'
        f'"Behavior":"release","TTL":"","NodeChecks":["serfHealth"],'
        '"ServiceChecks":null,"CreateIndex":4,"ModifyIndex":4}]'
    )
    headers = {
        name: reply.headers[name]
        for name in ("X-Consul-Index", "X-Consul-Knownleader", "X-Consul-Lastcontact")
    }
    assert headers == {
        "X-Consul-Index": "4",
        "X-Consul-Knownleader": "true",
        "X-Consul-Lastcontact": "0",
    }
    assert (
        worker.call("GET", f"/v1/session/info/{id_}?pretty")
        .body.decode()
        .startswith('[\n    {\n        "ID": "')
    )


@pytest.mark.parametrize(
    "body",
    [
        None,
        "",
        "null",
        "{}",
        "{} x",
        '{"Bogus":1,"ID":"x","LockDelay":null,"Name":null,"TTL":null,"Namespace":"default"}',
    ],
)
def test_empty_body_creates_a_default_session(worker: Any, body: str | None) -> None:
    assert put(worker, "create", body).status == 200


TAKEN: list[tuple[str, dict[str, Any]]] = [
    ('{"LockDelay":5}', {"LockDelay": 5 * SECOND}),
    ('{"LockDelay":999}', {"LockDelay": 999 * SECOND}),
    ('{"LockDelay":1000}', {"LockDelay": 1000}),
    ('{"LockDelay":-5}', {"LockDelay": -5 * SECOND}),
    ('{"LockDelay":1.5}', {"LockDelay": SECOND}),
    ('{"LockDelay":0.5}', {"LockDelay": 0}),
    ('{"LockDelay":1e30}', {"LockDelay": 0}),
    ('{"LockDelay":9223372036854775807}', {"LockDelay": 0}),
    ('{"LockDelay":true}', {"LockDelay": 0}),
    ('{"LockDelay":[]}', {"LockDelay": 0}),
    ('{"LockDelay":"0s"}', {"LockDelay": 0}),
    ('{"LockDelay":"500ms"}', {"LockDelay": SECOND // 2}),
    ('{"LockDelay":"500ns"}', {"LockDelay": 500 * SECOND}),
    ('{"LockDelay":"-5s"}', {"LockDelay": -5 * SECOND * SECOND}),
    ('{"LockDelay":"1000000h"}', {"LockDelay": 3600 * 10**6 * SECOND}),
    (
        '{"name":"low","NODE":"n1","lockdelay":"3s","LOCKDELAY":"4s"}',
        {"Name": "low", "LockDelay": 4 * SECOND},
    ),
    ('{"Node":"N1"}', {"Node": "N1"}),
    ('{"TTL":"10s"}', {"TTL": "10s"}),
    ('{"TTL":"+10s"}', {"TTL": "+10s"}),
    ('{"TTL":"86400s"}', {"TTL": "86400s"}),
    ('{"TTL":"1h1m1.5s"}', {"TTL": "1h1m1.5s"}),
    ('{"TTL":"0"}', {"TTL": "0"}),
    ('{"Behavior":""}', {"Behavior": "release"}),
    ('{"Behavior":"delete"}', {"Behavior": "delete"}),
    ('{"NodeChecks":null}', {"NodeChecks": None}),
    ('{"NodeChecks":[]}', {"NodeChecks": []}),
    ('{"NodeChecks":[null]}', {"NodeChecks": ["serfHealth"]}),
    ('{"NodeChecks":["serfHealth","serfHealth"]}', {"NodeChecks": ["serfHealth", "serfHealth"]}),
    ('{"Checks":null}', {"NodeChecks": []}),
    ('{"Checks":["serfHealth"]}', {"NodeChecks": ["serfHealth"]}),
    ('{"Checks":[],"NodeChecks":["serfHealth"]}', {"NodeChecks": []}),
    ('{"Checks":["serfHealth"],"NodeChecks":[]}', {"NodeChecks": []}),
    ('{"ServiceChecks":[]}', {"ServiceChecks": []}),
    (
        '{"ServiceChecks":[{"id":"serfHealth","namespace":"q"}]}',
        {"ServiceChecks": [{"ID": "serfHealth", "Namespace": "q"}]},
    ),
    ('{"Name":"<é\\u2028\\u0000\\ud800"}', {"Name": "<é\u2028\0\ufffd"}),
]


@pytest.mark.gate
@pytest.mark.parametrize(("body", "fields"), TAKEN)
def test_given_session_fields_are_stored(worker: Any, body: str, fields: dict[str, Any]) -> None:
    id_ = json.loads(put(worker, "create", body).body)["ID"]
    found = about(worker, id_)
    assert {name: found[name] for name in fields} == fields


REFUSED = [
    (
        "not json",
        400,
        "Request decode failed: invalid character 'o' in literal null (expecting 'u')",
    ),
    ('{"Name":"x"', 400, "Request decode failed: unexpected EOF"),
    (
        "[]",
        400,
        (
            "Request decode failed: json: cannot unmarshal array into Go value of type struct {"
            " LockDelay interface {}; *structs.Alias }"
        ),
    ),
    (
        "5",
        400,
        (
            "Request decode failed: json: cannot unmarshal number into Go value of type struct {"
            " LockDelay interface {}; *structs.Alias }"
        ),
    ),
    ('{"Name":5}', 400, "Request decode failed: " + MISFIT.format("number", ".Name", "string")),
    (
        '{"LockDelay":"5","Name":5}',
        400,
        "Request decode failed: " + MISFIT.format("number", ".Name", "string"),
    ),
    ('{"ID":5}', 400, "Request decode failed: " + MISFIT.format("number", ".ID", "string")),
    (
        '{"Behavior":5}',
        400,
        "Request decode failed: " + MISFIT.format("number", ".Behavior", "structs.SessionBehavior"),
    ),
    (
        '{"NodeChecks":"x"}',
        400,
        "Request decode failed: " + MISFIT.format("string", ".NodeChecks", "[]string"),
    ),
    (
        '{"NodeChecks":[1]}',
        400,
        "Request decode failed: " + MISFIT.format("number", ".NodeChecks", "string"),
    ),
    (
        '{"Checks":{}}',
        400,
        "Request decode failed: " + MISFIT.format("object", ".Checks", "[]types.CheckID"),
    ),
    (
        '{"Checks":[5]}',
        400,
        "Request decode failed: " + MISFIT.format("number", ".Checks", "types.CheckID"),
    ),
    (
        '{"ServiceChecks":{}}',
        400,
        "Request decode failed: "
        + MISFIT.format("object", ".ServiceChecks", "[]structs.ServiceCheck"),
    ),
    (
        '{"ServiceChecks":["x"]}',
        400,
        "Request decode failed: "
        + MISFIT.format("string", ".ServiceChecks", "structs.ServiceCheck"),
    ),
    (
        '{"ServiceChecks":[{"ID":5}]}',
        400,
        "Request decode failed: "
        + MISFIT.format("number", "ServiceCheck.ServiceChecks.ID", "string"),
    ),
    (
        '{"CreateIndex":-1}',
        400,
        "Request decode failed: " + MISFIT.format("number -1", ".CreateIndex", "uint64"),
    ),
    ('{"LockDelay":"5"}', 400, 'Request decode failed: time: missing unit in duration "5"'),
    ('{"LockDelay":""}', 400, 'Request decode failed: time: invalid duration ""'),
    ('{"Node":"","Behavior":"x","TTL":"abc"}', 500, "Must provide Node"),
    ('{"Behavior":"bogus","TTL":"abc","Node":"nope"}', 500, "Invalid Behavior setting 'bogus'"),
    (
        '{"TTL":"abc","Node":"nope"}',
        500,
        "Session TTL 'abc' invalid: time: invalid duration \"abc\"",
    ),
    ('{"TTL":"10"}', 500, "Session TTL '10' invalid: time: missing unit in duration \"10\""),
    ('{"TTL":"9.999s"}', 500, "Invalid Session TTL '9999000000', must be between [10s=24h0m0s]"),
    (
        '{"TTL":"86400.5s"}',
        500,
        "Invalid Session TTL '86400500000000', must be between [10s=24h0m0s]",
    ),
    ('{"TTL":"-10s"}', 500, "Invalid Session TTL '-10000000000', must be between [10s=24h0m0s]"),
    ('{"Node":"nope","Checks":["q"]}', 500, "Missing node registration"),
    ('{"Checks":["q"],"NodeChecks":["z"]}', 500, "Missing check 'q' registration"),
    (
        '{"NodeChecks":["serfHealth","x"],"ServiceChecks":[{"ID":"z"}]}',
        500,
        "Missing check 'x' registration",
    ),
    ('{"ServiceChecks":[null]}', 500, "Missing check '' registration"),
]


@pytest.mark.gate
@pytest.mark.parametrize(("body", "status", "text"), REFUSED)
def test_invalid_session_gets_consuls_error(worker: Any, body: str, status: int, text: str) -> None:
    """Fields are validated in the same order as in Consul."""
    reply = put(worker, "create", body)
    assert (reply.status, reply.body.decode()) == (status, text)
    assert (reply.headers["Content-Type"], reply.headers["X-Kvorum-Outcome"]) == (TEXT, "rejected")
    assert not worker.agent.received(protocol.Propose)


WRITES = [
    ("create?dc=nope", "{}", 500, "No path to datacenter"),
    (
        "create?dc=nope",
        "x",
        400,
        "Request decode failed: invalid character 'x' looking for beginning of value",
    ),
    (
        "create?ns=a",
        "{}",
        400,
        'Bad request: Invalid query parameter: "ns" - Namespaces are a Consul Enterprise feature',
    ),
    ("destroy/x", None, 500, NOT_36),
    ("destroy/", None, 400, "Missing session"),
    ("destroy/?dc=nope", None, 400, "Missing session"),
    ("destroy/x?dc=nope", None, 500, "No path to datacenter"),
    (f"destroy/{UNKNOWN}", None, 200, "true"),
    (f"destroy/{UNKNOWN}?pretty", None, 200, "true\n"),
    ("renew/", None, 400, "Missing session"),
    ("renew/x?max_stale=x", None, 400, 'Invalid max_stale value "x"'),
    (
        "renew/?stale&consistent",
        None,
        400,
        "Cannot specify ?stale with ?consistent, conflicting semantics.",
    ),
    ("renew/x", None, 500, NOT_36),
    ("renew/x?dc=nope", None, 500, "No path to datacenter"),
    (f"renew/{UNKNOWN}", None, 404, f"Session id '{UNKNOWN}' not found"),
    ("renew/" + "1" * 36, None, 404, f"Session id '{'1' * 36}' not found"),
    (
        "renew/11111111-1111-1111-1111-1111111111zz",
        None,
        500,
        "failed session lookup: index error: Invalid UUID: encoding/hex: invalid byte: U+007A 'z'",
    ),
]


@pytest.mark.gate
@pytest.mark.parametrize(("uri", "body", "status", "text"), WRITES)
def test_invalid_session_writes_answer_as_in_consul(
    worker: Any, uri: str, body: str | None, status: int, text: str
) -> None:
    reply = put(worker, uri, body)
    assert (reply.status, reply.body.decode()) == (status, text)
    assert "X-Consul-Index" not in reply.headers


def test_session_writes_except_renewal_ignore_invalid_read_options(worker: Any) -> None:
    assert put(worker, "create?stale&consistent&index=x&wait=y&dc=dc1", "{}").status == 200
    for uri, status in (("create", 200), (f"destroy/{UNKNOWN}", 200), (f"renew/{UNKNOWN}", 400)):
        assert (
            worker.call("PUT", f"/v1/session/{uri}", b"", Cache_Control="max-age=x").status
            == status
        )


READS = [
    ("info/", 400, "Missing session", None),
    ("info/x", 500, NOT_36, "1"),
    ("info/a/b", 500, NOT_36, "1"),
    (f"info/{UNKNOWN}?dc=nope", 500, "No path to datacenter", "1"),
    ("list?dc=nope", 500, "No path to datacenter", "1"),
    ("node/?dc=nope", 400, "Missing node name", None),
    ("node/n1?dc=nope", 500, "No path to datacenter", "1"),
    (
        "list?stale&consistent",
        400,
        "Cannot specify ?stale with ?consistent, conflicting semantics.",
        None,
    ),
    ("list", 200, "[]", "1"),
    (f"info/{UNKNOWN}", 200, "[]", "1"),
    ("info/" + "1" * 36, 200, "[]", "1"),
    ("node/n1", 200, "[]", "1"),
]


@pytest.mark.parametrize(("uri", "status", "text", "index"), READS)
def test_empty_and_invalid_reads_answer_as_in_consul(
    worker: Any, uri: str, status: int, text: str, index: str | None
) -> None:
    """As in Consul, some errors have index headers that report no known leader."""
    reply = worker.call("GET", "/v1/session/" + uri)
    assert (reply.status, reply.body.decode(), reply.headers.get("X-Consul-Index")) == (
        status,
        text,
        index,
    )
    if index:
        assert reply.headers["X-Consul-Knownleader"] == ("false" if status == 500 else "true")


def test_sessions_are_listed_for_all_nodes_or_one(worker: Any) -> None:
    """Node names are case-insensitive, and sessions are sorted by ID."""
    ids = sorted(create(worker) for _ in range(3))
    other = create(worker, Node="N1")
    for uri in ("list", "node/n1", "node/N1"):
        reply = worker.call("GET", f"/v1/session/{uri}")
        assert [found["ID"] for found in json.loads(reply.body)] == sorted([*ids, other])
        assert reply.headers["X-Consul-Index"] == "7"
    assert put(worker, f"destroy/{other.upper()}").body == b"true"
    worker.put("key")
    reply = worker.call("GET", f"/v1/session/info/{ids[0].upper()}")
    assert (json.loads(reply.body)[0]["ID"], reply.headers["X-Consul-Index"]) == (ids[0], "8")


def test_read_without_its_trailing_slash_is_redirected(worker: Any) -> None:
    for name in ("info", "node"):
        reply = worker.call("GET", f"/v1/session/{name}")
        assert (reply.status, reply.headers["Location"]) == (301, f"/v1/session/{name}/")


def test_other_methods_get_405(worker: Any) -> None:
    for name, allowed in (
        ("create", "PUT"),
        ("destroy/x", "PUT"),
        ("renew/x", "PUT"),
        ("info/x", "GET"),
        ("list", "GET"),
        ("node/x", "GET"),
    ):
        for method in {"GET", "PUT", "POST", "DELETE"} - {allowed}:
            reply = worker.call(method, f"/v1/session/{name}")
            assert (reply.status, reply.headers["Allow"], reply.body.decode()) == (
                405,
                f"OPTIONS,{allowed}",
                f"method {method} not allowed",
            )
        assert (
            worker.call("OPTIONS", f"/v1/session/{name}").headers["Allow"] == f"OPTIONS,{allowed}"
        )


def test_renewal_returns_the_session_and_keeps_the_index(worker: Any) -> None:
    """A renewal goes through the Raft log even if the session has no TTL."""
    for fields in ({}, {"TTL": "10s"}):
        id_ = create(worker, **fields)
        before = worker.call("GET", f"/v1/session/info/{id_}")
        sent = len(worker.agent.received(protocol.Propose))
        assert put(worker, f"renew/{id_}")[::2] == (200, before.body)
        assert worker.call("GET", f"/v1/session/info/{id_}") == before
        assert len(worker.agent.received(protocol.Propose)) == sent + 1


def test_write_is_rejected_if_the_barrier_before_it_fails(worker: Any) -> None:
    worker.agent.failing = "unknown"
    assert put(worker, "create").headers["X-Kvorum-Outcome"] == "rejected"
    assert not worker.agent.received(protocol.Propose)


def test_failed_write_reports_its_outcome(worker: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("service.api.reads.queries.StateReads.barrier", lambda _: None)
    for failing, outcome in (("unknown", "unknown"), ("no-leader", "rejected")):
        worker.agent.failing = failing
        for uri in ("create", f"renew/{UNKNOWN}", f"destroy/{UNKNOWN}"):
            reply = put(worker, uri)
            assert (reply.status, reply.headers["X-Kvorum-Outcome"]) == (500, outcome)
