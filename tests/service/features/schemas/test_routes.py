"""Binding and enforcing schemas through a web worker with a real state machine."""

import json
from base64 import b64encode
from typing import Any

import pytest

from kvorum.live.errors import Invalid
from kvorum.live.models.model import Model
from service.domain import codec, commands
from service.features.schemas import rows
from service.ipc import protocol
from tests.service.api.test_event_loop_requests import both_paths, put
from tests.service.features.backup.test_tables import KVORUM, repacked
from tests.support.acl_admin import AclAdmin
from tests.support.schema_cases import CASES, SCHEMAS, Case
from tests.support.schemas import mismatches, openapi_document, ref


def at_most(limit: int) -> dict[str, Any]:
    """Build a schema for a prefix of bounded numbers."""
    return {"additionalProperties": {"type": "integer", "maximum": limit}}


def bind(worker: Any, prefix: str, schema: object, mode: str = "enforce") -> Any:
    """Bind a schema, and return the response."""
    reply = worker.call("PUT", f"/v1/schema/{prefix}?mode={mode}", json.dumps(schema).encode())
    assert reply.status == 200, reply.body
    return json.loads(reply.body)


def elsewhere(worker: Any, prefix: bytes, schema: object) -> None:
    """Change a schema as another worker would."""
    command = commands.SetSchema(prefix, None if schema is None else json.dumps(schema).encode())
    worker.agent.apply(codec.stamp(codec.encode(command), 1))


def transaction(*pairs: tuple[str, bytes], verb: str = "set") -> bytes:
    """The body of a transaction."""
    operations = [{"Verb": verb, "Key": k, "Value": b64encode(v).decode()} for k, v in pairs]
    return json.dumps([{"KV": operation} for operation in operations]).encode()


@pytest.mark.parametrize("case", CASES, ids=str)
def test_live_settings_accept_the_same_values_as_schemas(case: Case) -> None:
    """Directory placeholder keys aren't passed to them."""
    try:
        Model(case.model).parse({} if case.key.endswith("/") else {case.key: case.value})
    except Invalid as problem:
        reason = str(problem)
    else:
        reason = ""
    assert reason == case.reason


@pytest.mark.gate
def test_all_write_routes_enforce_the_schema_alike(worker: Any) -> None:
    """A rejected write changes nothing and gets the same error on every route."""
    for prefix, schema in SCHEMAS.items():
        bind(worker, prefix, schema)
    session = json.loads(worker.call("PUT", "/v1/session/create", b'{"LockDelay": "0s"}').body)[
        "ID"
    ]
    for case in CASES:
        key = case.prefix + case.key
        before = worker.agent.machine.applied_index
        queries = ("cas=0", "ttl=1h", f"acquire={session}", f"release={session}", "")
        replies = [worker.call("PUT", f"/v1/kv/{key}?{query}", case.value) for query in queries]
        replies += [
            worker.call("PUT", f"/v1/kv/{key}", case.value, app=worker.app),
            worker.call("PUT", f"/v1/kv/{key}", case.value, If_Match="*"),
            worker.call("PUT", f"/v1/kv/{key}", case.value, Idempotency_Key=str(before)),
            worker.call("PUT", "/v1/txn", transaction(("other", b""), (key, case.value))),
        ]
        found = {(reply.status, reply.body.decode() * (reply.status != 200)) for reply in replies}
        assert found == {(422, case.refusal) if case.reason else (200, "")}, case
        assert (worker.reader.get(key.encode()).row is None) is bool(case.reason), case
        for response, _commands in both_paths(worker, put(key, case.value)):
            assert response.endswith((case.refusal or "true").encode()), case
        asked = json.dumps({"Key": key, "Value": b64encode(case.value).decode()}).encode()
        told = json.loads(worker.call("POST", "/v1/schemas/check", asked).body)["Violations"]
        assert (
            "".join(f"{violation['Key']} {violation['Rule']}" for violation in told) == case.refusal
        )
        assert worker.call("DELETE", f"/v1/kv/{key}").status == 200


@pytest.mark.gate
def test_plan_and_apply_give_the_same_schema_error(worker: Any) -> None:
    for prefix, schema in SCHEMAS.items():
        bind(worker, prefix, schema)
    for case in CASES:
        keys = [{"Key": case.prefix + case.key, "New": b64encode(case.value).decode()}]
        for more in ({"DryRun": True}, {}):
            body = json.dumps({"Prefix": case.prefix, "Keys": keys, **more}).encode()
            reply = worker.call("POST", "/v1/rollouts", body)
            found = reply.status, json.loads(reply.body).get("detail", "")
            assert found == (422 if case.reason else 200, case.refusal), (case, more)
        worker.call("DELETE", f"/v1/kv/{case.prefix}?recurse")


