"""Login attacks: forged JWTs, stolen codes, untrusted redirects, and spoofed names."""

import hmac
import json
import logging
import time
from base64 import urlsafe_b64encode
from typing import Any

import pytest

from tests.support.identity_provider import IdentityProvider
from tests.support.login_site import (
    REDIRECT,
    LoginSite,
    auth_url,
    call_back,
    problem_code,
    visit_provider,
)


def encoded(part: Any) -> str:
    """Encode a part of a JWT."""
    data = part if isinstance(part, bytes) else json.dumps(part).encode()
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def forgeries(provider: IdentityProvider) -> dict[str, str]:
    """Return invalid JWTs, keyed by their defect."""
    header, claims, signature = provider.jwt().split(".")
    (key_id,) = provider.keys
    symmetric = f"{encoded({'alg': 'HS256', 'kid': key_id})}.{claims}"
    mac = hmac.digest(provider.public_pem().encode(), symmetric.encode(), "sha256")
    with IdentityProvider() as stranger:
        stranger.keys = {key_id: stranger.keys.popitem()[1]}
        foreign = stranger.jwt(iss=provider.url)
    return {
        "alg none": f"{encoded({'alg': 'none'})}.{claims}.",
        "a list as alg": f"{encoded({'alg': ['ES256']})}.{claims}.{signature}",
        "an unfit alg": f"{encoded({'alg': 'RS256', 'kid': key_id})}.{claims}.{signature}",
        "the public key as an HMAC secret": f"{symmetric}.{encoded(mac)}",
        "a signature of zeros": f"{header}.{claims}.{encoded(bytes(64))}",
        "changed claims": f"{header}.{provider.jwt(sub='boss').split('.')[1]}.{signature}",
        "a stranger's key": foreign,
        "a deep header": f"{encoded(b'[' * 30_000)}.{claims}.{signature}",
        "no JWT": "é.é",
        "another audience": provider.jwt(aud="vault"),
        "another issuer": provider.jwt(iss="https://other.example"),
        "a part of the issuer": provider.jwt(iss=provider.url[:-1]),
        "expired": provider.jwt(exp=int(time.time()) - 61),
        "not valid yet": provider.jwt(nbf=int(time.time()) + 3_000),
        "an infinite expiry": provider.jwt(exp=float("inf")),
        "a list as the expiry": provider.jwt(exp=[1]),
        "an empty subject": provider.jwt(sub=""),
        "a list as the name": provider.jwt(email=["a"]),
        "a long name": provider.jwt(email="a" * 513),
        "a lone surrogate": provider.jwt(email="\ud800"),
    } | {f"no {claim}": provider.jwt(**{claim: None}) for claim in ("iss", "aud", "exp", "sub")}


