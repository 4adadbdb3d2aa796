"""Fills a cluster with data, and reads it back before and after an upgrade."""

import json
from typing import Any
from urllib.parse import quote
from uuid import uuid4

import requests

from tests.support.cluster import Cluster, Node
from tests.support.polling import wait_until

PREFIX = "kept/"
KEYS = 600
OPERATIONS = 60
"""Operations per transaction."""
BINARY = bytes(range(256)) * 400
RULES = f'key_prefix "{PREFIX}" {{ policy = "read" }} session_prefix "" {{ policy = "write" }}'

SHOWN = (
    f"kv/{PREFIX}?recurse",
    "event/list",
    "acl/tokens",
    "acl/policies",
    "acl/roles",
    "operator/autopilot/configuration",
)
"""The endpoints that expose the data from :meth:`Data.make`."""


class Data:
    """Test data of every type, for a cluster whose ACLs allow by default.

    :ivar secret: the management token.
    :ivar reader: a token with read-only access to the keys.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._nodes = cluster.nodes
        self.secret = ""
        self.reader = ""
        self._session = ""

    def ask(
        self,
        node: Node,
        method: str,
        path: str,
        body: Any = None,
        headers: dict[str, str] | None = None,
    ) -> requests.Response:
        """Send a request with the management token, unless ``headers`` has another one.

        :raises requests.HTTPError: when it fails.
        """
        headers = {"X-Consul-Token": self.secret} | (headers or {})
        data = body if isinstance(body, bytes) else json.dumps(body).encode() if body else None
        url = f"{node.url}/v1/{path}"
        answer = requests.request(method, url, headers=headers, data=data, timeout=30)
        if not answer.ok:
            raise requests.HTTPError(f"{method} {url}: {answer.status_code} {answer.text}")
        return answer

    def changes(self, node: Node, prefix: str) -> dict[int, dict[str, Any]]:
        """Return all changes under a prefix by their index, as ``/v1/changes`` reports them."""
        changes: dict[int, dict[str, Any]] = {}
        start = ""
        while True:
            page = self.ask(node, "GET", f"changes?prefix={prefix}{start}").json()
            changes |= {change["Index"]: change for change in page["changes"]}
            if page["next"] is None:
                return changes
            start = f"&start={quote(str(page['next']))}"

    def make(self) -> None:
        """Create the data through different nodes, and then restore it from a snapshot."""
        self._make_acl(self._nodes[0])
        self._make_keys(self._nodes[1])
        self._make_lock(self._nodes[2])
        for number in range(3):
            self.ask(self._nodes[number], "PUT", f"event/fire/deploy-{number}", b"payload")
        configuration = {"CleanupDeadServers": False, "MaxTrailingLogs": 500}
        self.ask(self._nodes[0], "PUT", "operator/autopilot/configuration", configuration)
        archive = self.ask(self._nodes[1], "GET", "snapshot").content
        self.ask(self._nodes[2], "DELETE", f"kv/{PREFIX}?recurse")
        # A new cluster may not have stored its ACL mode yet, so the snapshot would count as "deny."
        self.ask(self._nodes[2], "PUT", "snapshot?unprotected=true", archive)
        self.ask(self._nodes[0], "PUT", f"kv/{PREFIX}expiring?ttl=24h", b"value")

    def shown(self, node: Node) -> dict[str, Any]:
        """Return a node's view of the data and of a token's permissions."""
        paths = (*SHOWN, f"session/info/{self._session}")
        found: dict[str, Any] = {path: self.ask(node, "GET", path).json() for path in paths}
        for schema in self.ask(node, "GET", "schemas").json()["Schemas"]:
            prefix = schema["Prefix"]
            for path in (f"schema/{prefix}", f"protection/{prefix}"):
                found[path] = self.ask(node, "GET", path).json()
        headers = {"X-Consul-Token": self.reader}
        for method in ("GET", "PUT"):
            url = f"{node.url}/v1/kv/{PREFIX}0"
            answer = requests.request(method, url, headers=headers, timeout=30)
            found[f"{method} with a token that may read"] = answer.status_code
        found["a stored failure"] = _fail_transaction(node, "the-same-request-each-time")
        found["a new failure"] = _fail_transaction(node, str(uuid4()))
        return found

    def _make_acl(self, node: Node) -> None:
        def bootstrap() -> str:
            answer = requests.put(f"{node.url}/v1/acl/bootstrap", timeout=30)
            return str(answer.json()["SecretID"]) if answer.ok else ""

        self.secret = wait_until(bootstrap, "the ACL is bootstrapped")
        self.ask(node, "PUT", "acl/policy", {"Name": "reader", "Rules": RULES})
        self.ask(node, "PUT", "acl/role", {"Name": "readers", "Policies": [{"Name": "reader"}]})
        made = self.ask(node, "PUT", "acl/token", {"Roles": [{"Name": "readers"}]})
        self.reader = made.json()["SecretID"]

    def _make_keys(self, node: Node) -> None:
        for start in range(0, KEYS, OPERATIONS):
            numbers = range(start, start + OPERATIONS)
            self.ask(node, "PUT", "txn", [_set(f"{PREFIX}{number}", number) for number in numbers])
        self.ask(node, "PUT", f"kv/{PREFIX}binary", BINARY)
        self.ask(node, "PUT", f"kv/{PREFIX}empty")
        self.ask(node, "DELETE", f"kv/{PREFIX}7")
        self.ask(node, "DELETE", f"kv/{PREFIX}1?recurse")

    def _make_lock(self, node: Node) -> None:
        self._session = self.ask(node, "PUT", "session/create", {"Name": "kept"}).json()["ID"]
        self.ask(node, "PUT", f"kv/{PREFIX}lock?acquire={self._session}", b"held")


def api_port(node: Node) -> int:
    """Return the port of a node's HTTP API."""
    return int(node.url.rpartition(":")[2])


def _fail_transaction(node: Node, idempotency_key: str) -> str:
    """Store a failed transaction whose key has a Unicode 15 character, and return the response."""
    body = [{"KV": {"Verb": "cas", "Key": "\U0001fa77", "Index": 7}}]
    headers = {"Idempotency-Key": idempotency_key}
    answer = requests.put(f"{node.url}/v1/txn", json=body, headers=headers, timeout=30)
    assert answer.status_code == 409, answer.text
    return answer.text


def _set(key: str, flags: int) -> dict[str, Any]:
    return {"KV": {"Verb": "set", "Key": key, "Value": "djE=", "Flags": flags}}


def lost(before: Any, after: Any, where: str = "") -> list[str]:
    """Find what's missing or changed in a response. Newer versions may add fields."""
    if isinstance(before, dict) and isinstance(after, dict):
        both = {key: (found, after.get(key)) for key, found in before.items()}
        return [line for key, pair in both.items() for line in lost(*pair, f"{where}/{key}")]
    if isinstance(before, list) and isinstance(after, list) and len(before) == len(after):
        pairs = enumerate(zip(before, after, strict=True))
        return [line for place, pair in pairs for line in lost(*pair, f"{where}/{place}")]
    return [] if before == after else [f"{where}: {before!r:.200} became {after!r:.200}"]
