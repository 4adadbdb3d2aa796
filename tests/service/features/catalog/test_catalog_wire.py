"""The catalog, health, coordinate, and member APIs, compared with Consul 1.8.7's responses."""

import json
from typing import Any

import gevent
import pytest

from service.domain import codec
from service.domain.commands import RecordServers, ServerRecord

ONE = ServerRecord(
    "11111111-2222-3333-4444-555555555555", "n1", "127.0.0.1:8300", voter=True, alive=True
)
TWO = ServerRecord(
    "21111111-2222-3333-4444-555555555555", "n2", "db.example:8300", voter=False, alive=True
)
NODE = (
    '{"ID":"11111111-2222-3333-4444-555555555555","Node":"n1","Address":"127.0.0.1",'
    '"Datacenter":"dc1","TaggedAddresses":{"lan":"127.0.0.1",'
    '"lan_ipv4":"127.0.0.1","wan":"127.0.0.1","wan_ipv4":"127.0.0.1"},'
    '"Meta":{"consul-network-segment":""},"CreateIndex":4,"ModifyIndex":4}'
)
META = (
    '{"non_voter":"false","raft_version":"3","serf_protocol_current":"2",'
    '"serf_protocol_max":"5","serf_protocol_min":"1","version":"1.8.7"}'
)
SERVICE = (
    '{"ID":"consul","Service":"consul","Tags":[],"Address":"","Meta":'
    + META
    + (
        ',"Port":8300,"Weights":{"Passing":1,"Warning":1},'
        '"EnableTagOverride":false,"Proxy":{"MeshGateway":{},"Expose":{}},"Connect":{},'
        '"CreateIndex":4,"ModifyIndex":4}'
    )
)
SERVICE_NODE = (
    NODE.replace('"Meta"', '"NodeMeta"').partition(',"CreateIndex"')[0]
    + (
        ',"ServiceKind":"","ServiceID":"consul","ServiceName":"consul","ServiceTags":[],'
        '"ServiceAddress":"","ServiceWeights":{"Passing":1,"Warning":1},"ServiceMeta":'
    )
    + META
    + (
        ',"ServicePort":8300,'
        '"ServiceEnableTagOverride":false,"ServiceProxy":{"MeshGateway":{},"Expose":{}},'
        '"ServiceConnect":{},"CreateIndex":4,"ModifyIndex":4}'
    )
)
CHECK = (
    '{"Node":"n1","CheckID":"serfHealth","Name":"Serf Health'
    ' Status","Status":"passing","Notes":"","Output":"Agent alive and reachable",'
    '"ServiceID":"","ServiceName":"","ServiceTags":[],"Type":"","Definition":{},'
    '"CreateIndex":4,"ModifyIndex":4}'
)
COORDINATE = (
    '{"Node":"n1","Segment":"","Coord":{"Vec":[0,0,0,0,0,0,0,0],"Error":1.5,"Adjustment":0,'
    '"Height":0.00001}}'
)
TEXT = "text/plain; charset=utf-8"


def record(worker: Any, *servers: ServerRecord) -> None:
    """Record the given servers as the leader would."""
    worker.agent.apply(codec.stamp(codec.encode(RecordServers(list(servers))), 1))


@pytest.mark.gate
@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("catalog/nodes", f"[{NODE}]"),
        ("catalog/nodes?node-meta=a:b", "[]"),
        ("catalog/nodes?node-meta=consul-network-segment:&near=_agent", f"[{NODE}]"),
        ("catalog/node/n1", '{"Node":' + NODE + ',"Services":{"consul":' + SERVICE + "}}"),
        ("catalog/node/none", "null"),
        ("catalog/node-services/n1", '{"Node":' + NODE + ',"Services":[' + SERVICE + "]}"),
        ("catalog/services", '{"consul":[]}'),
        ("catalog/services?node-meta=a:b", "{}"),
        ("health/state/any?node-meta=a:b", "[]"),
        ("catalog/service/consul", f"[{SERVICE_NODE}]"),
        ("catalog/service/consul?tag=x", "[]"),
        ("catalog/service/none", "[]"),
        ("health/node/n1", f"[{CHECK}]"),
        ("health/node/none", "[]"),
        (
            "health/service/consul",
            '[{"Node":' + NODE + ',"Service":' + SERVICE + ',"Checks":[' + CHECK + "]}]",
        ),
        ("health/service/none", "[]"),
        ("health/checks/consul", "[]"),
        ("health/connect/consul", "[]"),
        ("health/state/any", f"[{CHECK}]"),
        ("health/state/passing", f"[{CHECK}]"),
        ("health/state/critical", "[]"),
        ("health/state/bogus", "[]"),
    ],
)
def test_catalog_responses_equal_consuls(worker: Any, path: str, body: str) -> None:
    """The bodies are identical, and the usual read headers are present."""
    record(worker, ONE)
    reply = worker.call("GET", f"/v1/{path}")
    assert (reply.status, reply.body.decode()) == (200, body)
    headers = {
        "Content-Type": "application/json",
        "X-Consul-Index": "4",
        "X-Consul-Knownleader": "true",
        "X-Consul-Lastcontact": "0",
    }
    assert reply.headers == headers | {
        "X-Consul-Effective-Consistency": "leader",
        "Content-Length": str(len(body)),
    }
    query = "&stale" if "?" in path else "?stale"
    assert (
        worker.call("GET", f"/v1/{path}{query}").headers["X-Consul-Effective-Consistency"]
        == "stale"
    )


