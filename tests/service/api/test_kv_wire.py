"""The ``/v1/kv/`` wire format, on both the fast path and Flask.

Expected responses were recorded from Consul 1.8.7.
"""

import json
from typing import Any

import pytest

from kvorum.serving.targets import ESCAPE_ADVICE

JSON = "application/json"
TEXT = "text/plain; charset=utf-8"
NO_NAMESPACES = "Namespaces are a Consul Enterprise feature"
TOO_LARGE = (
    "Request body(524289 bytes) too large, max size: 524288 bytes. See"
    " https://www.consul.io/docs/agent/options.html#kv_max_value_size."
)
SYNTAX = "strconv.ParseUint: parsing {}: invalid syntax"
UNKNOWN_SESSION = "12345678-1234-1234-1234-123456789012"
CONFLICTING_READS = "Cannot specify ?stale with ?consistent, conflicting semantics."


REFUSED_WRITES = [
    ("PUT", "a?flags=x&flags=1", 500, SYNTAX.format('"x"')),
    (
        "PUT",
        "a?flags=18446744073709551616",
        500,
        'strconv.ParseUint: parsing "18446744073709551616": value out of range',
    ),
    ("PUT", "a?flags", 500, SYNTAX.format('""')),
    ("PUT", "a?flags=+1", 500, SYNTAX.format('" 1"')),
    ("PUT", "a?flags=%22a%0a%ff%c3%a9", 500, SYNTAX.format('"\\"a\\n\\xffé"')),
    ("PUT", "a?cas=zz&flags=yy", 500, SYNTAX.format('"yy"')),
    ("PUT", "a?cas=-1", 500, SYNTAX.format('"-1"')),
    ("PUT", "a?flags=%zz", 500, f"The query has {ESCAPE_ADVICE}."),
    ("PUT", "a?cas=1;acquire=x", 400, "Conflicting flags: acquire=x&cas=1"),
    (
        "PUT",
        "a?cas=1&acquire=a%20b&x=%2F+~!*()",
        400,
        "Conflicting flags: acquire=a+b&cas=1&x=%2F+~%21%2A%28%29",
    ),
    ("PUT", "a?release=&acquire=", 400, "Conflicting flags: acquire=&release="),
    ("PUT", "a?acquire=abc", 500, "failed session lookup: index error: UUID must be 36 characters"),
    ("PUT", "a?acquire", 500, "missing session"),
    ("PUT", "a?release=", 500, "missing session"),
    ("PUT", f"a?acquire={UNKNOWN_SESSION}", 500, f'invalid session "{UNKNOWN_SESSION}"'),
    ("PUT", "", 400, "Missing key name"),
    ("PUT", "a?wait=abc&index=x", 400, "Invalid wait time"),
    ("PUT", "a?stale&consistent", 400, CONFLICTING_READS),
    ("PUT", "a?dc=nope", 500, "No path to datacenter"),
    ("PUT", "a?dc=nope&flags=x", 500, SYNTAX.format('"x"')),
    ("PUT", "a?dc=nope&ns=a", 400, f'Bad request: Invalid query parameter: "ns" - {NO_NAMESPACES}'),
    ("DELETE", "", 400, "Missing key name"),
    ("DELETE", "?cas=1", 400, "Missing key name"),
    ("DELETE", "a?cas=0&recurse", 400, "Conflicting flags: cas=0&recurse="),
    ("DELETE", "a?cas", 500, SYNTAX.format('""')),
    ("DELETE", "a?dc=nope", 500, "No path to datacenter"),
]


@pytest.mark.gate
@pytest.mark.parametrize("case", REFUSED_WRITES)
def test_invalid_write_gets_consuls_error(
    call: Any, worker: Any, case: tuple[str, str, int, str]
) -> None:
    method, uri, status, text = case
    reply = call(method, f"/v1/kv/{uri}", b"v")
    assert (reply.status, reply.body.decode()) == (status, text)
    assert reply.headers.get("Content-Type") == (TEXT if text else None)
    assert reply.headers["X-Kvorum-Outcome"] == "rejected"
    assert not worker.reader.list(b"").rows


