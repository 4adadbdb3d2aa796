"""One row at one size: its input, the ways to reach the node, and what it cost."""

import json
import os
import subprocess
import sys
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import requests

from benchmarks.growth.inputs import Document
from benchmarks.growth.meter import Cost, measuring
from kvorum.formats.values import to_keys
from tests.support.cluster import Node
from tests.support.polling import wait_until

KVORUM = str(Path(sys.executable).with_name("kvorum"))
TIMEOUT_SECONDS = 300
TXN_OPERATIONS = 128


class Trial(ExitStack):
    """A context manager that stops the trial's clients on exit.

    :ivar keys: the document as full keys and their values.
    :ivar cost: what the :meth:`measured` block used.
    """

    def __init__(self, node: Node, size: int, document: Document) -> None:
        super().__init__()
        self.size = size
        self.prefix = f"s{size}/"
        self.document = document
        self.keys = {self.prefix + key: bytes(value) for key, value in to_keys(document)}
        self.cost = Cost()
        self.directory = node.log_path.parent / str(size)
        self.directory.mkdir()
        self._node = node
        self._session = self.enter_context(requests.Session())
        self._session.trust_env = False
        self._clients: list[subprocess.Popen[bytes]] = []
        self._log = self.directory / "client.log"

    @contextmanager
    def measured(self) -> Iterator[None]:
        """Measure the block. HTTP requests from this process only count on the node."""

        def running() -> list[int]:
            return [client.pid for client in self._clients if client.returncode is None]

        # A node can acknowledge a write before it applies it, but a read has to wait for that.
        self.index()
        with measuring(self._node, running) as self.cost:
            yield
            self.index()

    def http(self, method: str, path: str, body: Any = None) -> requests.Response:
        """Send bytes or JSON, and require success."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body)
        url = f"{self._node.url}/v1/{path}"
        response = self._session.request(method, url, data=data, timeout=TIMEOUT_SECONDS)
        assert response.ok, f"{method} {path}: {response.status_code} {response.text[:300]}"
        return response

    def index(self) -> int:
        """Return the cluster's current index."""
        return int(self.http("GET", "settings?prefix=empty/").json()["Index"])

    def store(self, keys: Mapping[str, bytes] | None = None) -> int:
        """Write the document or other keys in transactions, and return the index before them."""
        before = self.index()
        operations = [
            {"KV": {"Verb": "set", "Key": key, "Value": b64encode(value).decode()}}
            for key, value in (keys or self.keys).items()
        ]
        for start in range(0, len(operations), TXN_OPERATIONS):
            self.http("PUT", "txn", operations[start : start + TXN_OPERATIONS])
        return before

    def start(self, *command: str) -> subprocess.Popen[bytes]:
        """Start a client in the trial's directory."""
        environment = {
            "PATH": os.defpath,
            "HOME": str(self.directory),
            "KVORUM_HTTP_ADDR": self._node.url,
        }
        with self._log.open("wb") as log:
            client = subprocess.Popen(
                command,
                cwd=self.directory,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self._clients.append(client)
        self.callback(_stop, client)
        return client

    def run(self, *command: str) -> None:
        """Run a client, and require success."""
        assert self.start(*command).wait(TIMEOUT_SECONDS) == 0, self._log_tail()

    def wait(self, condition: Callable[[], object]) -> None:
        """Wait until the last client that was started has made a condition true."""

        def is_met() -> object:
            assert self._clients[-1].poll() is None, self._log_tail()
            return condition()

        wait_until(is_met, "the client catches up", TIMEOUT_SECONDS, ignore=(FileNotFoundError,))

    def _log_tail(self) -> str:
        return self._log.read_text(errors="replace")[-300:].strip()


def _stop(client: subprocess.Popen[bytes]) -> None:
    client.terminate()
    try:
        client.wait(30)
    except subprocess.TimeoutExpired:
        client.kill()
        client.wait()