def test_schema_can_be_bound_shown_and_removed(worker: Any) -> None:
    """The longest prefix wins, existing values are listed, and the changes are recorded."""
    for key in ("app/a", "app/inner/a", "app-dev/a"):
        worker.put(key, b"50")
    bind(worker, "app/inner/", at_most(99), "warn")
    first = bind(worker, "app", at_most(9))
    assert first["Violations"] == [{"Key": "app/a", "Rule": "must be at most 9"}]
    assert bind(worker, "app/", at_most(9)) == first
    shown = json.loads(worker.call("GET", "/v1/schema/app").body)
    assert shown == {"Prefix": "app/", "Mode": "enforce", "Index": first["Index"]} | {
        "ChecksContent": True,
        "Schema": at_most(9),
    }
    assert not [*mismatches(first, ref("NewSchema")), *mismatches(shown, ref("BoundSchema"))]
    assert "/v1/schemas/check" in openapi_document()["paths"]
    listed = json.loads(worker.call("GET", "/v1/schemas?prefix=app/i").body)["Schemas"]
    assert [(binding["Prefix"], binding["Mode"]) for binding in listed] == [("app/inner/", "warn")]
    assert worker.call("PUT", "/v1/kv/app-dev/a", b"x").status == 200
    warned = worker.call("PUT", "/v1/kv/app/inner/a", b"100")
    assert warned.body == b"true"
    assert warned.headers["X-Kvorum-Warning"] == "app/inner/a must be at most 99"
    assert [worker.call("DELETE", "/v1/schema/app").status for _ in range(2)] == [200, 404]
    assert worker.call("GET", "/v1/schema/app").status == 404
    assert worker.call("PUT", "/v1/kv/app/a", b"x").status == 200
    changes = json.loads(worker.call("GET", "/v1/changes?prefix=app/").body)["changes"]
    assert {change["Summary"] for change in changes if change["Kind"] == "schema"} == {
        "added a schema in warn mode",
        "added a schema in enforce mode",
        "removed the schema",
    }


