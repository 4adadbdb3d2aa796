"""Watchers with their own tokens share work, but never permissions."""

import json
import time
from typing import Any
from unittest.mock import Mock

import gevent
import pytest

from service.api.reads.listings import THREADS
from service.domain.acl.records import MANAGEMENT_ID, Token, secret_hash, with_hash
from service.domain.codec import encode, stamp
from service.domain.commands import AclChange
from service.store.rows import acl as acl_rows
from tests.support.acl_admin import AclAdmin

WATCHERS = 3 * THREADS
"""Enough that most reads have to wait for a thread, which is when they're shared."""
ALL_KEYS = ["app/hidden", "app/public"]


@pytest.fixture(autouse=True)
def _keys_and_policies(acl: AclAdmin) -> None:
    acl.token('key_prefix "app/" { policy = "read" }', "app")
    acl.token('key "app/hidden" { policy = "deny" }', "restricted")
    for key in ALL_KEYS:
        acl.put(f"/v1/kv/{key}", b"old")


def create_token(acl: AclAdmin, *policies: str, **fields: str) -> dict[str, str]:
    """Create a token with the policy ``app`` and any additional policies."""
    links = [{"Name": name} for name in ("app", *policies)]
    return dict(json.loads(acl.put("/v1/acl/token", {"Policies": links, **fields})[1]))


def watch(acl: AclAdmin, secret: str, uri: str = "/v1/kv/app/?recurse", index: str = "") -> Any:
    """Start a blocking query, and return its greenlet once it's waiting for a change."""
    index = index or acl.call("GET", uri).headers["X-Consul-Index"]
    with pytest.MonkeyPatch.context() as patch:
        subscribe = spy(patch, acl.worker.blocking.alarm, "subscribe")
        job = gevent.spawn(acl.get, f"{uri}&index={index}", secret)
        acl.worker.until(lambda: subscribe.called or job.ready())
    return job


def spy(monkeypatch: pytest.MonkeyPatch, owner: Any, name: str) -> Mock:
    """Record the calls to an attribute without changing its behavior."""
    mock = Mock(wraps=getattr(owner, name))
    monkeypatch.setattr(owner, name, mock)
    return mock


def keys_seen(job: Any) -> list[str]:
    """Wait for a watcher's response, and return the keys in it."""
    status, body = job.get(timeout=30)
    assert status == 200, body
    return [entry["Key"] for entry in json.loads(body)]


@pytest.mark.gate
def test_equal_permissions_share_a_read(acl: AclAdmin, monkeypatch: pytest.MonkeyPatch) -> None:
    """All watchers that are waiting for a thread get their result from one read."""
    jobs = [watch(acl, create_token(acl)["SecretID"]) for _ in range(WATCHERS)]
    listings = spy(monkeypatch, acl.worker.reader, "list")
    # On a busy machine, gevent could finish some reads before it has started every evaluation.
    turns = acl.worker.blocking._reads._threads._slots
    queued = spy(monkeypatch, acl.worker.blocking._reads._threads, "apply")
    with turns.acquire(), turns.acquire():
        acl.put("/v1/kv/app/public", b"new")
        acl.worker.until(lambda: queued.call_count >= WATCHERS)
    assert [keys_seen(job) for job in jobs] == [ALL_KEYS] * WATCHERS
    assert listings.call_count == 1


@pytest.mark.gate
def test_different_permissions_never_share_a_result(acl: AclAdmin) -> None:
    """Watchers of the same prefix each see exactly the keys that their token may read."""
    policies = [(), ("restricted",)] * WATCHERS
    jobs = [watch(acl, create_token(acl, *extra)["SecretID"]) for extra in policies]
    acl.put("/v1/kv/app/public", b"new")
    assert [keys_seen(job) for job in jobs] == [ALL_KEYS, ["app/public"]] * WATCHERS


