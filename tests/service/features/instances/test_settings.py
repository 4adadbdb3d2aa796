"""``GET /v1/settings`` and multi-prefix watches."""

import random
from base64 import b64decode
from contextlib import closing
from typing import Any

import gevent
import pytest

from service.features.instances.routes import settings
from tests.support.acl_admin import AclAdmin
from tests.support.reporting import Agents


def read(agents: Agents, query: str) -> tuple[int, list[tuple[str, bytes]]]:
    """Return the revision and the keys."""
    status, found = agents.call("GET", f"/v1/settings?{query}")
    assert status == 200, found
    return found["Revision"], [(entry["Key"], b64decode(entry["Value"])) for entry in found["Keys"]]


@pytest.mark.gate
@pytest.mark.parametrize("seed", [27])
def test_reads_at_every_revision_agree_with_a_model(agents: Agents, seed: int) -> None:
    """Keys are sorted and unique, and the revision is the index of their last change."""
    rng = random.Random(seed)
    query = "prefix=b/&prefix=a/&prefix=a/x"
    keys: dict[str, bytes] = {}
    moments = {}
    revision = 0
    for _ in range(80):
        key = rng.choice(("a/x", "a/y", "b/x", "c/x"))
        before = dict(keys)
        if rng.random() < 0.3:
            agents.call("DELETE", f"/v1/kv/{key}")
            keys.pop(key, None)
        else:
            keys[key] = rng.choice((b"", b"1", b"\xff"))
            agents.put(key, keys[key])
        index = agents.worker.agent.machine.data_index
        revision = index if keys != before and key != "c/x" else revision
        moments[index] = revision, sorted(entry for entry in keys.items() if entry[0] != "c/x")
        assert read(agents, query) == moments[index]
    for index, expected in moments.items():
        assert read(agents, f"{query}&at={index}") == expected
    found = agents.call("GET", "/v1/settings?prefix=none/")[1]
    assert found == {"Cluster": "c1", "Index": max(moments), "Revision": 0, "Keys": []}


def test_restore_marks_processes_as_outdated_until_they_read_again(agents: Agents) -> None:
    agents.put("app/a", b"saved")
    archive = agents.worker.call("GET", "/v1/snapshot?format=kvorum").body
    agents.report("a", Index=agents.put("app/a", b"lost"))
    assert agents.worker.call("PUT", "/v1/snapshot", archive).status == 200
    revision, keys = read(agents, "prefix=app/")
    assert (keys, agents.states()) == ([("app/a", b"saved")], {"a": "behind"})
    agents.report("a", 2, Index=revision)
    assert agents.states() == {"a": "current"}


def test_settings_read_is_refused_if_any_key_under_its_prefix_is_forbidden(
    guarded: Agents, acl: AclAdmin
) -> None:
    """Otherwise, losing a permission would look like a deletion."""
    rules = 'key_prefix "" { policy = "read" } key "b/secret" { policy = "deny" }'
    guarded.token = acl.token(rules)["SecretID"]
    assert read(guarded, "prefix=a/") == (0, [])
    assert guarded.call("GET", "/v1/settings?prefix=a/&prefix=b/")[0] == 403


@pytest.mark.parametrize(
    ("query", "status", "detail"),
    [
        ("", 400, "prefix is missing"),
        ("prefix=a&" * 17, 400, "17 prefixes; the limit is 16"),
        ("prefix=a&at=999", 400, "in the future"),
    ],
)
def test_refused_settings_read_says_what_is_wrong(
    agents: Agents, query: str, status: int, detail: str
) -> None:
    found, problem = agents.call("GET", f"/v1/settings?{query}")
    assert found == status
    assert detail in problem["detail"]


@pytest.mark.parametrize("uses_flask", [False, True])
def test_large_settings_are_spooled_to_disk(
    agents: Agents, monkeypatch: pytest.MonkeyPatch, uses_flask: bool
) -> None:
    """The response is the same as one that's built in memory."""
    for number in range(3):
        agents.put(f"large/{number}", b"x" * 400_000)
    worker, uri = agents.worker, "/v1/settings?prefix=large/"
    options = {"app": worker.app} if uses_flask else {}
    in_memory = worker.call("GET", uri, **options).body
    monkeypatch.setattr(settings, "IN_MEMORY_BYTES_MAX", 100)
    assert worker.call("GET", uri, **options).body == in_memory
    assert [key for key, _ in read(agents, "prefix=large/")[1]] == [f"large/{n}" for n in range(3)]


def test_transaction_across_watched_prefixes_produces_one_event(agents: Agents) -> None:
    """Overlapping prefixes don't duplicate keys, and the response includes the cluster ID."""
    operations = [{"KV": {"Verb": "set", "Key": key}} for key in ("a/x", "b/x", "c/x")]
    since = agents.put("a/first")
    agents.call("PUT", "/v1/txn", operations)
    started: list[Any] = []
    uri = f"/v1/watch?prefix=c/&prefix=a/&prefix=a/x&since={since}"
    with closing(agents.worker._start(started, "GET", uri, None)) as pieces:
        event = next(piece for piece in pieces if b"event: change" in piece)
    assert [event.count(key) for key in (b'"a/x"', b'"b/x"', b'"c/x"')] == [1, 0, 1]
    assert dict(started[1])["X-Kvorum-Cluster"] == "c1"


def test_concurrent_reads_with_different_queries_or_tokens_do_not_share_a_result(
    guarded: Agents, acl: AclAdmin
) -> None:
    allowed, refused = (
        acl.token(f'key_prefix "" {{ policy = "{policy}" }}', policy)["SecretID"]
        for policy in ("read", "deny")
    )
    before = guarded.put("a/x", b"1")
    guarded.put("a/x", b"2")
    asked = [
        ("GET", f"/v1/settings?prefix={query}&token={token}")
        for query in ("a/", "b/", f"a/&at={before}")
        for token in (allowed, refused)
    ]
    expected = [guarded.call(*request) for request in asked]
    calls = [gevent.spawn(guarded.call, *request) for request in asked * 3]
    assert [status for status, _ in expected] == [200, 403] * 3
    assert [greenlet.get() for greenlet in calls] == expected * 3


@pytest.mark.parametrize(
    "query", ["prefix=a/", "prefix=a%2F&pretty&stale", "at=1", "prefix=a/&at=x", "prefix=a/&dc=x"]
)
def test_settings_are_the_same_with_and_without_flask(agents: Agents, query: str) -> None:
    """This includes the headers, and the errors."""
    agents.put("a/x")
    worker = agents.worker
    uri = f"/v1/settings?{query}"
    fast = worker.call("GET", uri)
    slow = worker.call("GET", uri, app=worker.app)
    assert (fast.status, fast.body) == (slow.status, slow.body)
    assert dict(fast.headers) == dict(slow.headers)
