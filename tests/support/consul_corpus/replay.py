"""Replays a recorded Consul scenario against a node and reports where the responses differ."""

import json
import re
import time
from base64 import b64decode
from contextlib import closing
from hashlib import sha256
from itertools import pairwise
from typing import Any
from urllib.parse import urlsplit

from tests.support.consul_corpus.scenarios import Scenario, Step
from tests.tools.differential.compare import RAW_CONTENT_TYPES
from tests.tools.differential.wire import Connection, Reply, Request

RECORDED_HEADERS = (
    "Allow",
    "Content-Security-Policy",
    "Content-Type",
    "Location",
    "X-Consul-Effective-Consistency",
    "X-Consul-Index",
    "X-Consul-KnownLeader",
    "X-Consul-LastContact",
    "X-Consul-Reason",
    "X-Content-Type-Options",
)
BLOCK_SECONDS = 0.4
"""A blocking query's head start on a concurrent write. The result is the same if it loses."""

_VARIABLE = re.compile(r"\$\{(\w+)([+-]\d+)?\}")
_INDEX = re.compile(r"<(I\d+)>")
_WILDCARDS = {
    "<int>": r"\d+",
    "<str>": r".*",
    "<time>": r"\d{4}-\d\d-\d\dT.*",
    "<uuid>": r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}",
}


def replay(scenario: Scenario, url: str, token: str | None) -> dict[str, str]:
    """Run a scenario, then delete its keys and sessions.

    :param url: the address of a node on 127.0.0.1.
    :param token: a management token, or None if ACLs are disabled.
    :returns: the details of each difference, keyed by a label such as ``step 2: status 404``.
    """
    port = urlsplit(url).port
    # Some fast paths only serve keep-alive connections, so we reuse these across steps.
    with closing(Connection(port)) as main, closing(Connection(port)) as side:
        return _Replay(main, side, token).run(scenario)


