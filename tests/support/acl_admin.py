"""Helpers for sending authenticated requests to an in-process web worker with ACLs enabled."""

import json
from typing import Any

ACL_ENABLED = {"acl_enabled": "true", "acl_default_policy": "deny"}

MAY_REPORT = ' service_prefix "" { policy = "write" }'


class AclAdmin:
    """Bootstraps a worker's ACL system and sends requests with the management token."""

    def __init__(self, worker: Any) -> None:
        self.worker = worker
        self.first = json.loads(worker.call("PUT", "/v1/acl/bootstrap").body)
        self.secret = self.first["SecretID"]

    def call(
        self, method: str, uri: str, body: Any = b"", token: str | None = None, **headers: str
    ) -> Any:
        """Send a request. ``token`` defaults to the management token; pass "" for anonymous."""
        secret = self.secret if token is None else token
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        return self.worker.call(
            method, uri, data, **({"X_Consul_Token": secret} if secret else {}), **headers
        )

    def get(self, uri: str, token: str | None = None) -> tuple[int, str]:
        """Send a GET request, and return the status and body."""
        reply = self.call("GET", uri, token=token)
        return reply.status, reply.body.decode()

    def put(self, uri: str, body: Any = b"", token: str | None = None) -> tuple[int, str]:
        """Send a PUT request, and return the status and body."""
        reply = self.call("PUT", uri, body, token)
        return reply.status, reply.body.decode()

    def token(self, rules: str, name: str = "p") -> dict[str, Any]:
        """Create a policy with these rules, and return a new token linked to it."""
        assert self.put("/v1/acl/policy", {"Name": name, "Rules": rules})[0] == 200
        return dict(
            json.loads(
                self.put("/v1/acl/token", {"Description": "t", "Policies": [{"Name": name}]})[1]
            )
        )
