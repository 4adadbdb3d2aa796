"""Every query parameter that ``/v1/kv`` reads appears in OpenAPI and in the KV API reference."""

import re
from collections.abc import Callable
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from kvorum.serving.targets import split_query
from service.api.http import params
from tests.support.acl_admin import ACL_ENABLED, AclAdmin
from tests.support.cluster import free_ports
from tests.support.schemas import openapi_document

REFERENCE = Path(__file__).parents[3] / "docs" / "reference"
METHODS = ("get", "put", "delete")


class RecordingQuery(dict[str, Any]):
    """A parsed query string that adds every name that's looked up to ``seen``."""

    def __init__(self, text: str, seen: set[str]) -> None:
        super().__init__(split_query(text))
        self._seen = seen

    def __contains__(self, name: Any) -> bool:
        self._seen.add(name)
        return super().__contains__(name)

    def __getitem__(self, name: str) -> Any:
        self._seen.add(name)
        return super().__getitem__(name)

    def get(self, name: str, default: Any = None) -> Any:
        """Record the name and return its values."""
        self._seen.add(name)
        return super().get(name, default)


@pytest.fixture
def parameters_read(
    make_worker: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> dict[str, set[str]]:
    """Discover the parameters that each method reads by watching real requests.

    Some parameters are only read when another is present, so we send each one that we discover
    until no new ones turn up.
    """
    # The cache only registers its handler if Redis is configured, but Redis needn't be running.
    acl = AclAdmin(make_worker(**ACL_ENABLED, redis_url=f"redis://127.0.0.1:{free_ports(1)[0]}"))
    seen: set[str] = set()
    monkeypatch.setattr(params, "split_query", lambda text: RecordingQuery(text, seen))
    monkeypatch.setattr(params, "_parse_cached", params._parse)

    found = {}
    for method in METHODS:
        sent: set[str] = set()
        pending = {"pretty"}
        while pending:
            apps = (acl.worker.fast, acl.worker.app)
            for name, value, app in product(sorted(pending), ("", "1", "1h"), apps):
                acl.put("/v1/kv/a", b"value")
                uri = f"/v1/kv/a?{name}={value}&wait=1ms&token={acl.secret}"
                acl.call(method.upper(), uri, app=app)
            sent |= pending
            pending = seen - sent
        found[method] = sent
        seen.clear()
    return found


def in_openapi(method: str) -> set[str]:
    """Return the query parameters that the OpenAPI document lists for a method."""
    parameters = openapi_document()["paths"]["/v1/kv/{key}"][method]["parameters"]
    return {parameter["name"] for parameter in parameters if parameter["in"] == "query"}


@pytest.mark.gate
def test_openapi_lists_the_parameters_that_the_code_reads(
    parameters_read: dict[str, set[str]],
) -> None:
    """No parameter is missing from service/api/keys/openapi.py, and none is left over."""
    assert in_openapi("get") == parameters_read["get"]
    # All methods share one parser, so writes also parse read options that they then ignore.
    shared = set.intersection(*parameters_read.values())
    for method in ("put", "delete"):
        assert parameters_read[method] - shared <= in_openapi(method) <= parameters_read[method]


@pytest.mark.gate
def test_reference_lists_the_parameters_that_the_code_reads(
    parameters_read: dict[str, set[str]],
) -> None:
    """Each parameter starts a table row in the KV API reference or the shared conventions."""
    pages = "".join((REFERENCE / name).read_text("utf-8") for name in ("kv-api.md", "http-api.md"))
    first_cells = " ".join(re.findall(r"^\| ([^|]+) \|", pages, re.MULTILINE))
    documented = set(re.findall(r"`([\w-]+)`", first_cells))
    assert set.union(*parameters_read.values()) - documented == set()