REFUSED_READS = [
    ("a?stale&consistent", 400, CONFLICTING_READS),
    ("a?cached&consistent", 400, "Cannot specify ?cached with ?consistent, conflicting semantics."),
    ("?recurse&stale&consistent&wait=z", 400, CONFLICTING_READS),
    ("a?consistent&max_stale=1ms", 400, CONFLICTING_READS),
    ("a?max_stale=abc", 400, 'Invalid max_stale value "abc"'),
    ("a?index=-1", 400, "Invalid index"),
    ("a?index=%2B5", 400, "Invalid index"),
    ("?keys&wait=10", 400, "Invalid wait time"),
    ("?raw", 400, "Missing key name; to list keys, use /v1/kv/?keys"),
    ("?dc=nope", 400, "Missing key name; to list keys, use /v1/kv/?keys"),
    ("a?dc=nope", 500, "No path to datacenter"),
    ("a?ns=a", 400, f'Bad request: Invalid query parameter: "ns" - {NO_NAMESPACES}'),
]


@pytest.mark.gate
@pytest.mark.parametrize(("uri", "status", "text"), REFUSED_READS)
def test_invalid_read_gets_consuls_error(call: Any, uri: str, status: int, text: str) -> None:
    reply = call("GET", f"/v1/kv/{uri}")
    assert (reply.status, reply.body.decode(), reply.headers["Content-Type"]) == (
        status,
        text,
        TEXT,
    )
    assert {name for name in reply.headers if name.startswith("X-")} <= {"X-Kvorum-Reason"}


@pytest.mark.parametrize("parameter", ["wait", "max_stale"])
def test_duration_without_a_unit_gets_a_hint(call: Any, parameter: str) -> None:
    assert "with a unit" in call("GET", f"/v1/kv/a?{parameter}=5").headers["X-Kvorum-Reason"]


@pytest.mark.parametrize(
    ("header", "value", "text"),
    [
        (
            "X_Consul_Namespace",
            "x",
            f'Bad request: Invalid header: "X-Consul-Namespace" - {NO_NAMESPACES}',
        ),
        ("Cache_Control", "max-age=abc", "Invalid Cache-Control header."),
    ],
)
def test_invalid_header_gets_consuls_error(call: Any, header: str, value: str, text: str) -> None:
    reply = call("GET", "/v1/kv/a", **{header: value})
    assert (reply.status, reply.body.decode()) == (400, text)


@pytest.mark.parametrize(
    "value",
    [
        "max-age",
        "max-age , stale-if-error",
        "no-cache",
        "max-age=5, must-revalidate",
        "Max-Age=-1",
        "",
    ],
)
def test_valid_cache_control_is_accepted(call: Any, value: str) -> None:
    """A directive without a number is ignored."""
    assert call("PUT", "/v1/kv/a", b"v", Cache_Control=value).body == b"true"


@pytest.mark.gate
@pytest.mark.parametrize(
    "query",
    [
        "",
        *[
            "?dc=dc1",
            "?dc=",
            "?ns=",
            "?token=x",
            "?filter=x",
            "?stale",
            "?consistent=false",
            "?max_stale=1s",
            "?index=0",
            "?leader",
        ],
    ],
)
def test_get_returns_the_entry_and_index_headers(call: Any, worker: Any, query: str) -> None:
    index = worker.put("a", b"v")
    reply = call("GET", f"/v1/kv/a{query}")
    assert (
        reply.body
        == b'[{"LockIndex":0,"Key":"a","Flags":0,"Value":"dg==","CreateIndex":%d,"ModifyIndex":%d}]'
        % (index, index)
    )
    expected = {
        "Content-Type": JSON,
        "X-Consul-Index": str(index),
        "X-Consul-Knownleader": "true",
        "X-Consul-Lastcontact": "0",
    }
    assert reply.headers == expected | {
        "ETag": f'"{index}"',
        "Content-Length": str(len(reply.body)),
    }


def test_missing_key_is_an_empty_404_with_an_index(call: Any) -> None:
    reply = call("GET", "/v1/kv/none")
    assert (reply.status, reply.body) == (404, b"")
    assert reply.headers == {
        "X-Consul-Index": "1",
        "X-Consul-Knownleader": "true",
        "X-Consul-Lastcontact": "0",
        "Content-Length": "0",
    }


def test_raw_returns_the_bytes_with_safe_headers(call: Any, worker: Any) -> None:
    """The headers prevent a browser from executing the value."""
    value = bytes(range(256))
    worker.put("a", value)
    reply = call("GET", "/v1/kv/a?raw")
    assert (reply.status, reply.body, reply.headers["Content-Type"]) == (200, value, TEXT)
    assert (reply.headers["X-Content-Type-Options"], reply.headers["Content-Security-Policy"]) == (
        "nosniff",
        "sandbox",
    )
    assert call("GET", "/v1/kv/none?raw").status == 404


