"""Requests that a browser sends on behalf of a web page."""

import json
from typing import Any

import pytest

MEMBERS = "/v1/cluster/members"


@pytest.mark.parametrize(
    ("origin", "status"),
    [
        ("http://localhost", 200),
        ("https://config.example.org", 200),
        ("HTTPS://CONFIG.example.org", 200),
        ("http://localhost.example.org", 403),
        ("http://example.org", 403),
        ("http://[", 403),
        ("null", 403),
        ("", 403),
    ],
)
@pytest.mark.parametrize(
    ("method", "uri"), [("PUT", "/v1/kv/a"), ("GET", "/v1/kv/a"), ("PUT", "/v1/session/create")]
)
def test_foreign_web_pages(
    make_worker: Any, method: str, uri: str, origin: str, status: int
) -> None:
    """Pages of the node itself and of the sites in the setting may use it, and no others."""
    worker = make_worker(api_origins="https://config.example.org")
    worker.put("a")
    reply = worker.call(method, uri, b"" if method == "PUT" else None, Origin=origin)
    assert reply.status == status
    if status == 403:
        assert b"api_origins" in reply.body


@pytest.mark.parametrize("given", ["text/plain", "application/x-www-form-urlencoded", ""])
def test_own_routes_need_json(worker: Any, given: str) -> None:
    """A browser can send any other type to a foreign site without asking first."""
    reply = worker.call("POST", MEMBERS, b"{}", Content_Type=given)
    assert reply.status == 415
    assert json.loads(reply.body)["type"] == "urn:kvorum:problem:wrong-content-type"
    assert worker.call("POST", MEMBERS, b"{}", Content_Type="application/json; a=b").status == 400


@pytest.mark.parametrize("uri", ["/v1/%63luster/members", f"http://localhost{MEMBERS}"])
def test_other_spellings_of_a_path_need_json(worker: Any, uri: str) -> None:
    """The check uses the same decoded path as the router."""
    assert worker.call("POST", uri, b"{}", Content_Type="text/plain").status == 415
