"""A real node's KV, transaction, and session responses match the OpenAPI document it serves."""

from collections.abc import Iterator
from functools import partial
from typing import Any
from urllib.parse import quote

import pytest
import requests
from jsonschema import Draft202012Validator

from tests.support.cluster import REQUEST_SECONDS, running
from tests.support.polling import wait_until
from tests.support.schemas import mismatches

pytestmark = [pytest.mark.processes, pytest.mark.slow]

API_HEADER_PREFIXES = ("x-consul-", "x-kvorum-", "etag", "idempotency-")


class Api:
    """A client that looks up operations in the OpenAPI document and validates each exchange."""

    def __init__(self, url: str) -> None:
        self._url = url
        document = requests.get(f"{url}/v1/openapi.json", timeout=REQUEST_SECONDS).json()
        self._components = document["components"]
        self._operations = {
            operation.get("operationId"): (method, path, operation)
            for path, methods in document["paths"].items()
            for method, operation in methods.items()
        }

    def call(
        self, operation_id: str, status: int = 200, body: Any = None, **arguments: Any
    ) -> requests.Response:
        """Call an operation, sending each argument in the place that the document specifies."""
        method, path, operation = self._operations[operation_id]
        parameters = {
            item["name"].lower().replace("-", "_"): item for item in operation["parameters"]
        }
        places: dict[str, dict[str, Any]] = {"path": {}, "query": {}, "header": {}}
        for argument, value in arguments.items():
            parameter = parameters[argument]
            self._validate(value, parameter["schema"])
            places[parameter["in"]][parameter["name"]] = value
        payload = {"data": body}
        if isinstance(body, dict | list):
            self._validate(body, operation["requestBody"]["content"]["application/json"]["schema"])
            payload = {"json": body}
        response = requests.request(
            method,
            self._url + path.format_map(places["path"]),
            params=places["query"],
            headers=places["header"],
            timeout=REQUEST_SECONDS,
            **payload,
        )
        assert response.status_code == status, response.text
        error = self._components["responses"]["Error"]
        # The document describes a 400 in prose, as an Error whose body may be missing.
        described = error if status == 400 else operation["responses"].get(str(status), error)
        self._check_response(response, described)
        return response

    def _check_response(self, response: requests.Response, described: dict[str, Any]) -> None:
        names = map(str.lower, response.headers)
        sent = {name for name in names if name.startswith(API_HEADER_PREFIXES)}
        assert sent <= set(map(str.lower, described["headers"]))
        if "content" not in described:
            assert response.content == b""
            return
        media_type = response.headers["Content-Type"].partition(";")[0]
        body = response.json() if media_type.endswith("json") else response.text
        self._validate(body, described["content"][media_type]["schema"])

    def _validate(self, value: Any, schema: dict[str, Any]) -> None:
        Draft202012Validator(schema | {"components": self._components}).validate(value)
        assert list(mismatches(value, schema)) == []  # also catches undocumented fields


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    """Start a node and return a validating client for it."""
    with running(tmp_path_factory.mktemp("openapi"), 1) as cluster:
        (node,) = cluster.nodes
        wait_until(lambda: node.put("ready", b"", "ttl=1h").ok, "all features are enabled")
        yield Api(node.url)


@pytest.mark.parametrize("key", ["greeting", "app/db/host", "app/folder/", "app/caf\xe9 menu/a?b"])
@pytest.mark.parametrize("safe", ["/", ""], ids=["literal slashes", "encoded slashes"])
def test_kv_responses_match_the_document(api: Api, key: str, safe: str) -> None:
    """Keys work with literal slashes, as curl sends them, and with %2F, as generated clients do."""
    call = partial(api.call, key=quote(key, safe=safe))
    call("getKey", 404)
    assert call("putKey", body=b"\xff\x00", flags=2**64 - 1, cas=0).json() is True
    assert call("putKey", cas=0).json() is False
    (entry,) = call("getKey").json()
    assert (entry["Key"], entry["Value"]) == (key, "/wA=")
    index = entry["ModifyIndex"]

    assert call("getKey", raw="true").content == b"\xff\x00"
    assert call("getKey", keys="", separator="/").json() == [key]
    assert call("getKey", recurse="true", consistency="available").json() == [entry]
    assert call("getKey", index=index, wait="1ms").json() == [entry]
    call("getKey", at=str(index))
    call("getKey", 304, if_none_match=f'"{index}"')
    call("putKey", ttl="1h")
    assert call("getKey").json()[0]["Value"] is None

    call("getKey", 400, wait="soon")
    call("getKey", 400, at="yesterday")
    call("putKey", 412, if_none_match="*")
    call("putKey", 500, dc="elsewhere")
    call("deleteKey", 412, if_match=f'"{index}"')

    assert call("deleteKey", cas=index).json() is False
    assert call("deleteKey").json() is True
    assert call("deleteKey", recurse="true").json() is True
    call("getKey", 404, recurse="true")


def test_transaction_responses_match_the_document(api: Api) -> None:
    """The document covers writes, read-only transactions, retries, and failures."""
    write = {"KV": {"Verb": "set", "Key": "txn/a", "Value": "MQ=="}}
    read = {"KV": {"Verb": "get-tree", "Key": "txn/"}}
    failing = {"KV": {"Verb": "check-index", "Key": "txn/a", "Index": 1}}
    for _ in range(2):
        api.call("runTransaction", 200, [write, read], idempotency_key="once")
    api.call("runTransaction", 422, [write], idempotency_key="once")
    api.call("runTransaction", 200, [read], stale="true")
    api.call("runTransaction", 409, [write, failing])
    api.call("runTransaction", 409, [failing])
    api.call("runTransaction", 413, [read] * 129)


def test_session_responses_match_the_document(api: Api) -> None:
    """The document covers a session's entire life cycle, including the key that it locks."""
    api.call("createSession")
    options = {"Name": "worker", "TTL": "1h", "LockDelay": "0s", "Behavior": "delete"}
    session_id = api.call("createSession", body=options).json()["ID"]
    api.call("putKey", key="locks/a", acquire=session_id)
    assert api.call("getKey", key="locks/a").json()[0]["Session"] == session_id
    assert len(api.call("listSessions").json()) == 2
    assert len(api.call("listNodeSessions", name="n1").json()) == 2
    api.call("getSession", session_id=session_id)
    api.call("renewSession", session_id=session_id)
    api.call("destroySession", session_id=session_id)
    api.call("renewSession", 404, session_id=session_id)
    assert api.call("getSession", session_id=session_id).json() == []
