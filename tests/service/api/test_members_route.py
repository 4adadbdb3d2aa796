"""How ``/v1/cluster/members`` translates between HTTP and agent requests."""

import json
from typing import Any

import msgspec
import pytest

from service.ipc import membership, protocol
from service.ipc.problems import ProblemType

MEMBERS = "/v1/cluster/members"
PROBLEM = "application/problem+json"


def asked(worker: Any) -> membership.Operation:
    """Return the last request sent to the agent."""
    return membership.decode(worker.agent.received(protocol.MembersRequest)[-1].operation)


@pytest.mark.parametrize(
    ("method", "path", "body", "operation"),
    [
        ("GET", "", None, membership.Members()),
        ("GET", "?stale", None, membership.Members(stale=True)),
        ("POST", "", {"name": "n4", "address": "h4"}, membership.Add("n4", "h4:8300")),
        (
            "POST",
            "",
            {"name": "n4", "address": "http://h4:1/", "voter": False, "replaces": "n1", "id": "i"},
            membership.Add("n4", "h4:1", voter=False, replaces="n1", id="i"),
        ),
        ("POST", "/n1/promote", None, membership.Promote("n1")),
        ("POST", "/n1/demote", None, membership.Demote("n1")),
        ("DELETE", "/11111111-2222", None, membership.Remove("11111111-2222")),
    ],
)
def test_each_route_forwards_its_operation_to_the_agent(
    worker: Any,
    method: str,
    path: str,
    body: dict[str, Any] | None,
    operation: membership.Operation,
) -> None:
    reply = worker.call(method, MEMBERS + path, None if body is None else json.dumps(body).encode())
    assert (reply.status, reply.headers["Content-Type"], json.loads(reply.body)) == (
        200,
        "application/json",
        {"members": []},
    )
    assert asked(worker) == operation


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"", "invalid request body"),
        (b"[]", "Expected `object`"),
        (b'{"name":"n4"}', "address"),
        (b'{"name":"n4","address":"h:0"}', "'0'"),
        (b'{"name":"a b","address":"h"}', "'a b'"),
        (b'{"name":"n4","address":"h","weight":1}', "weight"),
        (b'{"name":"n4","address":"h","voter":"yes"}', "voter"),
        (b"x" * 20_000, "20000"),
    ],
)
def test_invalid_body_never_reaches_the_agent(worker: Any, body: bytes, text: str) -> None:
    reply = worker.call("POST", MEMBERS, body)
    assert (reply.status, reply.headers["Content-Type"], reply.headers["X-Kvorum-Outcome"]) == (
        400,
        PROBLEM,
        "rejected",
    )
    told = json.loads(reply.body)
    assert (told["type"], told["status"], told["outcome"]) == (
        "urn:kvorum:problem:malformed",
        400,
        "rejected",
    )
    assert text in told["detail"]
    assert worker.agent.received(protocol.MembersRequest) == []


@pytest.mark.parametrize(
    ("kind", "outcome"),
    [
        (membership.MEMBER_ALIVE, "rejected"),
        (membership.NO_SUCH_MEMBER, "rejected"),
        (membership.OUTCOME_UNKNOWN, "unknown"),
    ],
)
def test_agent_errors_keep_their_status_and_detail(
    worker: Any, kind: ProblemType, outcome: str
) -> None:
    status, told = membership.problem(kind, "because", outcome)
    worker.agent.members = (status, msgspec.json.encode(told))
    reply = worker.call("DELETE", f"{MEMBERS}/n1")
    assert (reply.status, reply.headers["Content-Type"], reply.headers["X-Kvorum-Outcome"]) == (
        status,
        PROBLEM,
        outcome,
    )
    assert json.loads(reply.body) == told
    assert "X-Kvorum-Outcome" not in worker.call("GET", MEMBERS).headers
    assert worker.call("DELETE", f"{MEMBERS}/n1?pretty").body.startswith(b"{\n    ")


def test_change_has_an_unknown_outcome_if_the_agent_dies(
    worker: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the agent was already down, the change is rejected instead."""
    worker.agent.drop_on_propose = True
    reply = worker.call("DELETE", f"{MEMBERS}/n1")
    assert (reply.status, reply.headers["X-Kvorum-Outcome"], json.loads(reply.body)["outcome"]) == (
        500,
        "unknown",
        "unknown",
    )
    monkeypatch.setattr("service.ipc.client.UNREACHABLE_SECONDS_MAX", 0.05)
    worker.agent.stop()
    worker.until(lambda: not worker.client.connected)
    reply = worker.call("DELETE", f"{MEMBERS}/n1")
    assert (reply.status, reply.headers["X-Kvorum-Outcome"], json.loads(reply.body)["outcome"]) == (
        503,
        "rejected",
        "rejected",
    )
    assert worker.call("GET", MEMBERS).status == 503


def test_other_methods_get_405(worker: Any) -> None:
    assert worker.call("PUT", MEMBERS, b"").headers["Allow"] == "OPTIONS,GET,POST"
    assert worker.call("GET", f"{MEMBERS}/n1").headers["Allow"] == "OPTIONS,DELETE"
    assert worker.call("GET", f"{MEMBERS}/n1/promote").headers["Allow"] == "OPTIONS,POST"
