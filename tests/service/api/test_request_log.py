"""Workers report requests to the agent while a client streams the log at debug level."""

import re
from typing import Any

import pytest

from service.api.monitoring.request_log import LINES_PER_SECOND_MAX
from service.ipc import protocol


def switch(worker: Any, *, on: bool) -> None:
    """Enable or disable request logging from the agent."""
    worker.agent.update_state(log_requests=on)
    worker.until(lambda: worker.client.node_state.log_requests is on)


def lines(worker: Any) -> list[str]:
    """Return the worker's log lines without the client address and duration."""
    worker.client.status(60)  # the response comes after the agent has read all earlier frames
    found = worker.agent.received(protocol.Logged)
    return [
        re.sub(r" from .*: status (\d+) in [\d.]+ ms", r" \1", record.message) for record in found
    ]


def test_requests_are_reported_only_while_a_monitor_listens(worker: Any) -> None:
    """The fast path, the cache and Flask each report a request once."""
    head = b"GET /v1/kv/a HTTP/1.1"
    variables = {"HTTP_HOST": "x"}
    worker.put("a")
    for _ in range(2):
        worker.fast.fast("GET", "/v1/kv/a", variables, b"", worker.fast.lookup_cached(head))
    switch(worker, on=True)
    worker.fast.lookup_cached(head)
    worker.agent.failing = "no-leader"
    worker.call("PUT", "/v1/kv/a?cas=4", b"value")
    worker.call("GET", "/no%0Athing")
    switch(worker, on=False)
    worker.call("GET", "/livez")
    assert lines(worker) == ["GET /v1/kv/a 200", "PUT /v1/kv/a?cas=4 500", "GET /no%0Athing 400"]


@pytest.mark.parametrize(
    "target",
    [
        "/v1/kv/a?token=secret&%74oken=secret&secret&raw=1;token=secret&acquire=secret",
        "/v1/kv/a%3Ftoken=secret",
        "/v1/kv/a&token=secret",
        "/v1/acl/info/secret",
        "//v1/%61cl//token/secret/clone",
        "/v1/session/renew/secret",
        "/v1/kv/../session/renew/secret",
        "/ui/locks/secret",
        "/ui/access/tokens/secret",
        "http://user:secret@host/v1/kv/a",
    ],
)
def test_log_line_has_no_token_or_session_id(worker: Any, target: str) -> None:
    """A line contains no token and no session id, even if the request is malformed."""
    switch(worker, on=True)
    worker.call("PUT", target, b"secret", X_Consul_Token="secret")
    (line,) = lines(worker)
    assert "secret" not in line


@pytest.mark.gate
def test_requests_above_the_rate_limit_are_only_counted(worker: Any) -> None:
    for _ in range(LINES_PER_SECOND_MAX + 7):
        worker.app.extensions["kvorum"].request_log.record("GET", "/", 200, 0.0)
    worker.until(lambda: len(worker.agent.received(protocol.Logged)) > LINES_PER_SECOND_MAX, 60)
    assert lines(worker)[LINES_PER_SECOND_MAX:] == [
        "7 more requests in the last second are not shown"
    ]
