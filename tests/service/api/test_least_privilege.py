"""A client's token limits both what it can learn and how much work it can cause."""

import json
import re
from pathlib import Path
from typing import Any

import gevent
import pytest

from service.domain import commands
from service.domain.acl import rules
from service.store.disk import engine
from service.store.rows import acl as acl_rows
from service.store.rows import sessions as session_rows
from service.store.rows import txn_reads

SESSION = "12345678-1234-1234-1234-123456789012"
REPLAYED = "Idempotency-Replayed"
FILTERED = "X-Consul-Results-Filtered-By-ACLs"
APP = 'key_prefix "app/" { policy = "write" } key_prefix "app/hidden/" { policy = "deny" }'


def store(acl: Any, *keys: str) -> None:
    """Write keys with the management token."""
    for key in keys:
        assert acl.put(f"/v1/kv/{key}", b"v") == (200, "true")


def test_expirations_only_name_readable_keys_under_the_prefix(acl: Any) -> None:
    for key in "app/a%20b", "app/hidden/a", "apple":
        assert acl.put(f"/v1/kv/{key}?ttl=1h", b"v") == (200, "true")

    def listed(token: str) -> list[str]:
        return list(json.loads(acl.call("GET", "/v1/expirations?prefix=app/", token=token).body))

    assert listed(acl.secret) == ["app/a%20b", "app/hidden/a"]
    assert listed(acl.token(APP)["SecretID"]) == ["app/a%20b"]
    assert listed("") == []


@pytest.mark.parametrize("uri", ["/v1/kv/{}?recurse", "/v1/kv/{}?keys", "/v1/scan?prefix={}"])
def test_listing_is_marked_as_filtered_unless_the_token_may_read_the_whole_prefix(
    acl: Any, uri: str
) -> None:
    """The header depends only on the rules, so it doesn't reveal whether hidden keys exist."""
    secret = acl.token(APP)["SecretID"]

    def marked(token: str) -> list[str]:
        prefixes = ["", "app/", "app/open/", "other/"]
        replies = {prefix: acl.call("GET", uri.format(prefix), token=token) for prefix in prefixes}
        return [
            prefix for prefix, reply in replies.items() if reply.headers.get(FILTERED) == "true"
        ]

    for keys in (["app/open/a"], ["app/hidden/a", "other/a"]):
        store(acl, *keys)
        assert marked(secret) == ["", "app/", "other/"]
        assert marked("") == ["", "app/", "app/open/", "other/"]
        assert marked(acl.secret) == []


@pytest.mark.parametrize("kind", ["keys", "recurse"])
def test_index_of_a_listing_does_not_reveal_changes_to_forbidden_keys(acl: Any, kind: str) -> None:
    """A prefix with only hidden keys or tombstones looks empty."""
    secret = acl.token(APP)["SecretID"]
    store(acl, "app/a")
    written = acl.call("GET", "/v1/kv/app/a").headers["X-Consul-Index"]
    store(acl, "app/hidden/a", "secret/a", "gone/a", "app/hidden/gone")
    for key in ("gone/a", "app/hidden/gone"):
        acl.call("DELETE", f"/v1/kv/{key}")
    store(acl, "last")
    for token in (secret, ""):
        replies = [
            acl.call("GET", f"/v1/kv/{prefix}?{kind}", token=token)
            for prefix in ("nothing", "secret", "gone", "app/hidden/")
        ]
        assert replies == [replies[0]] * 4
    assert acl.call("GET", f"/v1/kv/app/?{kind}", token=secret).headers["X-Consul-Index"] == written


def test_folder_with_readable_and_forbidden_keys_is_listed_once(acl: Any) -> None:
    secret = acl.token(APP)["SecretID"]
    store(acl, "app/a", "app/hidden/a", "app/z/a", "other/a")
    assert json.loads(acl.get("/v1/kv/?keys&separator=/", secret)[1]) == ["app/"]
    assert json.loads(acl.get("/v1/kv/app/?keys&separator=/", secret)[1]) == ["app/a", "app/z/"]


# -- listings and blocking queries --


