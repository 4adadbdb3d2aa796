"""Runs Vault as a real OpenID Connect provider, with one user, Ada, in the ``shop`` group."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

import pytest
import requests

from tests.support.cluster import REQUEST_SECONDS, free_ports
from tests.support.polling import wait_until

PASSWORD = "password-of-ada"
_ROOT = "root-of-the-test"
_SCOPES = {
    "email": '{"email": {{identity.entity.metadata.email}}}',
    "profile": '{"groups": {{identity.entity.groups.names}}}',
}


class VaultProvider:
    """The API of a running Vault."""

    def __init__(self, port: int) -> None:
        self.url = f"http://127.0.0.1:{port}"
        self.issuer = f"{self.url}/v1/identity/oidc/provider/staff"

    def call(self, path: str, **fields: Any) -> Any:
        """Read a path, or write ``fields`` to it. Return the data of the response."""
        response = requests.request(
            "POST" if fields else "GET",
            f"{self.url}/v1/{path}",
            json=fields or None,
            headers={"X-Vault-Token": _ROOT},
            timeout=REQUEST_SECONDS,
        )
        response.raise_for_status()
        return response.content and (response.json()["data"] or response.json()["auth"])

    def register(self, *redirects: str) -> tuple[str, str]:
        """Create Ada, the provider and a client. Return the client's id and secret."""
        self.call("sys/auth/userpass", type="userpass")
        self.call("auth/userpass/users/ada", password=PASSWORD)
        ada = self.call("identity/entity", name="ada", metadata={"email": "ada@example.com"})["id"]
        mount = self.call("sys/auth")["userpass/"]["accessor"]
        self.call("identity/entity-alias", name="ada", canonical_id=ada, mount_accessor=mount)
        self.call("identity/group", name="shop", member_entity_ids=[ada])
        for name, template in _SCOPES.items():
            self.call(f"identity/oidc/scope/{name}", template=template)
        self.call(
            "identity/oidc/provider/staff", allowed_client_ids=["*"], scopes_supported=list(_SCOPES)
        )
        self.call("identity/oidc/client/kvorum", redirect_uris=redirects, assignments=["allow_all"])
        client = self.call("identity/oidc/client/kvorum")
        return client["client_id"], client["client_secret"]

    def sign_in(self, auth_url: str) -> str:
        """Sign in through the API, since our Vault build has no UI. Return the redirect URL."""
        query = dict(parse_qsl(urlsplit(auth_url).query))
        token = self.call("auth/userpass/login/ada", password=PASSWORD)["client_token"]
        response = requests.get(
            f"{self.issuer}/authorize",
            query,
            headers={"X-Vault-Token": token},
            timeout=REQUEST_SECONDS,
        )
        return f"{query['redirect_uri']}?{urlencode(response.json())}"


@contextmanager
def vault_provider() -> Iterator[VaultProvider]:
    """Run Vault in dev mode. If it isn't installed, fail in CI and skip elsewhere."""
    if not shutil.which("vault"):
        pytest.skip("vault is not installed")
    port, _ = free_ports(2)  # Vault also takes the next port
    options = [f"-dev-root-token-id={_ROOT}", f"-dev-listen-address=127.0.0.1:{port}"]
    argv = ["vault", "server", "-dev", "-dev-no-store-token", "-log-level=error", *options]
    with subprocess.Popen(argv, stdout=subprocess.DEVNULL) as server:
        try:
            vault = VaultProvider(port)
            wait_until(lambda: "secret/" in vault.call("sys/mounts"), "Vault has started")
            yield vault
        finally:
            server.kill()
