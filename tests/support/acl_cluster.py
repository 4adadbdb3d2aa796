"""A real three-node cluster with ACLs enabled."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any
from uuid import uuid4

import requests

from tests.support.cluster import REQUEST_SECONDS, Cluster
from tests.support.polling import wait_until
from tests.support.terminal import documentation


def documented_rules(page: str) -> str:
    """Return the rules from the first ``--rules`` option on a page in ``docs``."""
    return documentation(page).split("--rules '")[1].partition("'")[0]


class AclCluster(Cluster):
    """A cluster that denies by default. Its ``token`` is a management token."""

    token: str

    def __init__(self, directory: Path, settings: Mapping[str, str] | None = None) -> None:
        self.token = str(uuid4())
        acl = {
            "KVORUM_ACL_ENABLED": "true",
            "KVORUM_ACL_DEFAULT_POLICY": "deny",
            "KVORUM_ACL_INITIAL_MANAGEMENT": self.token,
        }
        super().__init__(directory, settings={**acl, **(settings or {})})

    def wait_ready(self) -> None:
        """Wait until every node is ready, and the management token exists."""
        super().wait_ready()
        wait_until(lambda: self.call("GET", "acl/token/self"), "the management token exists")

    def call(self, method: str, path: str, token: str = "", **body: Any) -> requests.Response:
        """Send a request to the first node.

        :param path: the part after ``/v1/``.
        :param token: by default, the management token.
        :param body: ``data`` or ``json``.
        """
        url = f"{self.nodes[0].url}/v1/{path}"
        headers = {"X-Consul-Token": token or self.token}
        return requests.request(method, url, headers=headers, timeout=REQUEST_SECONDS, **body)

    def new_policy(self, rules: str) -> str:
        """Create a policy, and return its id."""
        return self._create("policy", Name=uuid4().hex, Rules=rules)["ID"]

    def new_token(self, rules: str) -> str:
        """Create a token with only these rules, and return its secret."""
        return self._create("token", Policies=[{"ID": self.new_policy(rules)}])["SecretID"]

    def _create(self, kind: str, **fields: object) -> dict[str, Any]:
        response = self.call("PUT", f"acl/{kind}", json=fields)
        assert response.ok, response.text
        return response.json()
