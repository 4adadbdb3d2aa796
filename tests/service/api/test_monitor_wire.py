"""The agent's log streaming and metrics endpoints."""

import inspect
import json
import logging
import re
import shutil
import socket
import subprocess
from contextlib import closing
from typing import Any, get_args

import pytest
from msgspec import structs
from prometheus_client.parser import text_string_to_metric_families

from service.api.http.types import Stream
from service.api.monitoring import log_routes
from service.api.monitoring.log_stream import LINES_MAX, SUBSCRIBERS_MAX, as_text
from service.api.services import Services
from service.features.ui import overview_routes
from service.ipc import protocol
from service.ipc.report import PeerReport

MONITOR = "/v1/agent/monitor"
LINES = [
    protocol.Logged(level, 1_700_000_000_123, "raft", f"line {level}") for level in (10, 20, 30, 40)
]


def follow(worker: Any, uri: str = MONITOR) -> Any:
    """Open a log stream and return its chunks once the agent has the subscription."""
    began = len(worker.agent.received(protocol.Monitor))
    pieces = iter(worker.open("GET", uri))
    assert next(pieces) == b""
    worker.until(lambda: len(worker.agent.received(protocol.Monitor)) > began)
    return pieces


def test_monitor_streams_log_lines_in_consuls_format(worker: Any) -> None:
    pieces = follow(worker)
    assert worker.agent.received(protocol.Monitor)[-1].level == logging.INFO
    for line in LINES:
        worker.agent.send(line)
    text = next(pieces)
    while text.count(b"\n") < 3:
        text += next(pieces)
    form = "2023-11-14T22:13:20.123Z {} raft: line {}\n"
    assert text.decode() == form.format("[INFO] ", 20) + form.format("[WARN] ", 30) + form.format(
        "[ERROR]", 40
    )
    pieces.close()
    worker.until(lambda: worker.agent.received(protocol.Monitor)[-1].level == 0)


def test_each_monitor_gets_its_own_level_and_format(worker: Any) -> None:
    """The worker subscribes at the most verbose level requested and filters for each client."""
    errors = follow(worker, f"{MONITOR}?loglevel=err")
    everything = follow(worker, f"{MONITOR}?loglevel=trace&logjson=true")
    assert [frame.level for frame in worker.agent.received(protocol.Monitor)] == [logging.ERROR, 1]
    for line in (LINES[0], LINES[3]):
        worker.agent.send(line)
    assert next(errors).endswith(b"[ERROR] raft: line 40\n")
    assert json.loads(next(everything).splitlines()[0]) == {
        "@level": "debug",
        "@message": "line 10",
        "@module": "raft",
        "@timestamp": "2023-11-14T22:13:20.123Z",
    }
    everything.close()
    worker.until(lambda: worker.agent.received(protocol.Monitor)[-1].level == logging.ERROR)
    errors.close()


def test_unknown_log_level_is_refused(worker: Any) -> None:
    assert worker.call("GET", f"{MONITOR}?loglevel=bogus")[::2] == (
        400,
        b"Bad request: Unknown log level: bogus",
    )
    assert worker.call("PUT", MONITOR, b"").headers["Allow"] == "OPTIONS,GET"


def test_slow_monitor_learns_how_many_lines_were_dropped(worker: Any) -> None:
    pieces = follow(worker)
    for _ in range(LINES_MAX + 5):
        worker.app.extensions["kvorum"].monitoring._broadcast(LINES[1])
    text = next(pieces).decode()
    assert text.count("line 20") == LINES_MAX
    assert "dropped 5 lines because the client is reading too slowly" in text
    pieces.close()


def test_number_of_monitors_is_limited(worker: Any) -> None:
    kept = [follow(worker)]
    monitoring = worker.app.extensions["kvorum"].monitoring
    kept += [iter(worker.open("GET", MONITOR)) for _ in range(SUBSCRIBERS_MAX - 1)]
    assert [next(stream) for stream in kept[1:]] == [b""] * (SUBSCRIBERS_MAX - 1)
    reply = worker.call("GET", MONITOR)
    assert (reply.status, reply.body) == (
        429,
        b"Too many log streams; the limit is 32.",
    )
    assert reply.headers["Retry-After"] == "1"
    kept.pop().close()
    assert len(monitoring._subscribers) == SUBSCRIBERS_MAX - 1
    for stream in kept:
        stream.close()


