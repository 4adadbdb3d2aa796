"""A write does what the caller asked or nothing, even where Consul would guess."""

import re
from collections.abc import Callable

import pytest

from service.ipc import protocol
from tests.support.api_worker import Reply, Worker

Call = Callable[..., Reply]
KEYS = ["app", "app/host", "apple"]


def assert_rejected(worker: Worker, reply: Reply, explanation: bytes) -> None:
    assert (reply.status, reply.headers.get("X-Kvorum-Outcome")) == (400, "rejected")
    assert explanation in reply.body
    assert not worker.agent.received(protocol.Propose)


@pytest.mark.gate
@pytest.mark.parametrize("method", ["PUT", "POST", "DELETE"])
def test_no_route_redirects_a_write(worker: Worker, method: str) -> None:
    paths = {re.sub("<.*?>", "a", rule.rule) for rule in worker.app.url_map.iter_rules()}
    for path in paths:
        for unclean in (f"/{path}", f"{path}//", f"{path}/%2F", f"{path}/.", f"{path}/a/.."):
            assert_rejected(worker, worker.call(method, unclean, b"v"), b"doubled slash")
            assert worker.call("GET", unclean).status == 301
    assert_rejected(worker, worker.call(method, "/v1/kv?recurse"), b'"/v1/kv" is incomplete')
    assert_rejected(worker, worker.call(method, "/v1/kv"), b"add a key name")
    assert [worker.call(method, path).status for path in ("/", "/ui")] == [405, 405]


@pytest.mark.parametrize(
    ("values", "survivors"),
    [(["False", "false", "0", "no", "OFF"], KEYS[1:]), (["", "True", "1", "yes", "on"], [])],
)
def test_delete_respects_the_value_of_recurse(
    worker: Worker, values: list[str], survivors: list[str]
) -> None:
    for value in values:
        for key in KEYS:
            worker.put(key)
        assert worker.call("DELETE", f"/v1/kv/app?recurse={value}").body == b"true"
        assert [key for key in KEYS if worker.reader.get(key.encode()).row] == survivors


def test_recurse_false_can_be_combined_with_cas(worker: Worker) -> None:
    index = worker.put("app")
    assert worker.call("DELETE", "/v1/kv/app?recurse=false&cas=1").body == b"false"
    assert worker.call("DELETE", f"/v1/kv/app?recurse=false&cas={index}").body == b"true"


def test_purge_with_recurse_false_keeps_the_history_of_other_keys(worker: Worker) -> None:
    index = max(worker.put(key, b"old") for key in KEYS)
    for key in KEYS:
        worker.put(key, b"new")
    assert worker.call("DELETE", "/v1/history/app?recurse=False").status == 200
    values = {key: worker.call("GET", f"/v1/kv/{key}?raw&at={index}").body for key in KEYS}
    assert [key for key in KEYS if values[key] == b"old"] == KEYS[1:]


@pytest.mark.parametrize("route", ["/v1/kv/", "/v1/history/"])
def test_ambiguous_delete_is_rejected(worker: Worker, route: str) -> None:
    for target, explanation in {
        "?recurse=false": b"issing key name",
        "app?recurse=None": b"expected true or false",
        "app?recurse&recurse=false": b"both true and false",
        "?recurse&prefix=app/": b"Unknown parameter",
        "app/?recurse&dry-run": b"Unknown parameter",
        "app/?recurse&separator=/": b"Unknown parameter",
        "app?index=7": b"Unknown parameter",
        "app?release=session": b"Unknown parameter",
    }.items():
        assert_rejected(worker, worker.call("DELETE", route + target), explanation)


def test_put_with_an_unknown_parameter_is_rejected(worker: Worker, call: Call) -> None:
    for query in ("value=hunter2", "ttl=5s&value=hunter2", "data=hunter2", "CAS=0", "index=7"):
        for body in (None, b"v"):
            reply = call("PUT", f"/v1/kv/app?{query}", body)
            assert_rejected(worker, reply, b"The value goes in the request body")
            assert b"hunter2" not in reply.body


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_writes_accept_options_that_clients_add_to_every_request(call: Call, method: str) -> None:
    query = "dc=dc1&ns=&partition=default&token=&stale&wait=60000ms&raw&leader&wan=false"
    assert call(method, f"/v1/kv/app?{query}").body == b"true"


@pytest.mark.parametrize("target", ["kv/app", "kv/app?recurse", "history/app"])
def test_delete_with_a_body_is_rejected(worker: Worker, call: Call, target: str) -> None:
    for body in (b"cas=1", b'{"cas": 1}', b"0", b" " * 100 + b"cas=1"):
        assert_rejected(worker, call("DELETE", f"/v1/{target}", body), b"use params=")


def test_delete_accepts_an_empty_json_body(worker: Worker, call: Call) -> None:
    for body in (b"", b"{}", b"[]", b'""', b"null\n"):
        worker.put("app")
        assert call("DELETE", "/v1/kv/app", body).body == b"true"
        assert worker.reader.get(b"app").row is None