class _Replay:
    """The variables, indexes, and differences that accumulate during one scenario."""

    def __init__(self, main: Connection, side: Connection, token: str | None) -> None:
        self._main = main
        self._side = side
        self._token = token
        self._variables: dict[str, Any] = {}
        self._indexes: dict[str, int] = {}
        self._differences: dict[str, str] = {}

    def run(self, scenario: Scenario) -> dict[str, str]:
        self._set_up(scenario["name"])
        try:
            for number, step in enumerate(scenario["steps"], 1):
                self._run_step(f"step {number}", step)
        except Exception as error:
            error.add_note(f"Differences so far: {self._differences}")
            raise
        finally:
            self._clean_up()
        indexes = [self._indexes[name] for name in scenario["order"] if name in self._indexes]
        if any(earlier >= later for earlier, later in pairwise(indexes)):
            self._report("index order", scenario["order"], self._indexes)
        return self._differences

    def _set_up(self, name: str) -> None:
        unique = "dt" + sha256(name.encode()).hexdigest()[:10]
        config = self._admin("GET", "/v1/agent/self")["Config"]
        self._variables = {
            "u": unique,
            "p": f"{unique}/",
            "mgmt": self._token,
            "node": config["NodeName"],
            "dc": config["Datacenter"],
            "leader": self._admin("GET", "/v1/status/leader"),
        }
        # The recording began each scenario this way, to give keys and sessions distinct indexes.
        self._admin("PUT", f"/v1/kv/warm-{unique}")
        self._admin("DELETE", f"/v1/kv/warm-{unique}")
        session = self._admin("PUT", "/v1/session/create")
        self._admin("PUT", f"/v1/session/destroy/{session['ID']}")

    def _clean_up(self) -> None:
        for session in self._admin("GET", "/v1/session/list"):
            self._admin("PUT", f"/v1/session/destroy/{session['ID']}")
        self._admin("DELETE", self._fill("/v1/kv/${u}?recurse"))

    def _admin(self, method: str, path: str) -> Any:
        """Send a request that isn't part of the recording, and return the decoded response."""
        headers = (("X-Consul-Token", self._token),) if self._token else ()
        self._side.send(Request(method, path.encode(), headers=headers))
        reply = self._side.receive(method)
        assert reply.status == 200, (method, path, reply)
        return json.loads(reply.body)

    def _run_step(self, label: str, step: Step) -> None:
        time.sleep(step.get("sleep", 0))
        if "stale" in step["path"] or step["path"].startswith("/v1/event/list"):
            # These reads don't wait for the node to apply earlier writes, so make it catch up.
            self._admin("GET", "/v1/session/list?consistent")
        started = time.monotonic()
        self._main.send(self._request(step))
        for concurrent in step.get("concurrent", []):
            time.sleep(BLOCK_SECONDS)
            self._side.send(self._request(concurrent))
            self._receive(f"{label} (concurrent)", concurrent, self._side)
        self._receive(label, step, self._main)
        if "elapsed" in step["expect"]:
            self._check_duration(label, step, time.monotonic() - started)

    def _request(self, step: Step) -> Request:
        body = None
        if "body" in step:
            body = self._fill(step["body"]).encode()
        elif "body_b64" in step:
            body = b64decode(step["body_b64"])
        elif "body_repeat" in step:
            text, count = step["body_repeat"]
            body = text.encode() * count
        elif "body_var" in step:
            body = self._variables[step["body_var"]]
        headers = tuple((name, self._fill(text)) for name, text in step.get("headers", {}).items())
        target = self._fill(step["path"]).encode()
        return Request(step["method"], target, body, headers, step.get("chunked", False))

    def _receive(self, label: str, step: Step, connection: Connection) -> None:
        """Read the response to a step and compare it with the recorded one."""
        reply = connection.receive(step["method"])
        expected = step["expect"]
        if reply.status != expected["status"]:
            self._report(f"{label}: status {reply.status}", expected["status"], reply)
            return
        for variable, source in step.get("capture", {}).items():
            self._variables[variable] = _capture(reply, source)
        for name in RECORDED_HEADERS:
            recorded, actual = expected["headers"].get(name), reply.headers.get(name.lower())
            if (recorded, actual) == RAW_CONTENT_TYPES:
                continue
            if not self._text_matches(recorded, actual):
                self._report(f"{label}: {name}", recorded, actual)
        if not self._body_matches(step, reply.body):
            self._report(f"{label}: body", expected, reply.body[:1000])

    def _check_duration(self, label: str, step: Step, seconds: float) -> None:
        shortest, longest = step["expect"]["elapsed"]
        if seconds < shortest:
            self._report(f"{label}: returned early", shortest, seconds)
        # A busy machine can exceed the recorded maximum. What matters is that a query doesn't run
        # into its timeout if Consul answered before then.
        wait = re.search(r"wait=(\d+)s", step["path"])
        if wait and longest < int(wait[1]) <= seconds:
            self._report(f"{label}: timed out", longest, seconds)

    def _body_matches(self, step: Step, body: bytes) -> bool:
        expected = step["expect"]
        if (text := expected.get("raw", expected.get("body"))) is not None:
            return self._text_matches(text, body.decode(errors="replace"))
        if "json" in expected:
            actual = json.loads(body)
            if pick := step.get("pick"):  # ignore items that other scenarios created
                own = [self._fill(value) for value in pick["values"]]
                actual = [item for item in actual if item[pick["key"]] in own]
            return self._json_matches(expected["json"], actual)
        if "types" in expected:
            return all(
                type(_look_up(json.loads(body), path)).__name__ == name
                for path, name in expected["types"].items()
            )
        if "body_b64" in expected:
            return body == b64decode(expected["body_b64"])
        if "body_sha256" in expected:
            return sha256(body).hexdigest() == expected["body_sha256"]
        return True  # some bodies, such as snapshots, weren't recorded

    def _json_matches(self, expected: Any, actual: Any) -> bool:
        if isinstance(expected, str) and (expected == "<int>" or _INDEX.fullmatch(expected)):
            return type(actual) is int and self._text_matches(expected, str(actual))
        if type(expected) is not type(actual):
            return False
        if isinstance(expected, dict):
            return expected.keys() == actual.keys() and all(
                self._json_matches(value, actual[name]) for name, value in expected.items()
            )
        if isinstance(expected, list):
            return len(expected) == len(actual) and all(map(self._json_matches, expected, actual))
        if isinstance(expected, str):
            return self._text_matches(expected, actual)
        return expected == actual

    def _text_matches(self, expected: str | None, actual: str | None) -> bool:
        """Compare text, remembering the value of each index placeholder when it first appears."""
        if expected is None or actual is None:
            return expected == actual
        if expected in _WILDCARDS:
            return re.fullmatch(_WILDCARDS[expected], actual, re.DOTALL) is not None
        parts = _INDEX.split(self._fill(expected))
        literals, names = parts[::2], parts[1::2]
        match = re.fullmatch(r"(\d+)".join(map(re.escape, literals)), actual)
        return match is not None and all(
            self._indexes.setdefault(name, int(index)) == int(index)
            for name, index in zip(names, match.groups(), strict=True)
        )

    def _fill(self, template: str) -> str:
        def substitute(match: re.Match[str]) -> str:
            value, offset = self._variables[match[1]], match[2]
            return str(int(value) + int(offset) if offset else value)

        return _VARIABLE.sub(substitute, template)

    def _report(self, label: str, expected: object, actual: object) -> None:
        self._differences[label] = f"expected {expected!r}, got {actual!r}"


def _capture(reply: Reply, source: str) -> Any:
    if source == "body":
        return reply.body
    if source.startswith("header:"):
        return reply.headers[source.removeprefix("header:").lower()]
    return _look_up(json.loads(reply.body), source)


def _look_up(document: Any, path: str) -> Any:
    """Follow a dotted path such as ``0.ModifyIndex`` into decoded JSON."""
    for part in filter(None, path.split(".")):
        document = document[int(part) if isinstance(document, list) else part]
    return document