@pytest.mark.parametrize("uri", ["/v1/kv/?recurse", "/v1/kv/?keys&separator=x", "/v1/txn"])
def test_sqlite_work_of_a_read_does_not_grow_with_the_number_of_forbidden_keys(
    acl: Any, monkeypatch: pytest.MonkeyPatch, uri: str
) -> None:
    secret = acl.token(APP)["SecretID"]
    steps: list[None] = []
    open_reader = engine.open_reader

    def counting(path: Any, **options: Any) -> Any:
        connection = open_reader(path, **options)
        connection.set_progress_handler(lambda: steps.append(None), 1)
        return connection

    def work() -> int:
        steps.clear()
        for token in (secret, ""):
            method = "PUT" if uri == "/v1/txn" else "GET"
            assert acl.call(method, uri, [kv("get-tree", "a")], token).status in {200, 404}
        return len(steps)

    monkeypatch.setattr(engine, "open_reader", counting)
    acl.worker.reader.close()
    store(acl, "app/a", "app/hidden/a", "azure/a")
    work()  # opens the connections
    before = work()
    for prefix in ("app/hidden/", "azure/"):
        acl.put("/v1/txn", [kv("set", f"{prefix}{number}") for number in range(100)])
    assert 0 < work() <= before


def test_a_change_of_hidden_keys_wakes_no_listing(
    acl: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The query is not even evaluated, but it still sees the changes of permitted keys."""
    secret = acl.token(APP)["SecretID"]
    reads = acl.worker.app.extensions["kvorum"].access.reads
    store(acl, "app/a")
    evaluated: list[Any] = []
    local = reads.local
    monkeypatch.setattr(reads, "local", lambda query: evaluated.append(query.token) or local(query))

    def watch(token: str) -> Any:
        index = acl.call("GET", "/v1/kv/?keys", token=token).headers["X-Consul-Index"]
        return gevent.spawn(acl.get, f"/v1/kv/?keys&index={index}", token)

    anonymous = watch("")
    limited = watch(secret)
    acl.worker.until(lambda: acl.worker.blocking.waiting == 2)
    store(acl, "app/hidden/a", "other/a")
    acl.call("DELETE", "/v1/kv/app/hidden/?recurse")
    acl.get("/v1/kv/?keys")  # the barrier flushes pending change notifications
    assert evaluated == []
    acl.call("DELETE", "/v1/kv/a?recurse")
    assert limited.get(timeout=60) == (200, "[]")
    assert "" not in evaluated
    anonymous.kill()


# -- transactions --


def kv(verb: str, key: str, **fields: Any) -> dict[str, Any]:
    """Build a transaction operation."""
    return {"KV": {"Verb": verb, "Key": key, **fields}}


def proposed(acl: Any) -> list[Any]:
    """Return a list that collects subsequent commands, unwrapped."""
    found: list[Any] = []

    def note(command: Any) -> None:
        while isinstance(command, commands.IfAclUnchanged | commands.Idempotent):
            command = command.command
        found.append(command)

    acl.worker.agent.on_command = note
    return found


def keys_of(reply: Any) -> list[str]:
    """Return the keys in a transaction's results."""
    return [result["KV"]["Key"] for result in json.loads(reply.body)["Results"]]


def test_forbidden_reads_are_removed_from_a_transaction_before_it_is_replicated(acl: Any) -> None:
    """Other errors keep their positions.

    As in Consul, a read-only transaction reports a forbidden key even if it doesn't exist.
    """
    secret = acl.token(APP)["SecretID"]
    store(acl, "secret/a")
    sent = proposed(acl)
    forbidden = [kv("get-tree", "s"), kv("get", "secret/a"), kv("get", "secret/missing")]
    reply = acl.call("PUT", "/v1/txn", [*forbidden, kv("set", "app/x")], secret)
    assert (keys_of(reply), reply.headers[FILTERED]) == (["app/x"], "true")
    assert [[operation.key for operation in command.operations] for command in sent] == [[b"app/x"]]
    assert keys_of(acl.call("PUT", "/v1/txn", forbidden[:2], secret)) == []
    assert FILTERED not in acl.call("PUT", "/v1/txn", [kv("get", "app/x")], secret).headers
    for more, failed in (([], [2, 3]), ([kv("set", "app/x")], [3])):
        reply = acl.call("PUT", "/v1/txn", [*forbidden, kv("get", "app/none"), *more], secret)
        assert [error["OpIndex"] for error in json.loads(reply.body)["Errors"]] == failed


@pytest.mark.parametrize("more", [[], [kv("delete", "app/none")]], ids=["reads", "writes"])
def test_only_readable_keys_count_towards_the_transaction_result_limit(
    acl: Any, monkeypatch: pytest.MonkeyPatch, more: list[Any]
) -> None:
    secret = acl.token(APP)["SecretID"]
    store(acl, "app/a", *(f"app/hidden/{number}" for number in range(20)), "app/z")
    monkeypatch.setattr(txn_reads, "RESPONSE_BYTES_MAX", 10 * txn_reads.ROW_BYTES)
    operations = [kv("get-tree", "a"), *more]
    assert keys_of(acl.call("PUT", "/v1/txn", operations, secret)) == ["app/a", "app/z"]
    status, body = acl.put("/v1/txn", operations)
    assert (status, "the results are longer than 2560 bytes" in body) == (409, True)


@pytest.mark.parametrize("verb", ["get", "get-tree"])
def test_written_values_count_towards_the_result_limit(
    acl: Any, monkeypatch: pytest.MonkeyPatch, verb: str
) -> None:
    """Otherwise, a transaction could write a value and read it back without limit."""
    monkeypatch.setattr(txn_reads, "RESPONSE_BYTES_MAX", 10_000)
    write = kv("set", "a", Value="eHh4" * 1_000)
    assert acl.put("/v1/txn", [write, *[kv(verb, "a")] * 4])[0] == 409
    assert acl.put("/v1/txn", [write, *[kv(verb, "a")] * 2])[0] == 200


def test_transaction_with_writes_has_a_lower_result_size_limit_than_a_read_only_one(
    acl: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The lower limit applies to results that pass through the agent."""
    store(acl, "a", "ab")
    monkeypatch.setattr(txn_reads, "WRITE_RESPONSE_BYTES_MAX", 2 * txn_reads.ROW_BYTES)
    assert acl.put("/v1/txn", [kv("get-tree", "a")])[0] == 200
    assert acl.put("/v1/txn", [kv("get-tree", "a"), kv("delete", "b")])[0] == 409


def test_get_or_empty_returns_an_empty_entry_for_a_missing_key(acl: Any) -> None:
    """This holds both in read-only transactions and in those that write."""
    store(acl, "a")
    reads = [kv("get-or-empty", "a"), kv("get-or-empty", "b")]

    def entries(operations: list[Any]) -> list[Any]:
        results = json.loads(acl.put("/v1/txn", operations)[1])["Results"]
        return [(result["KV"]["Value"], result["KV"]["ModifyIndex"] > 0) for result in results]

    assert entries(reads) == [("dg==", True), (None, False)]
    assert entries([*reads, kv("delete", "c")]) == [("dg==", True), (None, False)]


# -- log entries and idempotency keys --


def test_forbidden_request_creates_no_log_entry(acl: Any) -> None:
    """This includes requests for a missing session, with or without an idempotency key."""
    secret = acl.token(APP)["SecretID"]
    sent = proposed(acl)
    for token in ("", secret):
        for headers in ({}, {"Idempotency_Key": "k"}):
            reply = acl.call("PUT", f"/v1/session/destroy/{SESSION}", token=token, **headers)
            assert (reply.status, reply.body) == (200, b"true")
        assert acl.put(f"/v1/session/renew/{SESSION}", token=token)[0] == 404
    assert sent == []


def test_repeated_session_destroy_gets_the_stored_result(acl: Any) -> None:
    """The session is gone by the second attempt, but the token has session write permission."""
    secret = acl.token('session "n1" { policy = "write" }')["SecretID"]
    uri = "/v1/session/destroy/" + json.loads(acl.put("/v1/session/create", token=secret)[1])["ID"]
    first, again = (acl.call("PUT", uri, token=secret, Idempotency_Key="k") for _ in range(2))
    assert again.headers == first.headers | {REPLAYED: "true"}


def attempt(acl: Any, token: str, value: bytes) -> tuple[int, bool]:
    """Write with the idempotency key "k". Return the status, and whether it was a replay."""
    reply = acl.call("PUT", "/v1/kv/app/a", value, token, Idempotency_Key="k")
    return reply.status, REPLAYED in reply.headers


def test_idempotency_keys_belong_to_their_token(acl: Any) -> None:
    secret = acl.token(APP)["SecretID"]
    for replayed in (False, True):
        assert attempt(acl, secret, b"1") == attempt(acl, acl.secret, b"2") == (200, replayed)
    assert attempt(acl, secret, b"2") == (422, False)


@pytest.mark.parametrize("initial_level", [6])
def test_write_retried_after_a_cluster_upgrade_is_applied_once(acl: Any) -> None:
    """The stored result survives the migration."""
    secret = acl.token(APP)["SecretID"]
    operations = [kv("get-tree", "s"), kv("get-tree", "a"), kv("set", "app/b")]
    first = acl.call("PUT", "/v1/txn", operations, secret, Idempotency_Key="t")
    assert attempt(acl, secret, b"1") == (200, False)
    acl.worker.raise_level()
    assert attempt(acl, secret, b"1") == (200, True)
    again = acl.call("PUT", "/v1/txn", operations, secret, Idempotency_Key="t")
    assert (again.body, again.headers[REPLAYED]) == (first.body, "true")


def test_write_retried_after_the_acl_is_turned_off_gets_422(acl: Any) -> None:
    """A request without a token is matched against every token's idempotency keys."""
    assert attempt(acl, acl.secret, b"1") == (200, False)
    acl.worker.app.extensions["kvorum"].access.permissions.enabled = False
    assert attempt(acl, acl.secret, b"1") == (422, False)


# -- other routes --


@pytest.mark.gate
def test_the_security_policy_names_every_route_that_needs_no_token(acl: Any) -> None:
    """Every other route denies anonymous requests or returns an empty result."""
    policy = (Path(__file__).parents[3] / "SECURITY.md").read_text()
    named = set(re.findall(r"`(/[\w/.]+)`", policy.partition("## Unauthenticated endpoints")[2]))
    store(acl, "a")
    answering = set()
    for rule in acl.worker.app.url_map.iter_rules():
        path = re.sub("<.*?>", "a", rule.rule)
        status, body = acl.get(path, token="")
        # A result is empty if it contains only field names and empty values.
        if status == 200 and re.sub(r'"\w+":|null|true|false|\b0\b|[][{},]', "", body):
            answering.add(path)
    with_an_auth_method = {"/v1/acl/login", "/v1/acl/oidc/methods", "/v1/acl/oidc/callback"}
    assert answering | with_an_auth_method == named


def test_unauthorized_request_never_loads_all_tokens_or_sessions(
    acl: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = acl.token(APP)
    monkeypatch.setattr(acl_rows, "read_all", None)
    monkeypatch.setattr(session_rows, "find_all", None)
    for secret in ("", token["SecretID"], SESSION):
        for uri in ("tokens", "policies?index=999", "roles", f"token/{token['AccessorID']}"):
            assert acl.get(f"/v1/acl/{uri}", secret)[0] == 403
        assert acl.put("/v1/acl/bootstrap", token=secret)[0] == 403
    assert acl.get("/v1/acl/token/self", SESSION)[0] == 403
    assert json.loads(acl.get("/v1/acl/token/self", token["SecretID"])[1]) == token
    reply = acl.call("GET", "/v1/session/list", token="")
    assert (reply.body, reply.headers[FILTERED]) == (b"[]", "true")


def test_event_permission_is_checked_before_its_filters_are_compiled(acl: Any) -> None:
    assert acl.put("/v1/event/fire/e?node=(", token="")[0] == 403


@pytest.mark.parametrize("resource", ["mesh", "peering"])
def test_newer_consul_resources_default_to_the_operator_rule(acl: Any, resource: str) -> None:
    """An invalid rule is rejected in a new policy but doesn't invalidate a stored one."""
    questions = [{"Resource": resource, "Access": access} for access in ("read", "write")]
    for name, text, allowed in (
        ("a", 'operator = "write"', [True, True]),
        ("b", f'operator = "write" {resource} = "read"', [True, False]),
        ("c", "", [False, False]),
    ):
        secret = acl.token(text, name)["SecretID"]
        reply = acl.call("POST", "/v1/internal/acl/authorize", questions, secret)
        assert [verdict["Allow"] for verdict in json.loads(reply.body)] == allowed
    invalid = f'{resource} = "x" {APP}'
    refusal = acl.put("/v1/acl/policy", {"Name": "d", "Rules": invalid})
    assert refusal == (500, f'Invalid {resource} policy: "x"')
    assert rules.read(invalid) == rules.read(APP)
