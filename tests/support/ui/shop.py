"""The configuration of a small shop, as example data for the web UI."""

import base64
import copy
import json
import time
from hashlib import sha256
from typing import Any

import requests

from tests.support.cluster import Node
from tests.support.polling import WAIT_TIMEOUT_SECONDS, wait_until

MANAGEMENT = "5b1f0c52-7a0e-4c0b-9d55-3f6f4b1e8a10"
WITH_ACL = {
    "KVORUM_ACL_ENABLED": "true",
    "KVORUM_ACL_DEFAULT_POLICY": "deny",
    "KVORUM_ACL_INITIAL_MANAGEMENT": MANAGEMENT,
}
RULES = """\
key_prefix "shop/" {
  policy = "write"
}
key_prefix "shop/prod/" {
  policy = "read"
}
"""
DATABASE = json.dumps(
    {
        "host": "db.shop.internal",
        "port": 5432,
        "user": "checkout",
        "pool_size": 20,
        "timeout_ms": 2000,
        "tls": True,
        "replicas": ["db-a.shop.internal", "db-b.shop.internal"],
    },
    indent=2,
)
KEYS = {
    "billing/vat_percent": b"21",
    "shop/prod/banner": b"Free delivery until Friday",
    "shop/prod/currency": b"EUR",
    "shop/prod/database": DATABASE.encode(),
    "shop/prod/db_password": b"correct horse",
    "shop/prod/features/gift_cards": b"true",
    "shop/prod/features/new_checkout": b"false",
    "shop/prod/limits.toml": b"[orders]\nper_minute = 600\nburst = 50\n",
    "shop/prod/logging.yaml": b"level: info\noutputs:\n  - stdout\n",
    "shop/prod/logo.png": b"\x89PNG\r\n\x1a\n" + bytes(range(200)),
    "shop/prod/mail/sender": b"orders@shop.example",
    "shop/prod/release": b"4.12.0",
    "shop/test/database": b'{"host": "localhost", "pool_size": 2}',
    "warehouse/scanner/interval_seconds": b"30",
}


class Api:
    """An HTTP API client for setting up and checking test data, using the token ``secret``."""

    def __init__(self, node: Node, secret: str = "") -> None:
        self.url = node.url
        self._headers = {"X-Consul-Token": secret}

    def by(self, author: str, reason: str = "") -> "Api":
        """Return a copy of this client that attaches an author and reason to its changes."""
        other = copy.copy(self)
        other._headers = self._headers | {"X-Change-Author": author, "X-Change-Reason": reason}
        return other

    def wait_for_history(self) -> None:
        """Wait until history is enabled. Writing keys sooner would disable value retention."""
        url = f"{self.url}/v1/heads"
        wait_until(lambda: requests.get(url, headers=self._headers, timeout=20).ok, "the history")

    def wait_for_token(self) -> None:
        """Wait until a new cluster has created its first token."""
        url = f"{self.url}/v1/cluster/members"
        wait_until(lambda: requests.get(url, headers=self._headers, timeout=20).ok, "the token")

    def call(self, method: str, path: str, body: Any = None) -> Any:
        """Send JSON to a path under ``/v1/``, and return the decoded response."""
        url = f"{self.url}/v1/{path}"
        response = requests.request(
            method, url, json=body, headers=self._headers, timeout=WAIT_TIMEOUT_SECONDS
        )
        assert response.ok, response.text
        return response.json()

    def put(self, values: dict[str, bytes], **fields: Any) -> None:
        """Set keys in a transaction, which accepts any name. ``fields`` go into each operation."""
        operations = [
            {"KV": {"Verb": "set", "Key": key, "Value": base64.b64encode(value).decode(), **fields}}
            for key, value in values.items()
        ]
        self.call("PUT", "txn", operations)

    def entry(self, key: str) -> dict[str, Any] | None:
        """Return a key's entry with its value decoded, or None if it doesn't exist."""
        results = self.call("PUT", "txn", [{"KV": {"Verb": "get-tree", "Key": key}}])["Results"]
        found = next((result["KV"] for result in results or [] if result["KV"]["Key"] == key), None)
        return found and found | {"Value": base64.b64decode(found["Value"] or "")}

    def lock(self, key: str, name: str, value: bytes = b"", flags: int = 0) -> str:
        """Lock a key with a new session, and return the session's id."""
        session = self.call("PUT", "session/create", {"Name": name, "TTL": "3600s"})["ID"]
        self.put({key: value}, Verb="lock", Session=session, Flags=flags)
        return session

    def report(self, name: str, prefix: str, index: int, rejected: str = "", **fields: Any) -> None:
        """Report that the instance ``name`` is running revision ``index``.

        :param rejected: ``"KEY RULE"``, to report that the latest revision failed validation.
        :param fields: extra report fields.
        """
        body = {"Name": name, "Prefixes": [prefix], "Sequence": time.time_ns() // 1000} | fields
        if rejected:
            key, rule = rejected.split(" ", 1)
            body["Rejected"] = {"Index": self.revision(prefix), "Key": key, "Rule": rule}
        self.call("PUT", f"clients/{sha256(name.encode()).hexdigest()}", body | {"Index": index})

    def revision(self, prefix: str) -> int:
        """Return the index of the latest change under a prefix."""
        return self.call("GET", f"settings?prefix={prefix}")["Revision"]

    def limited_token(self, name: str) -> dict[str, Any]:
        """Create a policy with :data:`RULES` and a token for it, both called ``name``."""
        policy = {"Name": name, "Description": "Changes the shop, except in production"}
        self.call("PUT", "acl/policy", policy | {"Rules": RULES})
        return self.call("PUT", "acl/token", {"Description": name, "Policies": [{"Name": name}]})
