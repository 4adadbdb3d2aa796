"""A node that lacks data reports a retryable error, never that a key or token doesn't exist."""

import re
from collections.abc import Callable
from typing import Any

import gevent
import pytest

from service.api.reads import queries
from service.ipc.condition import Condition
from tests.support.api_worker import Worker

REASON = "hasn't caught up"
PROBES = {"/livez", "/metrics", "/v1/status/leader", "/v1/status/peers", "/v1/openapi.json"}
PROBES_WITHOUT_ACL = {"/v1/cluster/status", "/v1/agent/metrics"}
TOKEN = "00000000-1111-4222-8333-444444444444"


def lose_data(worker: Worker, **changes: Any) -> None:
    """Tell the worker that its node is catching up."""
    state = {"is_missing_data": True, "condition": Condition.CATCHING_UP, "leader_known": False}
    worker.agent.update_state(reason=REASON, leading=False, **state | changes)
    worker.until(lambda: worker.client.node_state.is_missing_data)


@pytest.mark.gate
@pytest.mark.parametrize("acl_enabled", [False, True])
def test_every_route_except_probes_fails(
    make_worker: Callable[..., Worker], acl_enabled: bool
) -> None:
    """The routes come from the router, so new ones are covered automatically."""
    worker = make_worker(acl_enabled=str(acl_enabled).lower())
    lose_data(worker)
    working = set()
    for rule in worker.app.url_map.iter_rules():
        path = re.sub("<.*?>", "a", rule.rule)
        for method in (rule.methods or set()) - {"HEAD", "OPTIONS"}:
            for query in ("", "?stale", "?cached", "?consistency=available"):
                reply = worker.call(method, path + query, b"[]", X_Consul_Token=TOKEN)
                if reply.status == 200:
                    working.add(path)
                else:
                    assert reply.status in {500, 503}, (method, path, query, reply)
                    assert REASON in f"{reply.headers} {reply.body.decode()}"
    assert working == (PROBES if acl_enabled else PROBES | PROBES_WITHOUT_ACL)


def test_cached_responses_are_not_served(worker: Worker) -> None:
    """They may come from the corrupt state that the node is replacing."""
    worker.put("a")
    head = b"GET /v1/kv/a?stale HTTP/1.1\r\nHost: a"
    dependencies: Any = worker.fast.lookup_cached(head)
    assert worker.fast.fast("GET", "/v1/kv/a?stale", {}, b"", dependencies)
    lose_data(worker)
    caller: Any = None
    assert worker.fast.lookup_cached(head) is None
    assert worker.fast.handle_raw(head + b"\r\n\r\n", caller) is None


def test_open_blocking_query_fails_when_the_state_is_replaced(worker: Worker) -> None:
    """A repair wakes all queries, which would otherwise find their keys missing."""
    index = worker.put("a")
    query = gevent.spawn(worker.call, "GET", f"/v1/kv/a?stale&index={index}")
    worker.until(lambda: worker.blocking.waiting)
    lose_data(worker, generation=2)
    assert query.get(timeout=60).status == 500


def test_open_stream_ends_when_the_state_is_replaced(worker: Worker) -> None:
    """Its client then reconnects to another node."""
    stream = worker.open("GET", "/v1/watch?stale")
    next(stream)
    rest = gevent.spawn(b"".join, stream)
    lose_data(worker, generation=2)
    assert b'"Reason":"unavailable"' in rest.get(timeout=60)


def test_request_waits_briefly_if_a_leader_is_known(
    worker: Worker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scripts often write as soon as a new cluster reports a leader."""
    monkeypatch.setattr(queries, "DATA_WAIT_SECONDS", 60)
    lose_data(worker, leader_known=True)
    gevent.spawn(worker.agent.update_state, is_missing_data=False)
    worker.put("a")


def test_node_with_a_leader_says_that_it_is_behind(
    worker: Worker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A long catch-up isn't reported as a missing leader."""
    monkeypatch.setattr(queries, "DATA_WAIT_SECONDS", 0)
    lose_data(worker, leader_known=True)
    reply = worker.call("PUT", "/v1/kv/a")
    assert (reply.status, reply.headers["X-Kvorum-Outcome"]) == (500, "rejected")
    assert reply.body.decode() == f"Node is behind the leader's log: {REASON}"


def test_outvoted_node_refuses_at_once_and_says_why(
    worker: Worker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It isn't behind, and it won't catch up."""
    monkeypatch.setattr(queries, "DATA_WAIT_SECONDS", 0)
    lose_data(worker, leader_known=True, condition=Condition.DIFFERENT)
    reply = worker.call("PUT", "/v1/kv/a")
    assert (reply.status, reply.headers["X-Kvorum-Outcome"]) == (500, "rejected")
    assert reply.body.decode() == REASON


@pytest.mark.parametrize("query", ["", "&stale", "&recurse", "&keys"])
def test_open_blocking_query_fails_when_the_node_is_outvoted(worker: Worker, query: str) -> None:
    """Nothing else would wake it, so its client would keep the wrong value for minutes."""
    index = worker.put("a")
    waiting = gevent.spawn(worker.call, "GET", f"/v1/kv/a?index={index}{query}")
    worker.until(lambda: worker.blocking.waiting)
    gevent.idle()
    lose_data(worker, leader_known=True, condition=Condition.DIFFERENT)
    assert waiting.get(timeout=20).status == 500


def test_open_stream_ends_when_the_node_is_outvoted(worker: Worker) -> None:
    """Heartbeats would tell its client that the keys are current."""
    stream = worker.open("GET", "/v1/watch")
    next(stream)
    rest = gevent.spawn(b"".join, stream)
    worker.put("a")
    worker.until(lambda: all(feed._is_idle for feed in worker.blocking._feeds))
    lose_data(worker, leader_known=True, condition=Condition.DIFFERENT)
    assert b'"Reason":"unavailable"' in rest.get(timeout=20)


def test_metrics_omit_the_key_count(worker: Worker) -> None:
    """A count of zero would claim that the data is gone."""
    lose_data(worker)
    assert b"kvorum_keys " not in worker.call("GET", "/metrics").body
