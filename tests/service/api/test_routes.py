"""The status, agent, operator, health, and metrics endpoints.

Expected responses for Consul's endpoints were recorded from Consul 1.8.7.
"""

import json
from typing import Any

import pytest

from service.errors import NoLeader
from service.ipc.condition import Condition

LEADER = "127.0.0.1:8300"


def test_status_routes_return_leader_and_peer_addresses(worker: Any) -> None:
    reply = worker.call("GET", "/v1/status/leader")
    assert reply.body == b'"127.0.0.1:8300"'
    assert reply.headers == {"Content-Type": "application/json", "Content-Length": "16"}
    assert worker.call("GET", "/v1/status/leader?pretty&dc=dc1").body == b'"127.0.0.1:8300"\n'
    assert worker.call("GET", "/v1/status/peers?pretty").body == b'[\n    "127.0.0.1:8300"\n]\n'
    worker.agent.update_state(leader_known=False)
    assert worker.call("GET", "/v1/status/leader").body == b'""'
    assert worker.call("GET", "/v1/status/peers").body == b'["127.0.0.1:8300"]'


@pytest.mark.parametrize(
    "path", ["/v1/status/leader", "/v1/status/peers", "/v1/operator/raft/configuration"]
)
def test_status_routes_refuse_bad_parameters_and_methods(worker: Any, path: str) -> None:
    assert worker.call("GET", f"{path}?dc=nope")[::2] == (500, b"No path to datacenter")
    assert worker.call("GET", f"{path}?wait=x")[::2] == (400, b"Invalid wait time")
    reply = worker.call("PUT", path, b"")
    assert (reply.status, reply.headers["Allow"], reply.body) == (
        405,
        "OPTIONS,GET",
        b"method PUT not allowed",
    )
    assert worker.call("OPTIONS", path).headers["Allow"] == "OPTIONS,GET"
    assert worker.call("HEAD", path)[::2] == (405, b"")


def test_raft_configuration_lists_the_members(worker: Any) -> None:
    """Consul clients expect the index to be 0."""
    server = {
        "ID": "11111111-2222-3333-4444-555555555555",
        "Node": "n1",
        "Address": LEADER,
        "Leader": True,
        "ProtocolVersion": "3",
        "Voter": True,
    }
    reply = worker.call("GET", "/v1/operator/raft/configuration")
    assert json.loads(reply.body) == {"Servers": [server], "Index": 0}
    assert list(json.loads(reply.body)["Servers"][0]) == list(server)


def test_agent_self_has_the_fields_that_clients_read(worker: Any) -> None:
    """All statistics are strings, and the endpoint works while the agent is down."""
    told = json.loads(worker.call("GET", "/v1/agent/self?dc=nope&stale&consistent").body)
    assert list(told) == ["Config", "DebugConfig", "Coord", "Member", "Stats", "Meta"]
    assert (
        told["Config"]["NodeName"],
        told["Config"]["Datacenter"],
        told["Config"]["Version"],
    ) == ("n1", "dc1", "1.8.7")
    assert (
        told["Stats"]["consul"] | {"leader": "true", "leader_addr": LEADER}
        == told["Stats"]["consul"]
    )
    assert (told["Stats"]["raft"]["state"], told["Stats"]["raft"]["num_peers"]) == ("Leader", "0")
    assert all(
        isinstance(value, str) for group in told["Stats"].values() for value in group.values()
    )
    worker.agent.stop()
    worker.until(lambda: not worker.client.connected)
    assert json.loads(worker.call("GET", "/v1/agent/self").body)["Config"]["NodeName"] == "n1"
    assert worker.call("GET", "/v1/status/leader")[::2] == (500, b"No cluster leader")


@pytest.mark.parametrize("method", ["GET", "PUT"])
def test_unknown_path_points_to_the_right_ones(worker: Any, method: str) -> None:
    """An empty 404 would look like a missing key."""
    for path in (
        "/kv/foo",
        "/health",
        "/v1/session/",
        "/v1/session/create/",
        "/v1/session/list/",
        "/v1",
        "/v1/",
        "/v1/KV/a",
        "/v2/kv/a",
        "/v1/status/",
        "/v1/status/leader/",
        "/v1/txn/",
    ):
        reply = worker.call(method, path, b"")
        assert reply.status == 404
        assert b"/v1/kv/KEY, health at /readyz" in reply.body
    assert worker.call("GET", "/foo", X_Request_Id="r").headers["X-Request-Id"] == "r"


def test_double_slash_in_a_path_is_redirected_and_a_control_character_gets_400(worker: Any) -> None:
    assert worker.call("HEAD", "/v1/kv//a").headers["Location"] == "/v1/kv/a"
    assert worker.call("GET", "/v1/kv?raw").headers["Location"] == "/v1/kv/?raw"
    for path, location in (
        ("/v1/kv?", "/v1/kv/"),
        ("/v1//kv?", "/v1/kv/"),
        ("/v1//kv/?", "/v1/kv/?"),
        ("/v1/kv//a?", "/v1/kv/a?"),
    ):
        assert worker.call("GET", path).headers["Location"] == location
    assert worker.call("FOO", "/x%0a").status == 400
    assert worker.call("OPTIONS", "*").status == 200
    assert worker.call("GET", "*").status == 400


