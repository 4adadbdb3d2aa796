"""An in-process web worker that accepts logins from the fake identity provider."""

import json
from typing import Any
from urllib.parse import parse_qsl, quote, urlsplit

import requests

from tests.support.acl_admin import MAY_REPORT, AclAdmin
from tests.support.api_worker import Reply, Worker
from tests.support.identity_provider import CLIENT_SECRET, IdentityProvider

REDIRECT = "http://127.0.0.1:8550/callback"


def setup_requests(provider: IdentityProvider) -> list[tuple[str, dict[str, Any]]]:
    """Return the ``(path, body)`` pairs to send to ``/v1/acl/`` to set up logins.

    They let the ``shop`` group write to ``shop/`` after logging in through ``ci`` (JWT) or
    ``staff`` (OIDC).
    """
    rule = {"Selector": "shop in list.groups", "BindType": "role", "BindName": "shop"}
    return [
        (
            "policy",
            {"Name": "shop", "Rules": 'key_prefix "shop/" { policy = "write" }' + MAY_REPORT},
        ),
        ("role", {"Name": "shop", "Policies": [{"Name": "shop"}]}),
        ("auth-method", provider.jwt_method("ci")),
        ("auth-method", provider.oidc_method("staff", REDIRECT, "https://kv.example/ui/")),
        ("binding-rule", rule | {"AuthMethod": "ci"}),
        ("binding-rule", rule | {"AuthMethod": "staff"}),
    ]


def problem_code(reply: Reply) -> str:
    """Return the last component of an error response's problem type."""
    return json.loads(reply.body)["type"].rpartition(":")[2]


class LoginSite(AclAdmin):
    """A worker configured with :func:`setup_requests` and seeded with the key ``shop/a``."""

    def __init__(self, worker: Worker, provider: IdentityProvider) -> None:
        super().__init__(worker)
        self.provider = provider
        for path, body in setup_requests(provider):
            self.json("PUT", f"/v1/acl/{path}", body)
        self.json("PUT", "/v1/kv/shop/a", b"1")

    def json(self, *request: Any, **options: Any) -> Any:
        """Send a request that must succeed, and decode its response."""
        reply = self.call(*request, **options)
        assert reply.status == 200, reply.body
        return json.loads(reply.body)

    def try_login(self, jwt: str, method: str = "ci") -> Reply:
        """Attempt a login and return the raw response."""
        return self.call("POST", "/v1/acl/login", {"AuthMethod": method, "BearerToken": jwt}, "")

    def login(self, **claims: Any) -> dict[str, Any]:
        """Log in with a valid JWT, and return the token."""
        reply = self.try_login(self.provider.jwt(**claims))
        assert reply.status == 200, reply.body
        return json.loads(reply.body)

    def accepts(self, token: dict[str, Any]) -> bool:
        """Return whether a token can read ``shop/a``."""
        return self.get("/v1/kv/shop/a", token["SecretID"])[0] == 200

    def identities(self) -> list[str]:
        """Return the descriptions of the tokens listed for the ``ci`` auth method."""
        return [token["Description"] for token in self.json("GET", "/v1/acl/tokens?authmethod=ci")]


def auth_url(redirect: str) -> str:
    """The path that starts a sign-in."""
    return f"/v1/acl/oidc/auth-url?method=staff&redirect-uri={quote(redirect)}"


def visit_provider(site: LoginSite, redirect: str = REDIRECT) -> dict[str, str]:
    """Act as a browser, and return the body for the callback."""
    start = site.json("GET", auth_url(redirect), token="")
    assert start["Verifier"] not in start["AuthURL"]
    assert CLIENT_SECRET not in start["AuthURL"]
    back = requests.get(start["AuthURL"], allow_redirects=False, timeout=60).headers["Location"]
    query = dict(parse_qsl(urlsplit(back).query))
    assert query["state"] == start["State"]
    return {
        "AuthMethod": "staff",
        "RedirectURI": redirect,
        "Code": query["code"],
        "Verifier": start["Verifier"],
    }


def call_back(site: LoginSite, body: dict[str, str]) -> Reply:
    """Finish a sign-in."""
    return site.call("POST", "/v1/acl/oidc/callback", body, "")
