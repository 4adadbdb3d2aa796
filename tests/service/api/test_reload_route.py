"""``PUT /v1/agent/reload``, and how a worker applies reloaded settings."""

import json
import logging
from collections.abc import Callable
from typing import Any

import gevent

from service.ipc import protocol
from tests.support.closed_port import CLOSED_ADDRESS

PATH = "/v1/agent/reload"


def in_force(worker: Any) -> dict[str, Any]:
    """Return the settings that the worker reports."""
    told: dict[str, Any] = json.loads(worker.call("GET", "/v1/agent/self").body)["DebugConfig"][
        "Settings"
    ]
    return told


def test_put_asks_the_agent_to_reload(worker: Any) -> None:
    """As in Consul, the response is an empty 200, regardless of the query and body."""
    reply = worker.call("PUT", PATH + "?dc=nope&x=1", b"ignored")
    assert (reply.status, reply.headers, reply.body) == (200, {"Content-Length": "0"}, b"")
    assert len(worker.agent.received(protocol.ReloadRequest)) == 1


def test_other_methods_reload_nothing(worker: Any) -> None:
    assert worker.call("OPTIONS", PATH).headers["Allow"] == "OPTIONS,PUT"
    for method in ("GET", "POST", "DELETE", "HEAD"):
        reply = worker.call(method, PATH)
        assert (reply.status, reply.headers["Allow"]) == (405, "OPTIONS,PUT")
    assert worker.agent.received(protocol.ReloadRequest) == []


def test_failed_reload_lists_every_problem(worker: Any) -> None:
    worker.agent.problems = ["log_level: 'loud'", "workers: 'é'"]
    reply = worker.call("PUT", PATH, b"")
    assert (reply.status, reply.headers["X-Kvorum-Outcome"], reply.headers["Content-Type"]) == (
        500,
        "rejected",
        "text/plain; charset=utf-8",
    )
    assert reply.body.decode().splitlines()[1:] == worker.agent.problems


def test_reload_has_an_unknown_outcome_if_the_agent_dies(worker: Any) -> None:
    """If the agent was already down, the reload is rejected instead."""
    worker.agent.drop_on_propose = True
    reply = worker.call("PUT", PATH, b"")
    assert (reply.status, reply.headers["X-Kvorum-Outcome"]) == (500, "unknown")
    worker.agent.stop()
    worker.until(lambda: not worker.client.connected)
    reply = worker.call("PUT", PATH, b"")
    assert (reply.status, reply.headers["X-Kvorum-Outcome"], reply.body) == (
        500,
        "rejected",
        b"this node's agent can't be reached",
    )


def test_limits_change_while_the_worker_runs(worker: Any) -> None:
    assert worker.call("PUT", "/v1/kv/a", b"12345678").status == 200
    index = worker.index("/v1/kv/a")
    worker.agent.configure(
        kv_value_bytes_max=4, blocking_queries_max=1, log_level="error", cache_ttl_seconds=5
    )
    worker.until(lambda: in_force(worker)["kv_value_bytes_max"] == 4)
    reply = worker.call("PUT", "/v1/kv/a", b"12345")
    assert (reply.status, b"max size: 4 bytes" in reply.body) == (413, True)
    assert logging.getLogger().level == logging.ERROR
    assert (
        in_force(worker)["cache_ttl_seconds"],
        in_force(worker)["name"],
        in_force(worker)["workers"],
    ) == (5, "n1", 1)
    operation = b'{"KV":{"Verb":"get","Key":"a"}}'
    worker.agent.configure(txn_operations_max=1)
    worker.until(lambda: in_force(worker)["txn_operations_max"] == 1)
    assert b"(2 > 1)" in worker.call("PUT", "/v1/txn", b"[%b,%b]" % (operation, operation)).body
    worker.agent.configure(txn_bytes_max=20)
    worker.until(lambda: in_force(worker)["txn_bytes_max"] == 20)
    assert worker.call("PUT", "/v1/txn", b"[%b]" % operation).status == 413
    waiting = gevent.spawn(worker.call, "GET", f"/v1/kv/a?index={index}&wait=10m")
    worker.until(lambda: worker.blocking.waiting)
    reply = worker.call("GET", f"/v1/kv/a?index={index}&wait=10m")
    assert (reply.status, reply.body) == (429, b"Too many blocking queries: the limit is 1.")
    worker.blocking.release()
    waiting.get(timeout=60)
    worker.agent.configure(kv_value_bytes_max=8)
    worker.until(lambda: in_force(worker)["kv_value_bytes_max"] == 8)
    assert worker.call("PUT", "/v1/kv/a", b"12345678").status == 200


def test_reported_settings_mask_secrets(make_worker: Callable[..., Any]) -> None:
    worker = make_worker(redis_url=f"redis://:hunter2@{CLOSED_ADDRESS}/0")
    assert in_force(worker)["redis_url"] == "********"
    assert b"hunter2" not in worker.call("GET", "/v1/agent/self").body
