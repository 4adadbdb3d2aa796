"""A fake node that serves live settings and canary values to the client under test."""

import json
import threading
from base64 import b64encode
from collections.abc import Callable
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self
from urllib.parse import parse_qs, urlsplit

from tests.support.polling import wait_until

PREFIX = "shop/"
Report = dict[str, Any]


class FakeSettingsNode(ThreadingHTTPServer):
    """Serves the keys under ``shop/`` during a ``with`` block.

    :ivar reports: the instance reports received, each with its sender's ``ID`` and ``Token``.
    :ivar receipt: field overrides for the response to each report.
    :ivar refused: path prefixes that return 503.
    :ivar reads: the number of times the settings were read.
    :ivar history: each revision and its keys.
    :ivar listings: the ``index`` parameter of each ``/v1/kv/`` request, or 0 if it had none.
    :ivar check_headers: the headers of the last ``/status/`` request.
    """

    def __init__(self, **values: object) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.changed = threading.Condition()
        self.index = self.revision = 0
        self.keys: dict[str, str | None] = {}
        self.history: list[tuple[int, dict[str, str | None]]] = [(0, {})]
        self.events: list[dict[str, Any]] = []
        self.trial: dict[str, Any] | None = None
        self.reports: list[Report] = []
        self.listings: list[int] = []
        self.check_headers: dict[str, str] = {}
        self.receipt: dict[str, Any] = {}
        self.refused: tuple[str, ...] = ()
        self.is_closed = False
        self.cluster = "c"
        self.consistency = "leader"
        self.reads = 0
        self.write(**values)

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=[0.02]).start()
        return self

    def __exit__(self, *_exception: object) -> None:
        with self.changed:
            self.is_closed = True
            self.changed.notify_all()
        self.shutdown()
        self.server_close()

    def write(self, *, silently: bool = False, **values: object) -> int:
        """Change keys, and return the index.

        :param silently: True to send no event, as if the stream lagged.
        """
        with self.changed:
            self.revision = self.index = self.index + 1
            self.keys |= {row["Key"]: row["New"] for row in _rows(values)}
            self.history.append((self.index, dict(self.keys)))
            if not silently:
                self._publish("keys", _rows(values))
            self.changed.notify_all()
            return self.index

    def begin(self, rollout: str = "7", *, first: bool = False, **values: object) -> None:
        """Start a rollout with every process as a canary. A value of None deletes the key."""
        with self.changed:
            self.index += 1
            self.trial = {"Rollout": rollout, "Base": self.index, "Keys": _rows(values)}
            self.trial["First"] = first
            self._publish("rollout", [])

    def end(self) -> None:
        """End the canary phase without a watch event. Clients find out when they next report."""
        with self.changed:
            self.index += 1
            self.trial = None

    def wait_for_report(self, matches: Callable[[Report], object] = lambda _report: True) -> Report:
        """Wait for the next matching report, and return it."""
        seen = len(self.reports)
        return wait_until(lambda: next(filter(matches, self.reports[seen:]), None), "a report")

    def wait_for_several_reports(self) -> Report:
        """Wait for four more reports, and return the last one."""
        return [self.wait_for_report() for _ in range(4)][-1]

    def _publish(self, kind: str, keys: list[dict[str, Any]]) -> None:
        self.events.append(
            {"Index": self.index, "Kind": kind, "Keys": keys, "Time": None, "Actor": None}
        )
        self.changed.notify_all()


class _Handler(BaseHTTPRequestHandler):
    server: FakeSettingsNode

    def handle(self) -> None:
        with suppress(ConnectionError):
            super().handle()

    def log_message(self, *_arguments: object) -> None:
        pass

    def do_GET(self) -> None:
        node = self.server
        if self.path.startswith("/status/"):  # for health checks
            node.check_headers = dict(self.headers)
            self.send_error(int(self.path.removeprefix("/status/")))
            return
        if self.path.startswith("/v1/watch") and not self.path.startswith(node.refused):
            self._stream(int(self.path.rpartition("since=")[2]))
            return
        if self.path.startswith("/v1/status/leader?dc="):
            if self.path.endswith("=dc1"):
                self._respond('"127.0.0.1:8300"')
            else:
                self.send_error(500, "No path to datacenter")
            return
        if self.path.startswith("/v1/kv/"):
            self._list(int(parse_qs(urlsplit(self.path).query).get("index", ["0"])[0]))
            return
        with node.changed:
            node.reads += 1
            index, revision, stored = node.index, node.revision, node.keys
            if at := parse_qs(urlsplit(self.path).query).get("at"):
                index = int(at[0])
                revision, stored = [it for it in node.history if it[0] <= index][-1]
            keys = [{"Key": key, "Value": it} for key, it in stored.items() if it is not None]
            found = {"Index": index, "Revision": revision, "Keys": keys}
        self._respond(json.dumps(found | {"Cluster": node.cluster}))

    def do_PUT(self) -> None:
        node = self.server
        report = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        with node.changed:
            receipt: dict[str, Any] = {"Index": node.index, "Next": 0.05}
            if node.trial is not None:
                receipt["Trial"] = dict(node.trial)
                if report.get("Trial", {}).get("Rollout") == node.trial["Rollout"]:
                    del receipt["Trial"]["Keys"]
            receipt |= node.receipt
            report["Token"] = self.headers["X-Consul-Token"]
            node.reports.append({**report, "ID": self.path.rpartition("/")[2]})
        self._respond(json.dumps(receipt))

    def _list(self, index: int) -> None:
        node = self.server
        with node.changed:
            node.listings.append(index)
            node.changed.wait_for(lambda: node.revision > index or node.is_closed)
            self._respond(json.dumps(sorted(node.keys)))

    def _respond(self, text: str) -> None:
        self.send_response(503 if self.path.startswith(self.server.refused) else 200)
        self.send_header("X-Kvorum-Cluster", self.server.cluster)
        self.send_header("X-Kvorum-Consistency", self.server.consistency)
        self.send_header("X-Consul-Index", str(self.server.revision))
        self.end_headers()
        self.wfile.write(text.encode())

    def _stream(self, position: int) -> None:
        node = self.server
        if (named := self.headers["X-Kvorum-Cluster"]) not in {None, "*", node.cluster}:
            self.send_response(410)
            self.end_headers()
            self.wfile.write(f"the cluster {named} was replaced".encode())
            return
        self._respond(f"event: heartbeat\nid: {position}\n\n")
        with node.changed:
            while not node.is_closed:
                for event in node.events:
                    if event["Index"] > position:
                        position = event["Index"]
                        self.wfile.write(f"event: change\ndata: {json.dumps(event)}\n\n".encode())
                node.changed.wait()


def _rows(values: dict[str, object]) -> list[dict[str, Any]]:
    encoded = {
        key: None if value is None else b64encode(str(value).encode()).decode()
        for key, value in values.items()
    }
    return [
        {"Key": PREFIX + key, "Old": None, "New": value, "OldFlags": 0, "NewFlags": 0}
        for key, value in encoded.items()
    ]
