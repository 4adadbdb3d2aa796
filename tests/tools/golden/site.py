"""The node, clock, and requests that are shared by the golden files' recorder and their tests."""

import json
import os
import subprocess
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import requests

from tests.support.cluster import REQUEST_SECONDS, START_SECONDS, Cluster

GOLDEN = Path(__file__).parents[2] / "compat/golden"
MANAGEMENT_TOKEN = "90000000-0000-4000-8000-000000000001"
RECORDED_AT = datetime(2025, 1, 1, tzinfo=UTC)
OPENED_AT = datetime(2025, 1, 1, 1, tzinfo=UTC)
"""Processes see these dates instead of today's, so TTLs, tokens, and the history never expire."""
SETTINGS = {
    "KVORUM_ACL_ENABLED": "true",
    "KVORUM_ACL_DEFAULT_POLICY": "deny",
    "KVORUM_ACL_INITIAL_MANAGEMENT": MANAGEMENT_TOKEN,
    "KVORUM_JOIN_ALLOWED": "n2",
    "KVORUM_PEER_TLS": "off",
    "KVORUM_REPAIR": "refuse",  # a repair would hide a file that the node can't read
}
HEADERS = ("Idempotency-Replayed", "X-Kvorum-Expires")
"""The response headers that show stored data."""


class Site:
    """A single-node cluster, whose processes run one release with a clock that starts at ``date``.

    :param python: the release's interpreter.
    """

    def __init__(self, directory: Path, python: str, date: datetime) -> None:
        self._python = python
        self._clock = {
            "PYTHONPATH": str(Path(__file__).with_name("clock")),
            "GOLDEN_CLOCK_OFFSET_NS": str(int(date.timestamp()) * 10**9 - time.time_ns()),
        }
        self.cluster = Cluster(directory, 1, SETTINGS | self._clock)
        (self.node,) = self.cluster.nodes
        self.node.python = python

    def send(
        self,
        method: str,
        path: str,
        body: Any = None,
        headers: dict[str, str] | None = None,
    ) -> requests.Response:
        """Send bytes or JSON, with the management token unless ``headers`` has another one."""
        return requests.request(
            method,
            f"{self.node.url}/v1/{path}",
            headers={"X-Consul-Token": MANAGEMENT_TOKEN} | (headers or {}),
            data=body if body is None or isinstance(body, bytes) else json.dumps(body),
            timeout=REQUEST_SECONDS,
        )

    def observe(self, request: dict[str, Any]) -> dict[str, Any]:
        """Send a request, and return the parts of its response that don't depend on wording."""
        response = self.send(**request)
        found: dict[str, Any] = {"status": response.status_code}
        found |= {name: response.headers[name] for name in HEADERS if name in response.headers}
        if response.ok:
            found["body"] = response.json(object_hook=_without_messages)
        return found

    def kvorum(self, *arguments: str | Path) -> str:
        """Run the release's CLI against the node, and return its output."""
        variables = {"KVORUM_HTTP_ADDR": self.node.url, "KVORUM_HTTP_TOKEN": MANAGEMENT_TOKEN}
        return self._run([Path(self._python).with_name("kvorum"), *arguments], variables)

    def run_application(self, cache: Path, port: int) -> Any:
        """Run ``application.py`` against a local port, and return its settings."""
        program = Path(__file__).with_name("application.py")
        variables = {"KVORUM_COPY_DIR": str(cache), "TOKEN": MANAGEMENT_TOKEN}
        return json.loads(self._run([self._python, "-P", program, str(port)], variables))

    def _run(self, command: list[str | Path], variables: dict[str, str]) -> str:
        result = subprocess.run(
            command,
            cwd=self.cluster.directory,
            env={"PATH": os.defpath} | self._clock | variables,
            capture_output=True,
            text=True,
            timeout=START_SECONDS,
            check=False,
        )
        assert result.returncode == 0, result
        return result.stdout


def _without_messages(fields: dict[str, Any]) -> dict[str, Any]:
    """Drop the text that a node composes for display. In a change, ``Reason`` is the user's."""
    messages = {"Summary", "Title", "Waiting"} | ({"Reason"} if "Purpose" in fields else set())
    return {name: value for name, value in fields.items() if name not in messages}
