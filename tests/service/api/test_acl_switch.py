"""The route that turns access control on and off."""

import json
from typing import Any

import pytest

from service.domain.levels import FEATURE_LEVEL
from service.ipc.protocol import Configured
from service.store.rows import acl as acl_rows
from tests.support.acl_keeper import Keeper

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
    # The agent has not told the worker yet, but nobody can turn it off in the meantime.
    assert not worker.fast._permissions.enabled
    assert worker.call("POST", PATH, b'{"enabled": false}').status == 403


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
def test_bad_bodies(worker: Any, body: bytes) -> None:
    """The error shows what is expected."""
    reply = worker.call("POST", PATH, body)
    assert (reply.status, json.loads(reply.body)["type"]) == (400, "urn:kvorum:problem:malformed")


def test_only_managers_turn_it_off(acl: Keeper) -> None:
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
