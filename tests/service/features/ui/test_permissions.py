"""Permission checks on the web UI's routes, and permission explanations."""

import json
from contextlib import ExitStack, closing
from itertools import islice
from typing import Any

import pytest

from service.features.ui import overview_routes

OF_CLUSTER = ("overview", "preview?action=add&member=n9")
OF_KEYS = ("context", "access?key=a", "tree", "search?q=a", "locks")
EVENTS = "/v1/cluster/events"


def test_each_route_checks_the_token(acl: Any) -> None:
    """Cluster routes require operator:read, and every route rejects unknown tokens."""
    operator = acl.token('operator = "read"', "o")["SecretID"]
    reader = acl.token('key "a" { policy = "read" }', "r")["SecretID"]
    for route in (*OF_CLUSTER, "events"):
        for token in ("", "unknown", reader):
            assert acl.get(f"/v1/cluster/{route}", token)[0] == 403
    for route in OF_CLUSTER:
        assert acl.get(f"/v1/cluster/{route}", operator)[0] == 200
    for route in OF_KEYS:
        assert [acl.get(f"/v1/ui/{route}", token)[0] for token in ("", "unknown")] == [200, 403]
    for token, status in (("", 403), ("unknown", 403), (reader, 200)):
        body = {"format": "json", "text": "1"}
        assert acl.call("POST", "/v1/ui/validate", body, token).status == status
    context = json.loads(acl.get("/v1/ui/context", operator)[1])
    assert [name for name, may in context["may"].items() if may] == ["operator_read"]
    assert context["token"]["policies"] == ["o"]


def test_overview_stream_ends_when_its_token_is_deleted(
    acl: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(overview_routes, "EVENTS_SECONDS", 0)
    token = acl.token('operator = "read"')
    with closing(acl.worker.open("GET", EVENTS, X_Consul_Token=token["SecretID"])) as lines:
        assert json.loads(next(lines))["type"] == "overview"
        acl.call("DELETE", f"/v1/acl/token/{token['AccessorID']}")
        assert list(islice(lines, 1)) == []


def test_overview_stream_is_refused_while_too_many_are_open(worker: Any) -> None:
    """A closed stream makes room for another one."""
    for _ in range(2):
        with ExitStack() as streams:
            first = [
                next(streams.enter_context(closing(worker.open("GET", EVENTS))))
                for _ in range(overview_routes.STREAMS_MAX + 1)
            ]
        assert [b"Too many" in line for line in first] == [False] * overview_routes.STREAMS_MAX + [
            True
        ]


@pytest.mark.gate
def test_permission_explanation_names_the_deciding_rule(acl: Any) -> None:
    """It's the same rule that real requests use, even if it comes from a role."""
    acl.token('key_prefix "a" { policy = "write" } key_prefix "ab" { policy = "read" }', "one")
    rules = 'key "abc" { policy = "write" } key_prefix "ab" { policy = "deny" }'
    acl.token(rules + ' key_prefix "aa" { policy = "read" }', "two")
    acl.put("/v1/acl/role", {"Name": "r", "Policies": [{"Name": "two"}]})
    links = {"Policies": [{"Name": "one"}], "Roles": [{"Name": "r"}]}
    token = json.loads(acl.put("/v1/acl/token", links)[1])
    secret = token["SecretID"]
    for key, reason in (
        ("a", 'key_prefix "a" in policy one sets access to write'),
        (
            "abcd",
            'key_prefix "ab" in policy two sets access to deny. Among rules for the same keys',
        ),
        ("abc", 'key "abc" in policy two sets access to write. A rule for the exact key'),
        ("aa", 'key_prefix "aa" in policy two sets access to read. A longer prefix'),
        ("z", "the default policy applies: deny"),
    ):
        uri = f"/v1/ui/access?key={key}"
        told = json.loads(acl.get(uri, secret)[1])
        assert reason in told["explanation"]
        assert told["read"] == (acl.get(f"/v1/kv/{key}", secret)[0] != 403)
        assert told["write"] == (acl.put(f"/v1/kv/{key}", token=secret)[0] == 200)
        assert json.loads(acl.get(f"{uri}&accessor={token['AccessorID']}")[1]) == told
    for other in (acl.first["AccessorID"], "none"):
        assert acl.get(f"/v1/ui/access?key=a&accessor={other}", secret)[0] == 403
    assert acl.get("/v1/ui/access?key=a&accessor=none")[0] == 400