def test_put_stores_body_and_flags(call: Any, worker: Any) -> None:
    assert (
        call(
            "PUT",
            "/v1/kv/a?flags=3",
            b"flags=5",
            Content_Type="application/x-www-form-urlencoded",
        ).body
        == b"true"
    )
    row = worker.reader.get(b"a").row
    assert (row.value, row.flags) == (b"flags=5", 3)
    assert call("PUT", "/v1/kv/a?cas=0", b"no").body == b"false"
    assert call("PUT", f"/v1/kv/a?cas={row.modify_index}&pretty", b"yes").body == b"true\n"
    assert call("PUT", f"/v1/kv/a?cas={row.modify_index}&pretty", b"no").body == b"false\n"
    row = worker.reader.get(b"a").row
    assert (row.value, row.flags) == (b"yes", 0)
    assert call("PUT", f"/v1/kv/a?release={UNKNOWN_SESSION}", b"no").body == b"false"
    reply = call("PUT", "/v1/kv/a")
    row = worker.reader.get(b"a").row
    version = {"X-Kvorum-Index": str(row.modify_index), "ETag": f'"{row.modify_index}"'}
    assert (reply.status, reply.headers) == (
        200,
        {"Content-Type": JSON, "Content-Length": "4"} | version,
    )
    assert row.value == b""


def test_value_one_byte_over_the_limit_is_refused(call: Any, worker: Any) -> None:
    assert call("PUT", "/v1/kv/a", b"x" * 524288).body == b"true"
    reply = call("PUT", "/v1/kv/a", b"x" * 524289)
    assert (reply.status, reply.body.decode(), reply.headers["X-Kvorum-Outcome"]) == (
        413,
        TOO_LARGE,
        "rejected",
    )
    assert call("PUT", "/v1/kv/a?flags=zz", b"x" * 524289).body.decode() == SYNTAX.format('"zz"')
    assert call("PUT", "/v1/kv/a", b"y" * 524289, Transfer_Encoding="chunked").status == 413
    assert call("PUT", "/v1/kv/b", b"abcd", Transfer_Encoding="chunked").body == b"true"
    assert [row.value for row in worker.reader.list(b"").rows] == [b"x" * 524288, b"abcd"]


def test_truncated_body_is_not_stored(call: Any, worker: Any) -> None:
    reply = call("PUT", "/v1/kv/b", b"abc", announced=9)
    assert (reply.status, reply.body) == (400, b"The request body ended after 3 of 9 bytes.")
    assert worker.reader.get(b"b").row is None
    assert call("PUT", "/v1/kv/b").body == b"true"
    assert worker.reader.get(b"b").row.value == b""


def test_delete_removes_a_key_or_a_prefix(call: Any, worker: Any) -> None:
    first = worker.put("t/a")
    for key in ("t/b", "t", "tt", "u"):
        worker.put(key)
    assert call("DELETE", "/v1/kv/t").body == b"true"
    assert call("DELETE", "/v1/kv/none").body == b"true"
    assert call("DELETE", "/v1/kv/none?cas=7").body == b"true"
    assert call("DELETE", f"/v1/kv/t/a?cas={first + 1}").body == b"false"
    assert call("DELETE", "/v1/kv/t/a?cas=0").body == b"false"
    assert call("DELETE", f"/v1/kv/t/a?cas={first}&pretty").body == b"true\n"
    assert worker.reader.keys(b"").keys == [b"t/b", b"tt", b"u"]
    assert call("DELETE", "/v1/kv/t?recurse").body == b"true"
    assert worker.reader.keys(b"").keys == [b"u"]


def test_recurse_lists_entries_and_keys_lists_names(call: Any, worker: Any) -> None:
    """``?keys`` takes precedence over ``?recurse``."""
    for key in ("t/b/c", "t/a", "t/b", "tx", "u"):
        worker.put(key)
    entries = json.loads(call("GET", "/v1/kv/t?recurse&separator=/&raw").body)
    assert [entry["Key"] for entry in entries] == ["t/a", "t/b", "t/b/c", "tx"]
    assert list(entries[0]) == ["LockIndex", "Key", "Flags", "Value", "CreateIndex", "ModifyIndex"]
    assert call("GET", "/v1/kv/t?recurse&keys").body == b'["t/a","t/b","t/b/c","tx"]'
    assert call("GET", "/v1/kv/t/?keys&separator=%2F").body == b'["t/a","t/b","t/b/"]'
    assert call("GET", "/v1/kv/?keys&seperator=/").body == b'["t/","tx","u"]'
    assert call("GET", "/v1/kv/t/b?keys&pretty").body == b'[\n    "t/b",\n    "t/b/c"\n]\n'
    assert (
        call("GET", "/v1/kv/nope?recurse").status == call("GET", "/v1/kv/nope?keys").status == 404
    )