@pytest.mark.gate
@pytest.mark.parametrize("has_static_keys", [False, True])
def test_forged_jwts_are_refused(
    site: LoginSite, has_static_keys: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """No forgery reaches the Raft log, and no JWT or secret reaches the node's log."""
    caplog.set_level(logging.DEBUG)
    if has_static_keys:
        method = site.provider.jwt_method("ci")
        config = method["Config"]
        config["BoundIssuer"] = config.pop("OIDCDiscoveryURL")
        config["JWTValidationPubKeys"] = [site.provider.public_pem()]
        site.json("PUT", "/v1/acl/auth-method", method)
    secret = site.login()["SecretID"]
    before = site.worker.reader.applied()
    for attack, jwt in forgeries(site.provider).items():
        assert problem_code(site.try_login(jwt)) == "invalid-credential", attack
    for name in ("staff", site.provider.jwt()):
        assert problem_code(site.try_login(site.provider.jwt(), name)) == "unknown-auth-method"
    assert b"missing claims: list.groups" in site.try_login(site.provider.jwt(groups=None)).body
    assert site.try_login("a" * 70_000).status == 413
    assert site.worker.reader.applied() == before
    assert "eyJ" not in caplog.text
    assert secret not in caplog.text


def last_actor(site: LoginSite, token: dict[str, Any]) -> dict[str, str]:
    """Write with a token and a claimed name, and return the actor recorded in the history."""
    secret = token["SecretID"]
    site.json("PUT", "/v1/kv/shop/a", secret.encode(), secret, X_Change_Author="boss (staff)")
    return site.json("GET", "/v1/changes")["changes"][0]["Actor"]


@pytest.mark.gate
@pytest.mark.parametrize("initial_level", [6])
def test_verified_name_survives_an_upgrade_and_a_restore(site: LoginSite) -> None:
    """Level 7 stores the auth method separately, and the login remains a single actor."""
    login = site.login()
    actor = last_actor(site, login)
    assert (actor["Accessor"], actor["AuthMethod"]) == (login["AccessorID"], "ci")
    backup = site.call("GET", "/v1/snapshot?format=kvorum").body

    site.worker.raise_level()
    assert site.json("GET", "/v1/history/shop/a")["revisions"][0]["Actor"] == actor
    assert last_actor(site, site.login()) == actor
    query = "SELECT accessor FROM actors WHERE auth_method = 'ci'"
    state = site.worker.agent.machine._connection
    assert state.execute(query).fetchall() == [(login["AccessorID"],)]

    assert site.call("PUT", "/v1/snapshot", backup).status == 200
    assert site.json("GET", "/v1/history/shop/a")["revisions"][0]["Actor"] == actor


def test_creator_of_tokens_cannot_forge_a_verified_name(site: LoginSite) -> None:
    """Even a token with an identity's accessor and description does not count as verified."""
    login = site.login()
    named = {"Accessor": login["AccessorID"], "Description": "ada@example.com (ci)"}
    assert last_actor(site, login) == named | {"AuthMethod": "ci"}
    path = f"/v1/acl/token/{login['AccessorID']}"
    assert "Cannot change" in site.put(path, {"Description": "boss (ci)", "Local": True})[1]
    assert "Cannot clone" in site.put(f"{path}/clone", {})[1]
    assert not site.accepts(site.json("GET", path))
    site.json("DELETE", path)
    copy = {field: login[field] for field in ("AccessorID", "Description", "Roles", "Local")}
    for forged in ({"AuthMethod": "ci"}, {"AccessorID": login["AccessorID"] + "@ci"}):
        assert site.put("/v1/acl/token", copy | forged)[0] == 500
    assert last_actor(site, site.json("PUT", "/v1/acl/token", copy)) == named
    assert not site.accepts(login)
    assert site.try_login(site.provider.jwt()).status == 409


def test_client_cannot_forge_a_verified_name(site: LoginSite) -> None:
    """A login can't rename its subject's other logins or use an unverified email as its name."""
    first = site.login()
    second = site.login(email="boss (staff)\n")
    assert last_actor(site, first)["Description"] == "ada@example.com (ci)"
    assert last_actor(site, second)["Description"] == "boss [staff]\\n (ci)"
    for unverified in (False, "False"):
        login = site.login(email="boss@example.com", email_verified=unverified)
        assert login["Description"] == "subject ada (ci)"


def test_code_works_once_and_only_for_its_own_sign_in(site: LoginSite) -> None:
    """This covers authorization code replay and injection."""
    listed = site.json("GET", "/v1/acl/oidc/methods", token="")
    assert listed == [{"Name": "staff", "DisplayName": "staff"}]
    site.json("PUT", "/v1/acl/auth-method", site.json("GET", "/v1/acl/auth-method/staff"))
    body = visit_provider(site, REDIRECT.replace("8550", "49152"))
    assert last_actor(site, json.loads(call_back(site, body).body))["AuthMethod"] == "staff"
    assert problem_code(call_back(site, body)) == "invalid-credential"
    injected = visit_provider(site) | {"Code": visit_provider(site)["Code"]}
    assert problem_code(call_back(site, injected)) == "invalid-credential"


def test_id_token_must_belong_to_the_sign_in(site: LoginSite) -> None:
    """The node's own checks hold if a provider ignores PKCE, or serves another client."""
    site.provider.person["azp"] = "another"
    assert b"another client" in call_back(site, visit_provider(site)).body
    for nonce in (None, "another"):
        site.provider.replies["/token"] = 200, {}, {"id_token": site.provider.jwt(nonce=nonce)}
        assert b"another sign-in" in call_back(site, visit_provider(site)).body


def test_foreign_redirects_are_refused(site: LoginSite) -> None:
    """Both sign-in steps enforce the redirect allowlist."""
    body = visit_provider(site)
    for redirect in (
        "",
        "https://evil.example/ui/",
        "https://kv.example:444/ui/",
        "https://kv.example/ui/../x",
        "http://127.0.0.1:1@evil.example/callback",
        "http://127.0.0.1.evil.example/callback",
        REDIRECT + "?next=evil",
    ):
        assert problem_code(site.call("GET", auth_url(redirect))) == "redirect-not-allowed"
        assert (
            problem_code(call_back(site, body | {"RedirectURI": redirect}))
            == "redirect-not-allowed"
        )
    assert "/token" not in site.provider.requested