def test_all_nodes_have_the_same_coordinates(worker: Any) -> None:
    """An unknown node gets a 404 with an empty body."""
    record(worker, ONE)
    for path in ("nodes", "node/n1"):
        reply = worker.call("GET", f"/v1/coordinate/{path}")
        assert reply.body.decode() == f"[{COORDINATE}]"
        assert "X-Consul-Effective-Consistency" not in reply.headers
    assert worker.call("GET", "/v1/coordinate/node/none") == (404, {"Content-Length": "0"}, b"")
    reply = worker.call("GET", "/v1/coordinate/datacenters")
    assert (
        reply.body.decode()
        == '[{"Datacenter":"dc1","AreaID":"wan","Coordinates":[' + COORDINATE + "]}]"
    )
    assert worker.call("GET", "/v1/catalog/datacenters")[1:] == (
        {"Content-Type": "application/json", "Content-Length": "7"},
        b'["dc1"]',
    )


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("catalog/node/", b"Missing node name"),
        ("catalog/service/", b"Missing service name"),
        ("health/node/", b"Missing node name"),
        ("health/service/", b"Missing service name"),
        ("health/checks/", b"Missing service name"),
        ("health/state/", b"Missing check state"),
    ],
)
def test_path_without_a_name_is_refused(worker: Any, path: str, body: bytes) -> None:
    """A path without its trailing slash is redirected, and writes aren't allowed."""
    reply = worker.call("GET", f"/v1/{path}")
    assert (reply.status, reply.headers["Content-Type"], reply.body) == (400, TEXT, body)
    assert worker.call("GET", f"/v1/{path[:-1]}").headers["Location"] == f"/v1/{path}"
    reply = worker.call("POST", f"/v1/{path}x", b"")
    assert (reply.status, reply.headers["Allow"], reply.body) == (
        405,
        "OPTIONS,GET",
        b"method POST not allowed",
    )


def test_unsupported_parameters_are_refused(worker: Any) -> None:
    """Other datacenters and filter expressions are rejected."""
    reply = worker.call("GET", "/v1/catalog/nodes?dc=nope")
    assert (reply.status, reply.body) == (500, b"No path to datacenter")
    assert (
        reply.headers["X-Consul-Index"],
        reply.headers["X-Consul-Knownleader"],
        reply.headers["X-Consul-Lastcontact"],
    ) == ("1", "false", "0")
    reply = worker.call("GET", "/v1/health/service/consul?filter=Node.Node==n1")
    assert (
        reply.status,
        reply.body.startswith(b"Failed to create boolean expression evaluator: "),
    ) == (500, True)