@pytest.mark.gate
def test_monitor_stream_ends_when_the_node_stops(worker: Any) -> None:
    """A stream survives an agent reconnection."""
    pieces = follow(worker)
    worker.agent.drop()
    worker.until(lambda: len(worker.agent.received(protocol.Monitor)) > 1)
    worker.agent.send(LINES[1])
    assert next(pieces).endswith(f"{as_text(LINES[1])}\n".encode())
    worker.agent.update_state(quitting=True)
    assert list(pieces) == []


def test_idle_monitor_notices_a_disconnect() -> None:
    ours, theirs = socket.socketpair()
    is_gone = log_routes._disconnect_checker({"gunicorn.socket": ours})
    assert not is_gone()
    theirs.close()
    assert is_gone()
    ours.close()
    assert not log_routes._disconnect_checker({})()


@pytest.mark.parametrize("query", ["", "?format=bogus"])
def test_json_metrics_have_consuls_shape(worker: Any, query: str) -> None:
    reply = worker.call("GET", f"/v1/agent/metrics{query}")
    told = json.loads(reply.body)
    assert list(told) == ["Timestamp", "Gauges", "Points", "Counters", "Samples"]
    assert re.fullmatch(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d \+0000 UTC", told["Timestamp"])
    gauges = {gauge["Name"]: gauge["Value"] for gauge in told["Gauges"]}
    assert (
        gauges["consul.raft.state.leader"],
        gauges["consul.raft.applied_index"],
        gauges["kvorum.raft_log_bytes"],
    ) == (1, 3, 4)
    assert list(told["Gauges"][0]) == ["Name", "Value", "Labels"]
    assert b".0," not in reply.body


def test_metrics_are_available_in_prometheus_format(worker: Any) -> None:
    reply = worker.call("GET", "/v1/agent/metrics?format=prometheus")
    assert reply.headers["Content-Type"] == "text/plain; version=0.0.4; charset=utf-8"
    assert b"# TYPE consul_raft_state_leader gauge\nconsul_raft_state_leader 1\n" in reply.body


@pytest.mark.parametrize("path", ["/metrics", "/v1/agent/metrics?format=prometheus"])
def test_metrics_follow_the_rules_of_prometheus(
    worker: Any, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Checks help text, names, and types, and runs promtool if it's installed."""
    report = Services.report
    peer = PeerReport("i2", "n2", "n2:8300", True, 1, 2, "replicate", 0, 1500)
    more = {"peers": [peer], "numbers": {"raft_disk_entries_total": 3.0}}
    monkeypatch.setattr(Services, "report", lambda node: structs.replace(report(node), **more))
    text = worker.call("GET", path).body.decode()
    assert re.search(r"last_contact_seconds\S* 1.5\n", text)
    for family in text_string_to_metric_families(text):
        assert " " in family.documentation
        assert family.name.islower()
        assert not family.name.endswith("_total")  # the parser removes this from a counter's name
    if shutil.which("promtool"):
        subprocess.run(["promtool", "check", "metrics"], input=text, text=True, check=True)


def test_every_stream_tells_proxies_not_to_buffer(
    worker: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Streaming views are identified by their return type."""
    monkeypatch.setattr(overview_routes, "_fetch_update", lambda *_: None)
    monkeypatch.setattr(overview_routes._Streams, "_lines", lambda *_: iter([b"{}"]))
    found = {}
    for rule in worker.app.url_map.iter_rules():
        view = worker.app.view_functions[rule.endpoint]
        result = inspect.signature(view).return_annotation
        if Stream in (result, *get_args(result)):
            started: list[Any] = []
            with closing(worker._start(started, "GET", rule.rule, None)) as pieces:
                next(iter(pieces))
                found[rule.rule] = [
                    dict(started[1]).get(name) for name in ("X-Accel-Buffering", "Cache-Control")
                ]
    assert found == {path: ["no", "no-store, no-transform"] for path in (MONITOR, *found)}