@pytest.mark.gate
def test_revoking_a_token_ends_only_its_own_watch(acl: AclAdmin) -> None:
    """The revoked watch ends without waiting for a key to change, and the others keep waiting."""
    tokens = [create_token(acl) for _ in range(WATCHERS)]
    revoked, *others = [watch(acl, token["SecretID"]) for token in tokens]
    acl.call("DELETE", f"/v1/acl/token/{tokens[0]['AccessorID']}")
    assert revoked.get(timeout=30) == (403, "ACL not found")
    acl.put("/v1/kv/app/z", b"new")
    assert all(keys_seen(job) == [*ALL_KEYS, "app/z"] for job in others)


@pytest.mark.gate
def test_token_that_expires_during_a_shared_read_gets_no_data(
    acl: AclAdmin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Expiry applies to each watcher separately, no matter whose read it joined."""
    tokens = [create_token(acl, ExpirationTTL=ttl) for ttl in ["1h", "3h"] * WATCHERS]
    jobs = [watch(acl, token["SecretID"]) for token in tokens]
    later = time.time_ns() + 2 * 3600 * 10**9
    read = acl.worker.reader.list

    def slow_read(*arguments: Any, **options: Any) -> Any:
        clock.side_effect = lambda: later
        return read(*arguments, **options)

    clock = spy(monkeypatch, time, "time_ns")
    monkeypatch.setattr(acl.worker.reader, "list", slow_read)
    acl.put("/v1/kv/app/public", b"new")
    assert [job.get(timeout=30)[0] for job in jobs] == [403, 200] * WATCHERS


def test_new_token_wakes_only_watchers_of_tokens(
    acl: AclAdmin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Creating a token neither reloads other tokens nor reruns their queries."""
    secret = create_token(acl)["SecretID"]
    keys = watch(acl, secret)
    tokens = watch(acl, acl.secret, "/v1/acl/tokens?pretty")
    listings = spy(monkeypatch, acl.worker.reader, "list")
    lookups = spy(monkeypatch, acl_rows, "find_token")
    assert create_token(acl)["AccessorID"] in tokens.get(timeout=30)[1]
    acl.put("/v1/kv/app/public", b"new")
    assert keys_seen(keys) == ALL_KEYS
    assert listings.call_count == 1
    assert secret_hash(secret) not in [call.args[1] for call in lookups.call_args_list]


def test_watch_sees_changes_if_its_token_arrives_during_the_first_read(
    acl: AclAdmin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A lagging follower only learns which keys a new token may watch after its barrier."""
    token = with_hash(Token("1" * 36, secret_hash("new"), "", policies=[MANAGEMENT_ID]))
    change = AclChange(acl.worker.reader.tables(acl_rows.read_all)[0].last_index, [token])
    index = acl.call("GET", "/v1/kv/app/?recurse").headers["X-Consul-Index"]
    required = acl.worker.blocking._reads.required
    confirmed = required.confirmed

    def catch_up(*arguments: Any) -> Any:
        acl.worker.agent.apply(stamp(encode(change), 1_000))
        return confirmed(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(required, "confirmed", catch_up)
        job = watch(acl, "new", index=index)
    acl.put("/v1/kv/app/public", b"new")
    assert keys_seen(job) == ALL_KEYS


def test_creating_a_token_does_not_read_the_other_tokens(
    acl: AclAdmin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each new token decodes as many records as the one before."""
    create_token(acl)
    decoder = spy(monkeypatch, acl_rows, "_decoder")
    create_token(acl)
    first = decoder.decode.call_count
    create_token(acl)
    assert decoder.decode.call_count == 2 * first


@pytest.mark.parametrize("field", ["AccessorID", "SecretID"])
def test_new_token_cannot_take_over_an_existing_one(acl: AclAdmin, field: str) -> None:
    """Duplicates are detected without reading every token. Accessors are case-insensitive."""
    taken = create_token(acl)[field]
    body = {field: taken.upper() if field == "AccessorID" else taken}
    assert acl.put("/v1/acl/token", body) == (500, f"Invalid Token: {field} is already in use")
