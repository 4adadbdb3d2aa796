"""The native and Consul-compatible leadership transfer endpoints."""

import json
from typing import Any

import msgspec
import pytest

from service.ipc import membership, protocol
from service.ipc.problems import ProblemType

NATIVE = "/v1/cluster/transfer"
CONSUL = "/v1/operator/raft/transfer-leader"
PROBLEM = "application/problem+json"
DONE = {"members": [{"id": "i1", "name": "n1"}, {"id": "i2", "name": "n2"}], "id": "i2"}


def tell(worker: Any, answer: membership.Reply) -> None:
    """Set the agent's response."""
    worker.agent.members = (answer[0], msgspec.json.encode(answer[1]))


def asked(worker: Any) -> membership.Operation:
    """Return the last request sent to the agent."""
    return membership.decode(worker.agent.received(protocol.MembersRequest)[-1].operation)


@pytest.mark.parametrize("method", ["PUT", "POST"])
@pytest.mark.parametrize(
    ("query", "member", "success"),
    [("", "", True), ("?id=i2", "i2", True), ("?id=n2", "n2", True), ("?id=i1", "i1", False)],
)
def test_consuls_route_transfers_leadership(
    worker: Any, method: str, query: str, member: str, success: bool
) -> None:
    tell(worker, (200, DONE))
    reply = worker.call(method, CONSUL + query, b"")
    assert (reply.status, reply.headers["Content-Type"], json.loads(reply.body)) == (
        200,
        "application/json",
        {"Success": success},
    )
    assert asked(worker) == membership.Transfer(member)


@pytest.mark.parametrize(("query", "member"), [("", ""), ("?to=n2", "n2")])
def test_native_route_returns_the_agents_response(worker: Any, query: str, member: str) -> None:
    tell(worker, (200, DONE))
    reply = worker.call("POST", NATIVE + query, b"")
    assert (reply.status, reply.headers["Content-Type"], json.loads(reply.body)) == (
        200,
        "application/json",
        DONE,
    )
    assert asked(worker) == membership.Transfer(member)


@pytest.mark.parametrize(
    ("kind", "outcome"),
    [
        (membership.ALREADY_LEADER, "rejected"),
        (membership.MEMBER_SILENT, "rejected"),
        (membership.OUTCOME_UNKNOWN, "unknown"),
    ],
)
def test_failed_transfer_says_whether_leadership_may_have_moved(
    worker: Any, kind: ProblemType, outcome: str
) -> None:
    """The native endpoint returns problem+json, while Consul's returns plain text."""
    status, told = membership.problem(kind, "because", outcome)
    tell(worker, (status, told))
    reply = worker.call("POST", NATIVE, b"")
    assert (reply.status, reply.headers["Content-Type"], reply.headers["X-Kvorum-Outcome"]) == (
        status,
        PROBLEM,
        outcome,
    )
    assert json.loads(reply.body) == told
    reply = worker.call("PUT", CONSUL, b"")
    assert (reply.status, reply.headers["Content-Type"], reply.headers["X-Kvorum-Outcome"]) == (
        status,
        "text/plain; charset=utf-8",
        outcome,
    )
    assert reply.body == b"because"


def test_transfer_fails_without_a_leader_or_agent(
    worker: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    tell(worker, membership.problem(membership.NO_LEADER, "nobody votes"))
    reply = worker.call("PUT", CONSUL, b"")
    assert (reply.status, reply.body, reply.headers["X-Kvorum-Outcome"]) == (
        500,
        b"No cluster leader",
        "rejected",
    )
    worker.agent.drop_on_propose = True
    reply = worker.call("POST", NATIVE, b"")
    assert (reply.status, reply.headers["X-Kvorum-Outcome"], json.loads(reply.body)["type"]) == (
        500,
        "unknown",
        "urn:kvorum:problem:outcome-unknown",
    )
    monkeypatch.setattr("service.ipc.client.UNREACHABLE_SECONDS_MAX", 0.05)
    worker.agent.stop()
    worker.until(lambda: not worker.client.connected)
    assert (worker.call("POST", NATIVE, b"").status, worker.call("PUT", CONSUL, b"").body) == (
        503,
        b"No cluster leader",
    )


def test_invalid_request_never_reaches_the_agent(worker: Any) -> None:
    assert worker.call("GET", CONSUL).headers["Allow"] == "OPTIONS,PUT,POST"
    assert worker.call("PUT", NATIVE, b"").headers["Allow"] == "OPTIONS,POST"
    for path in (f"{NATIVE}?to=%FF", f"{NATIVE}?to=%00"):
        reply = worker.call("POST", path, b"")
        assert (reply.status, json.loads(reply.body)["type"]) == (
            400,
            "urn:kvorum:problem:malformed",
        )
    reply = worker.call("PUT", f"{CONSUL}?dc=elsewhere", b"")
    assert (reply.status, reply.body) == (500, b"No path to datacenter")
    assert worker.agent.received(protocol.MembersRequest) == []
