"""ETags, write indexes, and conditional requests, on both the fast path and Flask."""

import json
from typing import Any

import pytest

from service.domain import codec
from service.domain.commands import KvConditional, KvDelete, KvPut


def test_write_response_has_the_log_index_and_the_etag_of_the_key(call: Any, worker: Any) -> None:
    """The ETag is the key's ModifyIndex, which doesn't change if the same value is rewritten."""
    first = call("PUT", "/v1/kv/a", b"v").headers
    again = call("PUT", "/v1/kv/a", b"v").headers
    assert (first["X-Kvorum-Index"], first["ETag"]) == ("4", '"4"')
    assert (again["X-Kvorum-Index"], again["ETag"]) == ("5", '"4"')
    assert call("GET", "/v1/kv/a").headers["ETag"] == '"4"'
    refused = call("PUT", "/v1/kv/a?cas=9", b"w")
    assert (refused.body, refused.headers["X-Kvorum-Index"], refused.headers["ETag"]) == (
        b"false",
        "6",
        '"4"',
    )
    gone = call("DELETE", "/v1/kv/a").headers
    assert gone["X-Kvorum-Index"] == "7"
    assert "ETag" not in gone
    worker.put("t/a")
    assert call("DELETE", "/v1/kv/t?recurse").headers["X-Kvorum-Index"] == "9"


def test_write_with_an_always_true_condition_returns_the_version(call: Any) -> None:
    """No key has an empty ETag, but the condition forces a lookup that yields the version."""
    tags = [
        call("PUT", "/v1/kv/a", value, If_None_Match='""').headers["ETag"]
        for value in (b"v", b"v", b"w")
    ]
    assert tags == ['"4"', '"4"', '"6"']


def test_lock_write_returns_its_index_and_key_version(call: Any, worker: Any) -> None:
    """Reacquiring a lock doesn't change the version. A transaction has an index but no ETag."""
    session = json.loads(worker.call("PUT", "/v1/session/create").body)["ID"]
    first = call("PUT", f"/v1/kv/a?acquire={session}", b"v").headers
    again = call("PUT", f"/v1/kv/a?acquire={session}", b"v").headers
    assert (first["X-Kvorum-Index"], first["ETag"]) == ("5", '"5"')
    assert (again["X-Kvorum-Index"], again["ETag"]) == ("6", '"5"')
    headers = call("PUT", "/v1/txn", b'[{"KV":{"Verb":"set","Key":"b","Value":"eA=="}}]').headers
    assert headers["X-Kvorum-Index"] == "7"
    assert "ETag" not in headers


@pytest.mark.gate
@pytest.mark.parametrize(
    ("tags", "status"),
    [
        ('"4"', 304),
        ("*", 304),
        ('W/"4"', 304),
        ('"1", "4"', 304),
        (' "x,y" ,"4" ', 304),
        ('"5"', 200),
        ('"04"', 200),
        ("4", 200),
        ('"4', 200),
        ('"4" "5"', 200),
        ("", 200),
    ],
)
def test_read_with_a_matching_etag_gets_304(call: Any, worker: Any, tags: str, status: int) -> None:
    worker.put("a", b"v")
    plain = call("GET", "/v1/kv/a?raw")
    reply = call("GET", "/v1/kv/a?raw", If_None_Match=tags)
    assert reply.status == status
    if status == 200:
        assert reply == plain
        return
    assert reply.body == b""
    assert reply.headers == {
        name: plain.headers[name]
        for name in ("X-Consul-Index", "X-Consul-Knownleader", "X-Consul-Lastcontact", "ETag")
    }
    assert call("GET", "/v1/kv/none", If_None_Match="*").status == 404


BODIES = {"PUT": b"w", "DELETE": None}
WRITES = [
    ("If_Match", '"4"', True),
    ("If_Match", "*", True),
    ("If_Match", '"3", "4"', True),
    ("If_Match", '"5"', False),
    ("If_Match", 'W/"4"', False),
    ("If_Match", '"none"', False),
    ("If_Match", '"' + "4" * 30 + '"', False),
    ("If_None_Match", "*", False),
    ("If_None_Match", '"4"', False),
    ("If_None_Match", 'W/"4"', False),
    ("If_None_Match", '"5"', True),
]