def test_empty_store_has_an_empty_key_list_and_no_entries(call: Any) -> None:
    assert (call("GET", "/v1/kv/?keys").status, call("GET", "/v1/kv/?keys").body) == (200, b"[]")
    assert call("GET", "/v1/kv/?recurse").status == 404


@pytest.mark.parametrize(
    ("path", "key"),
    [
        ("a%20b", b"a b"),
        ("a+b", b"a+b"),
        ("a%2Fb", b"a/b"),
        ("\xc3\xbc", b"\xc3\xbc"),
        ("%FF", b"\xff"),
        ("x" * 8000, b"x" * 8000),
        ("a#b", b"a#b"),
    ],
)
def test_key_is_the_decoded_path_byte_for_byte(
    call: Any, worker: Any, path: str, key: bytes
) -> None:
    assert call("PUT", f"/v1/kv/{path}", b"v").body == b"true"
    assert worker.reader.get(key).row.value == b"v"
    assert call("GET", f"/v1/kv/{path}?raw").body == b"v"


def test_posting_a_key_suggests_put(call: Any) -> None:
    reply = call("POST", "/v1/kv/a", b"v")
    assert reply[::2] == (405, b"method POST not allowed; to write a key, use PUT (curl -X PUT)")


@pytest.mark.parametrize("method", ["PATCH", "FOO", "get", "HEAD"])
def test_other_methods_get_405(call: Any, method: str) -> None:
    reply = call(method, "/v1/kv/?stale&consistent", b"")
    text = b"" if method == "HEAD" else f"method {method} not allowed".encode()
    assert (reply.status, reply.body, reply.headers["Allow"]) == (
        405,
        text,
        "OPTIONS,GET,PUT,DELETE",
    )
    assert call("OPTIONS", "/v1/kv/a").headers == {
        "Allow": "OPTIONS,GET,PUT,DELETE",
        "Content-Length": "0",
    }


@pytest.mark.parametrize("kind", ["no-leader", "rejected", "unknown"])
def test_failed_write_says_whether_it_may_have_happened(call: Any, worker: Any, kind: str) -> None:
    worker.agent.failing = kind
    for method, body in (("PUT", b"v"), ("DELETE", None)):
        reply = call(method, "/v1/kv/a", body)
        assert (reply.status, reply.headers["Content-Type"]) == (500, TEXT)
        assert reply.headers["X-Kvorum-Outcome"] == ("unknown" if kind == "unknown" else "rejected")
    for uri in ("a", "?keys", "a?consistent"):
        reply = call("GET", f"/v1/kv/{uri}")
        assert reply.status == 500
        assert "X-Kvorum-Outcome" not in reply.headers
        if kind == "no-leader":
            assert reply.body == b"No cluster leader"
    assert call("GET", "/v1/kv/a?stale").status == 404


def test_request_id_and_reason_are_replicated(call: Any, worker: Any) -> None:
    """An invalid request ID is ignored, but a reason that's too long is rejected."""
    seen: list[Any] = []
    worker.agent.on_command = seen.append
    reply = call(
        "PUT",
        "/v1/kv/a",
        b"v",
        X_Request_Id="r-1",
        X_Change_Reason="größer".encode().decode("latin-1"),
    )
    assert reply.headers["X-Request-Id"] == "r-1"
    origin = seen[0].command.origin
    assert (origin.request_id, origin.reason) == ("r-1", "größer")
    assert "X-Request-Id" not in call("PUT", "/v1/kv/a", b"v", X_Request_Id="\xff").headers
    reply = call("DELETE", "/v1/kv/a", X_Change_Reason="x" * 1025)
    assert (reply.status, reply.body) == (
        400,
        b"X-Change-Reason is 1025 bytes long; at most 1024 are allowed.",
    )


@pytest.mark.parametrize("uri", ["/v1/kv/a?keys", "/v1/kv/?recurse&pretty", "/v1/scan?pretty"])
def test_listing_keeps_invalid_utf8_only_on_request(worker: Any, uri: str) -> None:
    worker.call("PUT", "/v1/kv/a%FF", b"")
    assert rb'"a\ufffd"' in worker.call("GET", uri).body
    assert rb'"a\udcff"' in worker.call("GET", uri + "&exact-keys").body


def test_body_size_error_says_when_the_limit_is_not_configurable(worker: Any) -> None:
    reply = worker.call("PUT", "/v1/operator/autopilot/configuration", b"", announced=10**9)
    assert (reply.status, reply.body.endswith(b" bytes. This limit is fixed.")) == (413, True)
