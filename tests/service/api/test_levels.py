"""Requests that need a higher feature level than the cluster's are never proposed."""

import json
from typing import Any

import pytest

from service.ipc import protocol

SESSION = "12345678-1234-1234-1234-123456789012"
WRITES = [
    ("PUT", "/v1/kv/a", b"v"),
    ("DELETE", "/v1/kv/a", None),
    ("PUT", "/v1/txn", b'[{"KV":{"Verb":"set","Key":"t","Value":"eA=="}}]'),
    ("PUT", "/v1/session/create", b"{}"),
    ("PUT", f"/v1/session/destroy/{SESSION}", None),
    ("PUT", f"/v1/session/renew/{SESSION}", None),
    ("PUT", "/v1/event/fire/e", b"p"),
    ("PUT", "/v1/operator/autopilot/configuration", b"{}"),
]


@pytest.fixture
def writable_at_level_0(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a test use a level that every command exceeds."""
    monkeypatch.setattr("service.ipc.client.WRITABLE_LEVEL", 0)


def test_worker_leaves_the_decision_to_the_agent_below_the_writable_level(worker: Any) -> None:
    """Clients don't retry a 501, and the migration may have just finished."""
    worker.agent.update_state(level=0)
    worker.until(lambda: worker.client.node_state.level == 0)
    assert worker.call("PUT", "/v1/kv/a", b"v").status == 200


@pytest.mark.usefixtures("writable_at_level_0")
@pytest.mark.parametrize(("method", "uri", "body"), WRITES, ids=lambda value: str(value)[:40])
def test_request_that_needs_a_higher_feature_level_gets_501(
    worker: Any, method: str, uri: str, body: bytes | None
) -> None:
    worker.agent.update_state(level=0)
    worker.until(lambda: worker.client.node_state.level == 0)
    reply = worker.call(method, uri, body)
    assert (reply.status, reply.headers["X-Kvorum-Outcome"]) == (501, "rejected")
    assert reply.headers["Content-Type"].startswith("text/plain")
    assert reply.body.startswith(b"this needs feature level 1; the cluster uses level 0 until")
    assert worker.agent.received(protocol.Propose) == []
    worker.agent.update_state(level=1)
    worker.until(lambda: worker.client.node_state.level == 1)
    assert worker.call(method, uri, body).status != 501


@pytest.mark.usefixtures("writable_at_level_0")
def test_native_route_returns_501_as_problem_json_if_the_feature_level_is_too_low(
    worker: Any,
) -> None:
    worker.agent.update_state(level=0)
    worker.until(lambda: worker.client.node_state.level == 0)
    reply = worker.call("POST", "/v1/cluster/check")
    assert (reply.status, reply.headers["Content-Type"], reply.headers["X-Kvorum-Outcome"]) == (
        501,
        "application/problem+json",
        "rejected",
    )
    told = json.loads(reply.body)
    assert (told["type"], told["status"]) == ("urn:kvorum:problem:level-too-low", 501)
    assert "needs feature level 1; the cluster uses level 0" in told["detail"]
