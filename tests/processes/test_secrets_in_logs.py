"""Tests that logs, log streams, and errors never contain key values or token secrets."""

import base64
import json
import subprocess
import sys
import threading
from pathlib import Path

import pytest
import requests

from tests.support.cluster import Cluster, Node
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(180)]

MANAGEMENT, MADE, UNKNOWN = (f"5ec4e700-0000-4000-8000-00000000000{number}" for number in (1, 2, 3))
VALUE = "VALUE-of-a-key"
ENCODED = base64.b64encode(VALUE.encode()).decode()
MARKS = (MANAGEMENT, MADE, UNKNOWN, VALUE, ENCODED)

GOOD: tuple[tuple[str, str, object], ...] = (
    ("PUT", "kv/app/a", VALUE),
    ("PUT", "kv/app/a?cas=1", VALUE),
    (
        "PUT",
        "txn",
        [{"KV": {"Verb": verb, "Key": f"app/{verb}", "Value": ENCODED}} for verb in ("set", "cas")],
    ),
    ("PUT", "event/fire/news", VALUE),
    ("PUT", "acl/token", {"SecretID": MADE, "Description": "made"}),
    ("GET", "kv/app/a?raw", None),
    ("GET", "kv/app/?recurse", None),
    ("GET", "acl/tokens", None),
    ("PUT", "agent/reload", None),
)
BAD: tuple[tuple[str, str, object], ...] = (
    ("PUT", "kv/app/a?flags=x", VALUE),
    ("PUT", "kv/app/a?acquire=nobody", VALUE),
    ("PUT", "txn", [{"KV": {"Verb": "check-index", "Key": "app/a", "Value": ENCODED, "Index": 1}}]),
    ("PUT", "txn", f'[{{"KV": {{"Verb": "set", "Key": "k", "Value": "{ENCODED}!"}}}}]'),
    ("PUT", "txn", f'{{"KV": "{VALUE}"'),
    ("PUT", "acl/token", {"SecretID": MADE, "Description": "again"}),
    ("PUT", "acl/token", {"SecretID": [MADE]}),
    ("PUT", "acl/bootstrap", None),
    ("PUT", "snapshot", VALUE),
    ("PUT", "session/create", VALUE),
)
"""Requests that fail for a variety of reasons."""


def ask(node: Node, method: str, path: str, body: object, token: str) -> requests.Response:
    """One request with a token."""
    data = body if isinstance(body, str | None) else json.dumps(body)
    headers = {"X-Consul-Token": token}
    return requests.request(method, f"{node.url}/v1/{path}", data=data, headers=headers, timeout=30)


class Follower(threading.Thread):
    """Streams a node's log through the API at the most verbose level."""

    def __init__(self, node: Node) -> None:
        super().__init__(daemon=True)
        self.lines: list[bytes] = []
        self._answer = requests.get(
            f"{node.url}/v1/agent/monitor?loglevel=trace",
            headers={"X-Consul-Token": MANAGEMENT},
            stream=True,
            timeout=(30, None),
        )

    def run(self) -> None:
        """Read until the node stops."""
        try:
            self.lines += self._answer.iter_lines()
        except requests.RequestException:
            return


def test_logs_and_errors_hold_no_secret(tmp_path: Path) -> None:
    """Covers successful and failing requests, with both a management token and an unknown token."""
    settings = {
        "KVORUM_ACL_ENABLED": "true",
        "KVORUM_ACL_DEFAULT_POLICY": "deny",
        "KVORUM_ACL_INITIAL_MANAGEMENT": MANAGEMENT,
    }
    cluster = Cluster(tmp_path, 1, settings | {"KVORUM_LOG_LEVEL": "debug"})
    [node] = cluster.nodes
    refusals: list[str] = []
    try:
        cluster.start_all()
        wait_until(
            lambda: ask(node, "PUT", "kv/ready", "yes", MANAGEMENT).text == "true",
            "keys can be written",
        )
        follower = Follower(node)
        follower.start()
        for method, path, body in GOOD:
            assert ask(node, method, path, body, MANAGEMENT).status_code in {200, 409}, path
        for token in (MANAGEMENT, UNKNOWN):
            for method, path, body in BAD + (GOOD if token == UNKNOWN else ()):
                answer = ask(node, method, path, body, token)
                refusals.append(f"{path} {answer.status_code}: {answer.text} {answer.headers}")
                assert answer.status_code >= 400, refusals[-1]
        requests.get(f"{node.url}/v1/kv/app/a?token={UNKNOWN}", timeout=30)
        wait_until(
            lambda: any(b"GET /v1/kv/app/a?token=<hidden> from" in line for line in follower.lines),
            "the follower has seen the last request",
        )
    finally:
        cluster.stop_all()
    follower.join(30)
    log = node.log()
    followed = b"\n".join(follower.lines).decode()
    assert '"level": "debug"' in log
    inspected = subprocess.run(
        [
            sys.executable,
            "-P",
            "-m",
            "kvorum",
            "data",
            "inspect",
            str(node.data_dir),
            "--entries",
            "1:",
        ],
        capture_output=True,
        check=True,
        text=True,
        timeout=60,
    ).stdout
    assert "AclChange" in inspected
    for mark in MARKS:
        assert [text for text in refusals if mark in text] == []
        assert [line for line in log.splitlines() if mark in line] == []
        assert mark not in followed
        assert mark not in inspected