@pytest.mark.gate
@pytest.mark.parametrize("method", ["PUT", "DELETE"])
@pytest.mark.parametrize("case", WRITES)
def test_write_applies_only_if_its_etag_condition_holds(
    call: Any, worker: Any, method: str, case: tuple[str, str, bool]
) -> None:
    header, tags, holds = case
    worker.put("a", b"v")
    reply = call(method, "/v1/kv/a", BODIES[method], **{header: tags})
    row = worker.reader.get(b"a").row
    if holds:
        assert (reply.status, reply.body) == (200, b"true")
        assert row is None if method == "DELETE" else row.value == b"w"
        return
    problem = json.loads(reply.body)
    assert (reply.status, problem["status"], problem["modify_index"]) == (412, 412, 4)
    assert (
        reply.headers["Content-Type"],
        reply.headers["X-Kvorum-Outcome"],
        reply.headers["ETag"],
    ) == ("application/problem+json", "rejected", '"4"')
    assert (row.value, row.modify_index) == (b"v", 4)


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_write_with_if_match_gets_412_if_the_key_is_missing(call: Any, method: str) -> None:
    """Not even ``*`` matches a missing key."""
    for tags in ("*", '"4"'):
        reply = call(method, "/v1/kv/a", BODIES[method], If_Match=tags)
        assert (reply.status, json.loads(reply.body)["modify_index"]) == (412, 0)
        assert "ETag" not in reply.headers
    assert call("GET", "/v1/kv/a").status == 404
    assert call(method, "/v1/kv/a", BODIES[method], If_None_Match="*").body == b"true"


@pytest.mark.parametrize(
    ("uri", "headers", "text"),
    [
        (
            "a?cas=5",
            {"If_Match": '"4"'},
            'Conflicting conditions: cas=5 and If-Match: "4" contradict each other.',
        ),
        (
            "a?cas=0",
            {"If_Match": "*"},
            "Conflicting conditions: cas=0 and If-Match: * contradict each other.",
        ),
        (
            "a?cas=4",
            {"If_None_Match": "*"},
            "Conflicting conditions: cas=4 and If-None-Match: * contradict each other.",
        ),
        (
            "a",
            {"If_Match": "4"},
            ('If-Match is "4"; expected * or a list of entity tags such as "42", "43".'),
        ),
        (
            "a",
            {"If_None_Match": ""},
            ('If-None-Match is ""; expected * or a list of entity tags such as "42", "43".'),
        ),
    ],
)
def test_invalid_conditions_are_refused(
    call: Any, worker: Any, uri: str, headers: dict[str, str], text: str
) -> None:
    worker.put("a", b"v")
    for method in ("PUT", "DELETE"):
        reply = call(method, f"/v1/kv/{uri}", BODIES[method], **headers)
        assert (reply.status, reply.body.decode(), reply.headers["X-Kvorum-Outcome"]) == (
            400,
            text,
            "rejected",
        )
    assert worker.reader.get(b"a").row.modify_index == 4


def test_condition_on_a_prefix_deletion_is_refused(call: Any, worker: Any) -> None:
    worker.put("a/b")
    reply = call("DELETE", "/v1/kv/a?recurse", If_Match="*")
    assert (reply.status, reply.body) == (
        400,
        b"If-Match only applies to a single key, but ?recurse deletes many keys.",
    )
    assert "ETag" not in call("GET", "/v1/kv/a?recurse").headers


def test_condition_header_on_a_transaction_is_rejected(call: Any) -> None:
    """Ignoring it would turn a conditional write into an unconditional one."""
    body = json.dumps([{"KV": {"Verb": "set", "Key": "a", "Value": "dg=="}}]).encode()
    assert call("PUT", "/v1/txn", body, If_Match='"9"').status == 400
    assert call("GET", "/v1/kv/a").status == 404


def test_etag_condition_is_checked_before_cas_and_locks(call: Any, worker: Any) -> None:
    """A failed ETag condition returns 412, whereas a failed CAS or lock returns ``false``."""
    worker.put("a", b"v")
    assert call("PUT", "/v1/kv/a?cas=4", b"w", If_Match='"4", "9"').body == b"true"
    assert call("PUT", "/v1/kv/a?cas=4", b"x", If_Match='"4"').status == 412
    assert call("PUT", "/v1/kv/a?cas=4", b"x", If_None_Match='"9"').body == b"false"
    session = json.loads(worker.call("PUT", "/v1/session/create").body)["ID"]
    assert call("PUT", f"/v1/kv/a?acquire={session}", b"y", If_Match='"9"').status == 412
    assert call("PUT", f"/v1/kv/a?acquire={session}", b"y", If_Match="*").body == b"true"


def test_condition_is_checked_when_the_write_is_applied(call: Any, worker: Any) -> None:
    worker.put("a", b"v")
    seen: list[Any] = []

    def meanwhile(command: Any) -> None:
        seen.append(command)
        if len(seen) == 1:
            worker.agent.apply(None)
            worker.agent.machine.apply(
                [(worker.agent.machine.applied_index + 1, 1, _entry(KvPut(b"a", b"other")))]
            )

    worker.agent.on_command = meanwhile
    assert call("DELETE", "/v1/kv/a", If_Match='"4"').status == 412
    assert call("DELETE", "/v1/kv/a").body == b"true"
    assert [type(wrapper.command) for wrapper in seen] == [KvConditional, KvDelete]


def _entry(command: Any) -> bytes:
    return codec.stamp(codec.encode(command), 1)
