"""``/v1/openapi.json`` matches the routes and their responses."""

import json
import re
from typing import Any

import pytest
from openapi_spec_validator import OpenAPIV31SpecValidator

from tests.support.schemas import mismatches, ref
from tests.tools.pages.compatibility import endpoints


@pytest.mark.gate
def test_document_is_valid_openapi(worker: Any) -> None:
    OpenAPIV31SpecValidator(json.loads(worker.call("GET", "/v1/openapi.json").body)).validate()


@pytest.mark.gate
def test_every_native_kv_transaction_and_session_route_is_described(acl: Any) -> None:
    """A route is native if Consul has no endpoints under its prefix, such as ``/v1/cluster``."""
    consul = tuple(
        {"/".join(endpoint.path.split("/")[:3]) for endpoint in endpoints()} | {"/v1/internal"}
    )
    included = ("/v1/kv/", "/v1/txn", "/v1/session/", "/v1/acl/oidc/", "/v1/acl/logins")
    routes = {}
    for rule in acl.worker.app.url_map.iter_rules():
        if not rule.rule.startswith(consul) or rule.rule.startswith(included):
            path = re.sub(r"<(?:\w+:)?(\w+)>", r"{\1}", rule.rule)
            allowed = acl.call("OPTIONS", path).headers["Allow"].lower().split(",")
            routes[path] = set(allowed) - {"options", "head"}
    text = acl.get("/v1/openapi.json", token="")[1]
    described = json.loads(text)
    assert {path: set(methods) for path, methods in described["paths"].items()} == routes
    used = set(re.findall(r"#/components/schemas/(\w+)", text))
    assert used == set(described["components"]["schemas"])


def test_responses_fit_their_schemas(acl: Any) -> None:
    """The cluster overview tests cover the responses that need real nodes."""
    acl.put("/v1/kv/a", b"v")
    acl.put("/v1/kv/b/a")
    paths = json.loads(acl.get("/v1/openapi.json")[1])["paths"]
    for uri, body in {
        "/v1/scan": b"",
        "/v1/ui/tree": b"",
        "/v1/ui/search?q=a&limit=1": b"",
        "/v1/ui/locks": b"",
        "/v1/ui/context": b"",
        "/v1/ui/access?key=a": b"",
        "/v1/ui/validate": {"format": "json", "text": "{"},
        "/v1/cluster/status": b"",
        "/v1/cluster/overview": b"",
        "/v1/cluster/acl": b"",
        "/v1/cluster/preview?action=add&member=n2": b"",
    }.items():
        method = "POST" if body else "GET"
        response = paths[uri.partition("?")[0]][method.lower()]["responses"]["200"]
        schema = response["content"]["application/json"]["schema"]
        assert list(mismatches(json.loads(acl.call(method, uri, body).body), schema, uri)) == []
    assert list(mismatches(json.loads(acl.get("/v1/ui/search")[1]), ref("Error"))) == []


def test_openapi_entry_is_generated_from_the_view_function(acl: Any) -> None:
    described = json.loads(acl.get("/v1/openapi.json")[1])
    remove = described["paths"]["/v1/cluster/members/{member}"]["delete"]
    assert (remove["summary"], remove["description"]) == (
        "Remove a member",
        "Requires operator:write.",
    )
    (member,) = remove["parameters"]
    assert (member["in"], member["description"]) == ("path", "The member's name or ID.")
    body = described["components"]["schemas"]["NewMember"]
    assert body["required"] == ["name", "address"]
    assert "host:port" in body["properties"]["address"]["description"]
