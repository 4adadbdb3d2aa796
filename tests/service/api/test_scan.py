"""Paginated key listings with ``GET /v1/scan``."""

import json
import random
from base64 import b64decode
from typing import Any
from urllib.parse import quote, unquote_to_bytes

import pytest

from service.domain.codec import encode
from service.domain.commands import KvPut
from service.store.rows import scans
from tests.support.acl_admin import AclAdmin

KEYS = [b"a", b"a/", b"a/1", b"a/2", b"a0", b"b", b"\xc3\xbc", b"\xff", b"\xff\xff"]


def fill(worker: Any, keys: list[bytes] = KEYS) -> None:
    """Write the given keys."""
    for key in random.Random(7).sample(keys, len(keys)):
        worker.client.propose(encode(KvPut(key, b"v" + key, 2**63)))


def scan(worker: Any, query: str = "") -> tuple[list[dict[str, Any]], str | None]:
    """Return a page's entries and the next cursor."""
    reply = worker.call("GET", f"/v1/scan?{query}")
    assert (reply.status, reply.headers["Content-Type"]) == (200, "application/json")
    found = json.loads(reply.body)
    return found["entries"], found["next"]


@pytest.mark.gate
@pytest.mark.parametrize("limit", [1, 2, 3, len(KEYS), 1000])
@pytest.mark.parametrize("prefix", [b"", b"a", b"a/", b"\xff", b"none"])
def test_pages_list_each_key_once_in_order(worker: Any, prefix: bytes, limit: int) -> None:
    fill(worker)
    expected = [key for key in sorted(KEYS) if key.startswith(prefix)]
    values: list[bytes] = []
    start: str | None = ""
    pages = 0
    while start is not None:
        entries, start = scan(worker, f"prefix={quote(prefix)}&limit={limit}&start={start}")
        assert len(entries) == limit or start is None
        values += [b64decode(entry["Value"]) for entry in entries]
        pages += 1
    assert values == [b"v" + key for key in expected]
    assert pages == max(1, -(-len(expected) // limit))


def test_entries_match_those_of_the_kv_route(worker: Any) -> None:
    index = worker.put("a", b"v")
    reply = worker.call("GET", "/v1/scan")
    assert reply.body == b'{"entries":%b,"next":null}' % worker.call("GET", "/v1/kv/a").body
    assert (reply.headers["X-Consul-Index"], reply.headers["X-Consul-Knownleader"]) == (
        str(index),
        "true",
    )
    assert json.loads(worker.call("GET", "/v1/scan?pretty").body) == json.loads(reply.body)


def test_scan_begins_at_the_start_key_within_the_prefix(worker: Any) -> None:
    fill(worker)
    assert [entry["Key"] for entry in scan(worker, "start=a/11&limit=2")[0]] == ["a/2", "a0"]
    assert [entry["Key"] for entry in scan(worker, "prefix=a/&start=a")[0]] == ["a/", "a/1", "a/2"]
    assert scan(worker, "prefix=a/&start=b") == ([], None)


def test_limit_zero_gives_an_empty_last_page(worker: Any) -> None:
    """Otherwise, a pagination loop would never finish."""
    fill(worker)
    assert scan(worker, "limit=0") == ([], None)


def test_page_size_is_limited_in_bytes(worker: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Large values shorten a page, but it always has at least one entry."""
    monkeypatch.setattr(scans, "PAGE_BYTES", 10)
    keys = [b"k%d" % number for number in range(7)]
    fill(worker, keys)
    seen: list[bytes] = []
    start: str | None = ""
    while start is not None:
        entries, start = scan(worker, f"start={start}")
        assert 1 <= len(entries) <= 2
        seen += [entry["Key"].encode() for entry in entries]
        assert start is None or unquote_to_bytes(start) not in seen
    assert seen == keys


def test_page_is_consistent_despite_concurrent_writes(
    worker: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(worker, [b"a", b"b"])
    plain = scans.read
    machine = worker.agent.machine

    def overtaken(*arguments: Any) -> Any:
        entry = (1).to_bytes(8, "big") + encode(KvPut(b"b", b"new"))
        machine.apply([(machine.applied_index + 1, 1, entry)])
        return plain(*arguments)

    monkeypatch.setattr(scans, "read", overtaken)
    assert [b64decode(entry["Value"]) for entry in scan(worker)[0]] == [b"va", b"vb"]
    monkeypatch.undo()
    assert [b64decode(entry["Value"]) for entry in scan(worker)[0]] == [b"va", b"new"]


@pytest.mark.parametrize(
    "query", ["", "stale", "consistent", "consistency=stale", "consistency=available"]
)
def test_scan_supports_every_consistency_mode(worker: Any, query: str) -> None:
    fill(worker)
    reply = worker.call("GET", f"/v1/scan?{query}")
    assert reply.headers["X-Kvorum-Consistency"] == ("stale" if "stale" in query else "leader")
    worker.agent.failing = "no-leader"
    worker.agent.update_state(leader_known=False, leading=False)
    worker.until(lambda: not worker.client.node_state.leader_known)
    reply = worker.call("GET", f"/v1/scan?{query}")
    alone = "stale" in query or "available" in query
    assert (reply.status, json.loads(reply.body).get("detail")) == (
        (200, None) if alone else (503, "No cluster leader: as the test wants it")
    )


@pytest.mark.parametrize(
    ("query", "text"),
    [
        ("limit=10001", "limit is '10001'; expected a number from 0 to 10000"),
        ("limit=-1", "limit is '-1'; expected a number from 0 to 10000"),
        ("limit=", "limit is ''; expected a number from 0 to 10000"),
        ("limit=" + "9" * 50, f"limit is '{'9' * 50}'; expected a number from 0 to 10000"),
        (
            "index=7",
            "/v1/scan does not wait for changes; to wait, use GET /v1/kv/PREFIX?recurse&index=N",
        ),
        (
            "consistency=x",
            'Invalid consistency "x", expected one of default, consistent, stale, available',
        ),
    ],
)
def test_invalid_parameters_are_refused(worker: Any, query: str, text: str) -> None:
    reply = worker.call("GET", f"/v1/scan?{query}")
    assert (reply.status, reply.headers["Content-Type"]) == (400, "application/problem+json")
    assert json.loads(reply.body)["detail"] == text


RULES = """key_prefix "" { policy = "read" }
key_prefix "a/" { policy = "deny" }
key_prefix "a/seen/" { policy = "list" }
key "a/2" { policy = "write" }
key "b" { policy = "deny" }
"""
SEEN = [b"a", b"a/2", b"a/seen/1", b"a/seen/2", b"a0", b"c", b"\xff"]
HIDDEN = [b"a/", b"a/1", b"a/20", b"a/seen", b"a/z", b"b"]


@pytest.mark.parametrize("limit", [1, 2, 3, 6, 7, 100])
def test_pages_contain_only_readable_keys(acl: AclAdmin, limit: int) -> None:
    """Every page but the last is full, and cursors never reveal hidden keys."""
    fill(acl.worker, SEEN + HIDDEN)
    token = acl.token(RULES)["SecretID"]
    values: list[bytes] = []
    start: str | None = ""
    while start is not None:
        reply = acl.call("GET", f"/v1/scan?limit={limit}&start={start}", token=token)
        assert reply.status == 200
        found = json.loads(reply.body)
        start = found["next"]
        assert len(found["entries"]) == limit or start is None
        assert start is None or unquote_to_bytes(start) in SEEN
        values += [b64decode(entry["Value"]) for entry in found["entries"]]
    assert values == [b"v" + key for key in SEEN]


def test_hidden_start_key_continues_at_the_next_readable_one(acl: AclAdmin) -> None:
    fill(acl.worker, SEEN + HIDDEN)
    token = acl.token(RULES)["SecretID"]
    for query, expected in (
        ("prefix=b", []),
        ("prefix=a/1", []),
        ("prefix=a/2", ["a/2"]),
        ("prefix=a/&start=a/1", ["a/2", "a/seen/1", "a/seen/2"]),
        ("prefix=a/s", ["a/seen/1", "a/seen/2"]),
        ("prefix=a&start=a/seen/11&limit=9", ["a/seen/2", "a0"]),
        ("start=b&limit=1", ["c"]),
    ):
        status, body = acl.get(f"/v1/scan?{query}", token)
        assert (status, [entry["Key"] for entry in json.loads(body)["entries"]]) == (
            200,
            expected,
        ), query


def test_anonymous_sees_nothing_and_unknown_token_is_refused(acl: AclAdmin) -> None:
    fill(acl.worker)
    assert acl.get("/v1/scan", "") == (200, '{"entries":[],"next":null}')
    made = acl.token('key "a" { policy = "read" }')
    assert [
        entry["Key"] for entry in json.loads(acl.get("/v1/scan", made["SecretID"])[1])["entries"]
    ] == ["a"]
    assert acl.call("DELETE", f"/v1/acl/token/{made['AccessorID']}").status == 200
    for query in ("", "stale", "consistency=available"):
        status, body = acl.get(f"/v1/scan?{query}", made["SecretID"])
        assert (status, json.loads(body)["type"]) == (403, "urn:kvorum:problem:permission-denied")
    assert len(json.loads(acl.get("/v1/scan")[1])["entries"]) == len(KEYS)
