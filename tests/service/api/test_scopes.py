"""A parameter or header that narrows a request is either honored or rejected."""

import json
import re
from collections.abc import Callable
from typing import Any

import pytest

from service.ipc import protocol
from tests.support.api_worker import Reply, Worker

Call = Callable[..., Reply]
DELETE_TREE = {"Verb": "delete-tree", "Key": ""}
SCOPES = [
    ("ns=staging", {}),
    ("partition=staging", {}),
    ("partition=default&partition=staging", {}),
    ("peer=other", {}),
    ("sameness-group=other", {}),
    ("", {"X_Consul_Namespace": "staging"}),
    ("", {"X_Consul_Partition": "staging"}),
]


def encode(*operations: dict[str, str]) -> bytes:
    return json.dumps([{"KV": operation} for operation in operations]).encode()


@pytest.mark.parametrize(("query", "headers"), SCOPES)
def test_every_route_rejects_another_scope(
    worker: Worker, query: str, headers: dict[str, str]
) -> None:
    worker.put("a")
    for _ in range(3):  # fill the response cache
        worker.call("GET", "/v1/kv/a")
    proposals = len(worker.agent.received(protocol.Propose))
    for rule in worker.app.url_map.iter_rules():
        path = re.sub("<.*?>", "a", rule.rule)
        for method in (rule.methods or set()) & {"GET", "PUT", "POST", "DELETE"}:
            if path.startswith("/v1/"):
                reply = worker.call(method, f"{path}?{query}".rstrip("?"), **headers)
                assert (reply.status, b"request: Invalid" in reply.body) == (400, True), path
    assert len(worker.agent.received(protocol.Propose)) == proposals


def test_the_default_scope_is_honored(call: Call) -> None:
    query = "ns=default&partition=default&peer=&datacenter=dc1"
    headers = {"X_Consul_Namespace": "default", "X_Consul_Partition": "default"}
    assert call("PUT", f"/v1/kv/a?{query}", b"v", **headers).body == b"true"
    assert call("GET", f"/v1/kv/a?raw&{query}", **headers).body == b"v"
    body = encode(DELETE_TREE | {"Namespace": "default", "Partition": "default"})
    assert call("PUT", f"/v1/txn?{query}", body, **headers).status == 200


@pytest.mark.parametrize("field", ["Namespace", "Partition", "namespace"])
def test_another_scope_in_a_body_is_rejected(worker: Worker, call: Call, field: str) -> None:
    bodies = {
        "/v1/txn": encode(DELETE_TREE | {field: "staging"}),
        "/v1/session/create": json.dumps({field: "staging"}).encode(),
    }
    for path, body in bodies.items():
        reply = call("PUT", path, body)
        assert (reply.status, b"Consul Enterprise" in reply.body) == (400, True)
    assert not worker.agent.received(protocol.Propose)


def test_datacenter_is_a_synonym_for_dc(call: Call) -> None:
    replies = [
        call("GET", "/v1/kv/a?datacenter=other"),
        call("PUT", "/v1/txn?datacenter=other", encode(DELETE_TREE)),
    ]
    assert [reply.body for reply in replies] == [b"No path to datacenter"] * 2


def test_a_partial_put_does_not_replace_the_value(worker: Worker, call: Call) -> None:
    worker.put("a", b"0123456789")
    reply = call("PUT", "/v1/kv/a", b"789", Content_Range="bytes 7-9/10")
    assert (reply.status, reply.headers["X-Kvorum-Outcome"]) == (400, "rejected")
    assert call("GET", "/v1/kv/a?raw").body == b"0123456789"


def test_if_match_applies_to_a_read(worker: Worker, call: Call) -> None:
    index = worker.put("a")
    tags = [f'"{index}"', "*", f'"{index + 1}"']
    assert [call("GET", "/v1/kv/a", If_Match=tag).status for tag in tags] == [200, 200, 412]


def test_a_precondition_on_another_kind_of_write_is_rejected(worker: Worker) -> None:
    worker.put("a")
    reply = worker.call("DELETE", "/v1/history/a", If_Match='"999"')
    assert (reply.status, b"only applies to a single key" in reply.body) == (400, True)


@pytest.mark.parametrize("path", ["agent/members", "event/list"])
def test_a_filter_expression_is_rejected(worker: Worker, path: str) -> None:
    assert b"does not support ?filter" in worker.call("GET", f"/v1/{path}?filter=Name==a").body


def test_tokens_can_be_listed_by_service_identity(acl: Any) -> None:
    for name in "web", "db":
        acl.put("/v1/acl/token", {"ServiceIdentities": [{"ServiceName": name}]})
    (token,) = json.loads(acl.call("GET", "/v1/acl/tokens?servicename=db").body)
    assert token["ServiceIdentities"] == [{"ServiceName": "db"}]


@pytest.mark.parametrize(("method", "path"), [("PUT", "/v1/nothing"), ("POST", "/v1/kv/a")])
def test_a_write_to_no_route_is_marked_as_rejected(worker: Worker, method: str, path: str) -> None:
    """Without the header, a client couldn't tell the response from a proxy's error page."""
    assert worker.call(method, path).headers["X-Kvorum-Outcome"] == "rejected"