def test_failed_server_stays_listed_as_critical(worker: Any) -> None:
    """It's excluded when the query asks for passing checks only."""
    record(worker, ONE, TWO)
    record(worker, ONE, TWO.__class__(TWO.id, TWO.name, TWO.address, TWO.voter, alive=False))
    checks = json.loads(worker.call("GET", "/v1/health/state/critical").body)
    assert [
        (
            check["Node"],
            check["Status"],
            check["Output"],
            check["CreateIndex"],
            check["ModifyIndex"],
        )
        for check in checks
    ] == [("n2", "critical", "Agent not live or unreachable", 4, 5)]
    assert [
        entry["Node"]["Node"]
        for entry in json.loads(worker.call("GET", "/v1/health/service/consul?passing").body)
    ] == ["n1"]
    assert len(json.loads(worker.call("GET", "/v1/catalog/nodes").body)) == 2
    assert (
        worker.index("/v1/catalog/nodes"),
        worker.index("/v1/health/state/any"),
        worker.index("/v1/health/service/consul"),
    ) == (4, 5, 5)
    told = {
        member["Name"]: member
        for member in json.loads(worker.call("GET", "/v1/agent/members").body)
    }
    assert (told["n1"]["Status"], told["n2"]["Status"]) == (1, 4)
    assert (
        told["n2"]["Addr"],
        told["n2"]["Tags"]["nonvoter"],
        "nonvoter" in told["n1"]["Tags"],
    ) == ("db.example", "1", False)


def test_catalog_query_wakes_only_for_its_own_changes(worker: Any) -> None:
    record(worker, ONE)
    nodes = gevent.spawn(worker.call, "GET", "/v1/catalog/nodes?index=4&wait=10m")
    checks = gevent.spawn(worker.call, "GET", "/v1/health/state/any?index=4&wait=10m")
    worker.until(lambda: worker.blocking.waiting == 2)
    worker.put("k")
    record(worker, ONE)
    record(worker, ONE.__class__(ONE.id, ONE.name, ONE.address, ONE.voter, alive=False))
    assert json.loads(checks.get(timeout=60).body)[0]["Status"] == "critical"
    gevent.sleep(0.05)
    assert not nodes.ready()
    record(worker, TWO)
    assert [entry["Node"] for entry in json.loads(nodes.get(timeout=60).body)] == ["n2"]


def test_members_are_listed_even_before_they_are_recorded(worker: Any) -> None:
    """The list falls back to the Raft configuration and works without a leader."""
    reply = worker.call("GET", "/v1/agent/members?segment=_all")
    told = json.loads(reply.body)
    assert [
        (member["Name"], member["Addr"], member["Port"], member["Status"]) for member in told
    ] == [("n1", "127.0.0.1", 8300, 1)]
    assert (
        told[0]["Tags"]
        | {"role": "consul", "dc": "dc1", "build": "1.8.7:", "segment": "", "vsn": "2"}
        == told[0]["Tags"]
    )
    assert {name for name in reply.headers if name != "Content-Length"} == {"Content-Type"}
    record(worker, ONE, TWO)
    worker.agent.failing = "no-leader"
    assert [
        member["Name"] for member in json.loads(worker.call("GET", "/v1/agent/members").body)
    ] == [
        "n1",
        "n2",
    ]
    assert [
        member["Name"] for member in json.loads(worker.call("GET", "/v1/agent/members?wan=1").body)
    ] == ["n1.dc1", "n2.dc1"]
    text = b"Network segments are not supported in this version of Consul"
    assert worker.call("GET", "/v1/agent/members?segment=x")[::2] == (500, text)


def test_registering_services_or_checks_is_refused(worker: Any) -> None:
    assert (
        worker.call("GET", "/v1/agent/services").body
        == worker.call("GET", "/v1/agent/checks").body
        == b"{}"
    )
    assert worker.call("GET", "/v1/agent/service/web")[::2] == (404, b"unknown service ID: web")
    reply = worker.call("GET", "/v1/agent/health/service/name/web")
    assert (reply.status, reply.headers["X-Consul-Reason"], reply.body) == (
        404,
        "ServiceName web Not Found",
        b"[]",
    )
    for path in (
        "agent/service/register",
        "agent/check/pass/a",
        "catalog/register",
        "agent/maintenance",
        "agent/leave",
        "agent/force-leave/n1",
    ):
        reply = worker.call("PUT", f"/v1/{path}", b"{}")
        assert (reply.status, reply.headers["X-Kvorum-Outcome"]) == (501, "rejected")
        reply = worker.call("GET", f"/v1/{path}")
        if path != "agent/service/register":
            assert (reply.status, reply.headers["Allow"]) == (405, "OPTIONS,PUT")


def test_coordinates_are_filtered_by_segment(worker: Any) -> None:
    record(worker, ONE)
    assert worker.call("GET", "/v1/coordinate/nodes?segment=").body != b"[]"
    assert worker.call("GET", "/v1/coordinate/nodes?segment=a").body == b"[]"