@pytest.mark.gate
@pytest.mark.parametrize("method", ["GET", "PUT", "POST", "OPTIONS", "DELETE"])
@pytest.mark.parametrize(
    "path",
    [
        "/v1/kv/a",
        "/v1/txn",
        "/v1/session/renew/x",
        "/v1/session/list",
        "/v1/event/list",
        "/v1/status/leader",
    ],
)
def test_malformed_query_is_refused_before_method_and_body(
    worker: Any, method: str, path: str
) -> None:
    reply = worker.call(method, f"{path}?a=%zz", b"[{")
    assert reply.status == 500
    assert reply.body.startswith(b"The query has a % without")


def test_app_works_with_flasks_test_client(worker: Any) -> None:
    """The application must work even if the server doesn't provide the raw request target."""
    client = worker.app.test_client()
    assert client.put("/v1/kv/a%20b", data=b"v").data == b"true"
    assert client.get("/v1/kv/a%20b?raw", environ_overrides={"RAW_URI": None}).data == b"v"
    assert worker.reader.get(b"a b").row.value == b"v"


def test_livez_answers_and_readyz_names_what_is_missing(worker: Any) -> None:
    assert worker.call("GET", "/livez")[::2] == (200, b"ok\n")
    assert worker.call("GET", "/readyz")[::2] == (200, b"ok\n")
    assert (
        worker.call("GET", "/readyz?verbose").body
        == b"[+] agent\n[+] state\n[+] leader\n[+] stopping\n[+] read\nready\n"
    )
    for changes, problem in (
        ({"leader_known": False}, b"no leader is known"),
        ({"reason": "catching up"}, b"catching up"),
        ({"quitting": True}, b"the node is stopping"),
    ):
        before = worker.agent.node_state
        worker.agent.update_state(**changes)
        worker.until(
            lambda expected=changes: all(
                getattr(worker.client.node_state, name) == value for name, value in expected.items()
            )
        )
        assert worker.call("GET", "/readyz")[::2] == (503, problem + b"\n")
        worker.agent.update_state(**{name: getattr(before, name) for name in changes})
        worker.until(lambda expected=before: worker.client.node_state == expected)
    worker.agent.stop()
    worker.until(lambda: not worker.client.connected)
    reply = worker.call("GET", "/readyz?verbose")
    assert reply.status == 503
    assert b"[-] agent: this node's agent is unreachable" in reply.body
    assert worker.call("GET", "/livez").status == 200


@pytest.mark.gate
def test_livez_fails_only_while_a_running_agent_is_silent(worker: Any) -> None:
    """Any message revives the node, and an agent that isn't listening yet isn't hung."""
    worker.client.silent_seconds = 29.9
    worker.until(lambda: worker.call("GET", "/livez").status == 503)
    worker.agent.update_state(leader_known=False)
    worker.until(lambda: worker.call("GET", "/livez").status == 200)
    worker.agent.stop()
    worker.until(lambda: not worker.client.connected)
    worker.client.silent_seconds = 60
    worker.until(lambda: worker.call("GET", "/livez").status == 200)


def test_livez_never_fails_once_the_data_is_deleted(worker: Any) -> None:
    """A restart would close the last handles to the deleted files."""
    worker.agent.update_state(condition=Condition.DATA_DELETED)
    worker.until(lambda: worker.client.node_state.condition is Condition.DATA_DELETED)
    worker.client.silent_seconds = 60
    assert worker.call("GET", "/livez").status == 200


def test_a_node_that_can_not_read_is_not_ready(
    worker: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Knowing the leader is not enough, because the connection may work in only one direction."""

    def fail(_seconds: float, **_options: bool) -> None:
        raise NoLeader

    monkeypatch.setattr(type(worker.client), "barrier", staticmethod(fail))
    reply = worker.call("GET", "/readyz")
    assert reply.status == 503
    assert b"can't reach the leader" in reply.body


def test_metrics_include_worker_and_node_numbers(worker: Any) -> None:
    worker.call("GET", "/v1/kv/a")
    worker.call("GET", "/v1/kv/a?index=9999&wait=1ms")
    reply = worker.call("GET", "/metrics")
    assert reply.headers["Content-Type"].startswith("text/plain; version=0.0.4")
    text = reply.body.decode()
    assert 'kvorum_http_requests_total{code="404",method="GET",worker="1"}' in text
    count = next(
        line
        for line in text.splitlines()
        if line.startswith("kvorum_http_request_duration_seconds_count")
    )
    assert count.endswith(" 1.0"), "a blocking query must not count as a slow request"
    for line in (
        "kvorum_raft_term 2.0",
        "kvorum_raft_log_bytes 4.0",
        "# TYPE kvorum_raft_disk_entries_total counter",
        "kvorum_raft_disk_entries_total 7.0",
        "kvorum_raft_is_leader 1.0",
    ):
        assert line in text.splitlines()
    worker.agent.stop()
    worker.until(lambda: not worker.client.connected)
    assert "kvorum_agent_up 0.0" in worker.call("GET", "/metrics").body.decode()


@pytest.mark.parametrize("method", ["get", "put", "Delete", "options"])
def test_methods_are_case_sensitive(worker: Any, method: str) -> None:
    index = worker.put("a")
    reply = worker.call(method, "/v1/kv/a", b"other")
    assert (reply.status, reply.body) == (405, f"method {method} not allowed".encode())
    assert worker.index("/v1/kv/a") == index
