"""The route that turns access control on and off."""

import json
from types import SimpleNamespace
from typing import Any

import pytest

from service.api.reads import queries
from service.domain.commands import KvPut, SwitchAcl
from service.domain.levels import FEATURE_LEVEL
from service.ipc.protocol import Configured
from service.store.rows import acl as acl_rows
from tests.support.acl_keeper import Keeper
from tests.support.simulated_fleet import Fleet

PATH = "/v1/cluster/acl"


def test_the_switch_is_replicated(worker: Any) -> None:
    """It needs a cluster whose members all support it."""
    assert json.loads(worker.call("GET", PATH).body) == {
        "enabled": False,
        "default_policy": "allow",
    }
    assert worker.call("POST", PATH, b'{"enabled": true}').status == 501
    worker.agent.tell(level=FEATURE_LEVEL)
    worker.until(lambda: worker.client.node_state.level == FEATURE_LEVEL)
    for enabled in (False, True):
        reply = worker.call("POST", PATH, json.dumps({"enabled": enabled}).encode())
        assert json.loads(reply.body)["enabled"] is enabled
        assert worker.reader.tables(acl_rows.switch)[0] == (enabled, False)


@pytest.mark.parametrize("was_on", [False, True])
def test_no_waiting_route_leaks_data_once_the_acl_is_on(
    worker: Any, monkeypatch: pytest.MonkeyPatch, was_on: bool
) -> None:
    """The state denies, but the worker hears of it only while it waits. Each route must respond as
    it does afterwards.
    """
    fleet = Fleet(worker)
    begun = worker.agent.machine.data_index
    fleet.apply(SwitchAcl(True, True))
    deny = Configured({"acl_enabled": True, "acl_default_policy": "deny"})
    told = SimpleNamespace(sleep=lambda _: worker.client.on_configured(deny))
    monkeypatch.setattr(queries, "gevent", told)
    get, put = ({"KV": {"Verb": verb, "Key": "app/size"}} for verb in ("get", "set"))
    reads = "kv/app/size kv/app/size?stale kv/app/size?cached kv/app/size?index=1 kv/app/?recurse"
    reads += " kv/?keys scan history/app/size changes ui/tree ui/search?q=size snapshot"
    change, leaks = {"Key": "app/size", "New": ""}, []
    for method, uri, document in [
        *(("GET", f"/v1/{one}", None) for one in reads.split()),
        ("PUT", "/v1/txn", [get]),
        ("PUT", "/v1/txn", [get, put]),
        ("POST", "/v1/schemas/check", {"Key": "app/size", "Value": ""}),
        ("POST", "/v1/rollback", {"Prefix": "app/", "To": begun, "DryRun": True}),
        ("POST", "/v1/revert", {"Index": begun, "DryRun": True, "Force": True}),
        ("POST", "/v1/rollouts", {"Prefix": "app/", "Keys": [change], "DryRun": True}),
        ("POST", PATH, {"enabled": False}),
    ]:
        allow = Configured({"acl_enabled": was_on, "acl_default_policy": "allow"})
        worker.client.on_configured(allow)
        fleet.apply(KvPut(b"app/size", uri.encode()))
        body = json.dumps(document).encode() if document else b""
        early = worker.call(method, uri, body)
        worker.client.on_configured(deny)
        late = worker.call(method, uri, body)
        assert late.status != 400, late.body
        if (early.status, early.body) != (late.status, late.body):
            leaks.append((uri, early.status, late.status))
    assert leaks == []


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"[]",
        b'{"enabled": 1}',
        b'{"enabled": true, "a": 1}',
        b'{"enabled": true, "default_policy": "x"}',
    ],
)
def test_invalid_body_is_refused_with_the_expected_form(worker: Any, body: bytes) -> None:
    """The error shows what is expected."""
    reply = worker.call("POST", PATH, body)
    assert (reply.status, json.loads(reply.body)["type"]) == (400, "urn:kvorum:problem:malformed")


def test_only_management_tokens_turn_the_acl_off(acl: Keeper) -> None:
    """The permission to change the members is not enough."""
    weak = acl.token('operator = "write"')["SecretID"]
    reply = acl.worker.call("POST", PATH, b'{"enabled": false}', X_Consul_Token=weak)
    assert reply.status == 403


def test_a_worker_follows_the_switch(worker: Any) -> None:
    """Also for responses that it has cached."""
    worker.put("a")
    head = b"GET /v1/kv/a HTTP/1.1\r\nHost: x"
    variables = {"HTTP_HOST": "x"}
    for _ in range(3):
        basis = worker.fast.recall(head)
        if not hasattr(basis, "head"):
            break
        worker.fast.fast("GET", "/v1/kv/a", variables, b"", basis)
    else:
        raise AssertionError("the response was not cached")
    worker.client.on_configured(Configured({"acl_enabled": True}))
    assert hasattr(worker.fast.recall(head), "head")
    assert worker.call("GET", "/v1/acl/tokens").status == 403
    worker.client.on_configured(Configured({"acl_enabled": False}))
    assert worker.call("GET", "/v1/acl/tokens").status == 401
