"""Sign-in gets the claims that an ID token lacks from the provider's UserInfo endpoint."""

import json
import logging
from typing import Any

import pytest

from service.features.login.fetching import BYTES_MAX
from service.features.login.userinfo import Claims, merge
from tests.support.api_worker import Reply
from tests.support.identity_provider import ACCESS_TOKEN
from tests.support.login_site import REDIRECT, LoginSite, call_back, problem_code, visit_provider

DISCOVERY = "/.well-known/openid-configuration"


def sign_in(site: LoginSite) -> Reply:
    """Run both steps of a sign-in."""
    return call_back(site, visit_provider(site))


def advertise(site: LoginSite, endpoint: str | None) -> None:
    """Change the provider's UserInfo endpoint, and make the worker reload its metadata."""
    _, _, metadata = site.provider.reply(DISCOVERY, {}, "")
    site.provider.replies[DISCOVERY] = 200, {}, metadata | {"userinfo_endpoint": endpoint}
    site.json("PUT", "/v1/acl/auth-method", site.provider.oidc_method("staff", REDIRECT))


def test_userinfo_is_fetched_only_for_missing_claims(site: LoginSite) -> None:
    """UserInfo supplies the groups, but can't replace the name in the ID token."""
    site.provider.person["email_verified"] = True
    assert sign_in(site).status == 200
    assert "/userinfo" not in site.provider.requested

    del site.provider.person["groups"]
    site.provider.userinfo = {"groups": ["shop"], "email": "boss@example.com"}
    token = json.loads(sign_in(site).body)
    assert token["Description"] == "ada@example.com (staff)"
    assert site.accepts(token)

    site.provider.person["aud"] = "another-client"
    assert problem_code(sign_in(site)) == "invalid-credential"
    assert site.provider.requested.count("/userinfo") == 1


@pytest.mark.parametrize("address", ["ada@example.com", "ADA@example.com", "eve@example.com"])
def test_email_that_userinfo_reports_as_unverified_gets_no_role(
    site: LoginSite, address: str
) -> None:
    """UserInfo is consulted even though the ID token has every mapped claim."""
    rule = {"Selector": 'value.name == "ada@example.com"', "BindType": "role", "BindName": "shop"}
    site.json("PUT", "/v1/acl/binding-rule", rule | {"AuthMethod": "staff"})
    site.provider.person["groups"] = []
    site.provider.userinfo = {"email": address, "email_verified": False}
    assert problem_code(sign_in(site)) == "no-matching-rule"

    site.provider.person |= {"email_verified": True, "groups": None}
    assert sign_in(site).status == 200


@pytest.mark.gate
def test_bad_userinfo_response_fails_the_sign_in(site: LoginSite) -> None:
    """Sign-in fails even though the ID token alone would match a rule."""
    del site.provider.person["email"]
    before = site.worker.reader.applied()
    cases: list[tuple[int, Any, str]] = [
        (200, {"sub": "boss"}, "match the ID token"),
        (200, {"sub": ["ada"]}, "match the ID token"),
        (200, {}, "match the ID token"),
        (200, [], "Expected `object`"),
        (200, {"sub": "ada", "padding": "a" * BYTES_MAX}, "more than"),
        (302, {"sub": "ada"}, "status 302"),
        (401, {"sub": "ada"}, "status 401"),
    ]
    for status, body, cause in cases:
        site.provider.replies["/userinfo"] = status, {"Location": site.provider.url}, body
        problem = json.loads(sign_in(site).body)
        assert problem["status"] == 403
        assert cause in problem["detail"]
        assert '(method "staff", subject "ada")' in problem["detail"]
    assert site.worker.reader.applied() == before


@pytest.mark.gate
def test_userinfo_endpoint_is_optional_but_must_be_secure(site: LoginSite) -> None:
    """An insecure endpoint never gets the access token, and matters only if it's needed."""
    site.provider.person["email_verified"] = True
    advertise(site, "http://sso.invalid/userinfo")
    assert sign_in(site).status == 200
    del site.provider.person["email"]
    assert b"not a valid https" in sign_in(site).body
    advertise(site, None)
    assert sign_in(site).status == 200


def test_malformed_access_token_is_neither_sent_nor_logged(
    site: LoginSite, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A line break in the token can't inject a header or leak the token through an error."""
    caplog.set_level(logging.DEBUG)
    monkeypatch.setattr("tests.support.identity_provider.ACCESS_TOKEN", f"{ACCESS_TOKEN}\r\nA: b")
    del site.provider.person["email"]
    reply = sign_in(site)
    assert problem_code(reply) == "userinfo-failed"
    assert ACCESS_TOKEN not in reply.body.decode()
    assert not any(ACCESS_TOKEN in str(vars(record)) for record in caplog.records)
    assert "/userinfo" not in site.provider.requested


@pytest.mark.parametrize(
    ("id_token", "userinfo", "expected"),
    [
        ({"groups": []}, {"groups": ["admins"]}, {"groups": []}),
        ({"groups": None}, {"groups": ["shop"]}, {"groups": ["shop"]}),
        ({"org": {"id": 1}}, {"org": {"id": 2, "team": 3}}, {"org": {"id": 1, "team": 3}}),
        ({"email": "a"}, {"email": "b", "email_verified": True}, {"email": "a"}),
        (
            {"email_verified": True},
            {"email": "b", "email_verified": False},
            {"email": "b", "email_verified": False},
        ),
        (
            {"email": "a", "email_verified": False},
            {"email": "a", "email_verified": True},
            {"email": "a", "email_verified": False},
        ),
    ],
)
def test_merging_claims(id_token: Claims, userinfo: Claims, expected: Claims) -> None:
    """The ID token takes precedence, and merging never makes an unverified address verified."""
    assert merge(id_token, userinfo) == expected