def test_invalid_request_binds_no_schema(worker: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    for path, body, status in (
        ("", b"{}", 400),
        ("a?mode=soft", b"{}", 400),
        ("a", b"", 400),
        ("a", b'{"type": "word"}', 400),
        ("a", b" " * rows.SCHEMA_BYTES_MAX + b"{}", 413),
    ):
        reply = worker.call("PUT", f"/v1/schema/{path}", body)
        assert (reply.status, json.loads(reply.body)["outcome"]) == (status, "rejected")
    monkeypatch.setattr(rows, "SCHEMAS_MAX", 1)
    bind(worker, "a", {})
    assert worker.call("PUT", "/v1/schema/b", b"{}").status == 400
    bind(worker, "a", at_most(1))


def test_schema_constraints_of_a_key_are_described_in_one_sentence(worker: Any) -> None:
    bind(worker, "shop/prod/", SCHEMAS["shop/prod/"])

    def told(key: str) -> tuple[str, str]:
        body = json.dumps({"Key": f"shop/prod/{key}"}).encode()
        found = json.loads(worker.call("POST", "/v1/schemas/check", body).body)
        return found["Rule"], found["Description"]

    about = "Connections of each process."
    assert told("pool_size") == ("must be an integer from 1 to 32", about)
    assert told("limit")[0] == "must be an integer that is at least 10 or empty"
    assert told("db/host")[0] == "must be a string that matches the pattern ^[a-z.]+$"
    assert told("ports/7")[0] == "must be an integer that is at most 999"
    assert told("level")[0] == 'must be "info" or "debug"'
    assert told("unknown") == ("", "")


def test_schema_of_unreadable_keys_is_hidden(acl: AclAdmin) -> None:
    assert acl.put("/v1/schema/app/", at_most(9))[0] == 200
    rules = {
        "none": 'key_prefix "other/" { policy = "write" }',
        "reader": 'key_prefix "app/" { policy = "read" }',
        "part": 'key_prefix "app/" { policy = "write" } key "app/b" { policy = "deny" }',
        "writer": 'key_prefix "app/" { policy = "write" }',
    }
    found = {}
    for name, text in rules.items():
        token = acl.token(text, name)["SecretID"]
        requests = (
            ("PUT", "/v1/kv/app/a", b"10"),
            ("PUT", "/v1/txn", transaction(("app/a", b"10"))),
            ("POST", "/v1/schemas/check", {"Key": "app/a"}),
            ("GET", "/v1/schema/app/", b""),
            ("PUT", "/v1/schema/app/", b"broken"),
            ("DELETE", "/v1/schema/app/", b""),
        )
        is_listed = "app/" in acl.get("/v1/schemas", token)[1]
        found[name] = [is_listed, *(acl.call(*request, token).status for request in requests)]
    assert found == {
        "none": [False, 403, 409, 403, 403, 403, 403],
        "reader": [True, 403, 409, 200, 200, 403, 403],
        "part": [False, 422, 422, 200, 403, 403, 403],
        "writer": [True, 422, 422, 200, 200, 400, 200],
    }


def test_nodes_enforce_a_schema_that_the_worker_has_not_seen(worker: Any) -> None:
    """This covers both write paths. Once the schema is removed, writes skip validation again."""
    elsewhere(worker, b"app/", at_most(9))
    for response, _commands in both_paths(worker, put("app/a", b"10")):
        assert response.endswith(b"app/a must be at most 9")
    assert worker.reader.get(b"app/a").row is None
    worker.put("app/a", b"9")
    elsewhere(worker, b"app/", None)
    worker.put("app/a", b"10")
    before = len(worker.agent.received(protocol.Propose))
    worker.put("app/a", b"11")
    assert len(worker.agent.received(protocol.Propose)) == before + 1
    assert not worker.app.extensions["kvorum"].access.writes.checks.prefixes


def test_write_is_rechecked_if_the_schema_changes_meanwhile(worker: Any) -> None:
    bind(worker, "app/", at_most(99))
    writes = worker.app.extensions["kvorum"].access.writes
    check = writes.check

    def overtaken(*arguments: Any) -> Any:
        passed = check(*arguments)
        writes.check = check
        elsewhere(worker, b"app/", at_most(9))
        return passed

    writes.check = overtaken
    assert worker.call("PUT", "/v1/kv/app/a", b"50")[::2] == (422, b"app/a must be at most 9")
    assert worker.reader.get(b"app/a").row is None


def test_retried_write_returns_its_original_result_even_if_a_new_schema_forbids_it(
    worker: Any,
) -> None:
    """A rejection would wrongly imply that the write had no effect."""
    assert worker.call("PUT", "/v1/kv/app/a", b"50", Idempotency_Key="k").status == 200
    bind(worker, "app/", at_most(9))
    again = worker.call("PUT", "/v1/kv/app/a", b"50", Idempotency_Key="k")
    assert (again.body, again.headers["Idempotency-Replayed"]) == (b"true", "true")
    assert worker.call("PUT", "/v1/kv/app/a", b"50", Idempotency_Key="l").status == 422


def test_revert_and_rollback_succeed_even_if_the_old_value_violates_the_schema(worker: Any) -> None:
    """The dry run names the value."""
    old, new = worker.put("app/a", b"50"), worker.put("app/a", b"5")
    bind(worker, "app/", at_most(9))
    for path, fields in (("revert", {"Index": new}), ("rollback", {"Prefix": "app/", "To": old})):
        plan = worker.call("POST", f"/v1/{path}", json.dumps(fields | {"DryRun": True}).encode())
        assert json.loads(plan.body)["Warnings"] == [{"Key": "app/a", "Rule": "must be at most 9"}]
        done = worker.call("POST", f"/v1/{path}", json.dumps(fields | {"Force": True}).encode())
        assert (done.status, worker.reader.get(b"app/a").row.value) == (200, b"50")
        worker.put("app/a", b"5")


def test_only_archives_with_tables_replace_the_schemas(worker: Any) -> None:
    """A Consul-format snapshot leaves them unchanged."""
    worker.put("app/a", b"50")
    bind(worker, "app/", at_most(9))
    archive = worker.call("GET", KVORUM).body
    of_consul = worker.call("GET", "/v1/snapshot").body
    bind(worker, "app/", at_most(99))
    bind(worker, "new/", at_most(1))
    worker.put("app/a", b"60")
    for body in (archive, of_consul):
        version = worker.agent.machine.checks.version
        assert worker.call("PUT", "/v1/snapshot", body).status == 200
        assert worker.agent.machine.checks.version > version
        assert worker.reader.get(b"app/a").row.value == b"50"
        assert worker.call("PUT", "/v1/kv/app/a", b"10").status == 422
        assert worker.call("PUT", "/v1/kv/new/a", b"10").status == 200


@pytest.mark.parametrize(
    ("row", "is_restored"),
    [
        ({"prefix": b""}, False),
        ({"prefix": b"app"}, False),
        ({"enforce": 2}, False),
        ({"at": 2**62}, False),
        ({"schema": b"\xff"}, True),
        ({"schema": b'{"$ref": "http://127.0.0.1:1/"}'}, True),
        ({"schema": b'{"type": "word"}'}, True),
    ],
)
def test_broken_restored_schema_refuses_values_and_is_removable(
    worker: Any, row: dict[str, Any], is_restored: bool
) -> None:
    bind(worker, "app/", at_most(9))
    archive = repacked(
        worker.call("GET", KVORUM).body, lambda found: found["schemas"][0].update(row)
    )
    assert (worker.call("PUT", "/v1/snapshot", archive).status == 200) is is_restored
    assert worker.call("PUT", "/v1/kv/app/a", b"1").status == (422 if is_restored else 200)
    assert worker.call("POST", "/v1/schemas/check", b'{"Key": "app/a"}').status == 200
    assert json.loads(worker.call("GET", "/v1/schema/app/").body)["Prefix"] == "app/"
    assert worker.call("DELETE", "/v1/schema/app/").status == 200


@pytest.mark.parametrize(("old", "new"), [("ports/0", "ports"), ("ports", "ports/0")])
def test_array_cannot_be_stored_as_both_a_key_and_a_folder(worker: Any, old: str, new: str) -> None:
    """A transaction can swap one form for the other, and existing conflicts don't block writes."""
    bind(worker, "a/", {"properties": {"ports": {"type": "array"}}})
    old, new = f"a/{old}", f"a/{new}"
    both = worker.call("PUT", "/v1/txn", transaction((old, b"[]"), (new, b"[]")))
    for key in ("a/ports/", old, "a/other", "a/other/x"):
        assert worker.call("PUT", f"/v1/kv/{key}", b"" if key[-1] == "/" else b"[]").status == 200
    for reply in (both, worker.call("PUT", f"/v1/kv/{new}", b"[]")):
        assert reply.status == 422
        assert reply.body == b"a/ports must be either one key or a folder of keys, not both"
    for verb, gone, added in (("delete", old, new), ("delete-tree", new, old)):
        steps = json.loads(transaction((added, b"[]")))
        steps.insert(0, {"KV": {"Verb": verb, "Key": gone}})
        assert worker.call("PUT", "/v1/txn", json.dumps(steps).encode()).status == 200
    schema = {"properties": {"ports": {"type": "array"}}}
    bind(worker, "a/", schema, "warn")
    assert worker.call("PUT", f"/v1/kv/{new}", b"[]").status == 200
    bind(worker, "a/", schema)
    assert worker.call("PUT", f"/v1/kv/{new}", b"[1]").status == 200


def secret_keys(worker: Any) -> list[list[str]]:
    return sorted(json.loads(worker.call("GET", "/v1/ui/context").body)["secret_keys"])


def test_a_renamed_secret_stays_masked_until_the_schema_is_deleted(worker: Any) -> None:
    """Its old key and the history still hold the secret."""
    for name in "salt", "pepper", "thyme":
        bind(worker, "app/", {"properties": {name: {"writeOnly": True}}})
    assert secret_keys(worker) == [["app", "pepper"], ["app", "salt"], ["app", "thyme"]]
    assert worker.call("DELETE", "/v1/schema/app/").status == 200
    bind(worker, "app/", {"properties": {"thyme": {"writeOnly": True}}})
    assert secret_keys(worker) == [["app", "thyme"]]


@pytest.mark.parametrize("schema", [{"properties": {"size": {}}}, {"writeOnly": True}])
def test_saving_a_schema_again_does_not_grow_it(worker: Any, schema: Any) -> None:
    def saved(new: Any) -> Any:
        bind(worker, "app/", new)
        return json.loads(worker.call("GET", "/v1/schema/app/").body)["Schema"]

    saved({"properties": {"salt": {"writeOnly": True}}})
    first = saved(schema)
    assert saved(first) == first
    assert saved(schema) == first
