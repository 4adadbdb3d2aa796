"""Revoking logins by subject, binding rule, or signing key, and evicting the oldest ones."""

import json
import time
from typing import Any

import pytest

from service.domain import codec
from service.domain.acl.login import EvictLogins, LogIn, SetAuthRecord
from service.domain.commands import Command
from service.features.login import rows
from tests.support.identity_provider import AUDIENCE, MAPPINGS
from tests.support.login_site import REDIRECT, LoginSite, call_back, problem_code, visit_provider

REVOKE = "/v1/acl/logins/revoke"


def add_rule(site: LoginSite, group: str, role: str, method: str = "ci") -> dict[str, Any]:
    """Bind a group to a role, and return the rule."""
    rule = {"Selector": f"{group} in list.groups", "BindType": "role", "BindName": role}
    return site.json("PUT", "/v1/acl/binding-rule", rule | {"AuthMethod": method})


def static_method(issuer: str, *keys: str, name: str = "ci") -> dict[str, Any]:
    """Return an auth method that trusts the given PEM keys."""
    config = {"JWTValidationPubKeys": keys, "BoundIssuer": issuer, "BoundAudiences": [AUDIENCE]}
    return {"Name": name, "Type": "jwt", "Config": config | MAPPINGS}


def trust_keys(site: LoginSite, *keys: str) -> None:
    """Replace the keys of the ``ci`` auth method."""
    site.json("PUT", "/v1/acl/auth-method", static_method(site.provider.url, *keys))


def login_with_new_method(site: LoginSite, name: str, issuer: str) -> dict[str, Any]:
    """Create an auth method for an issuer, and log in with it as the default person."""
    method = static_method(issuer, site.provider.public_pem(), name=name)
    site.json("PUT", "/v1/acl/auth-method", method)
    add_rule(site, "shop", "shop", name)
    return json.loads(site.try_login(site.provider.jwt(iss=issuer), name).body)


def race(site: LoginSite, loser: type, winner: Command) -> None:
    """Apply ``winner`` just before the worker's next command of type ``loser``."""
    pending = [winner]

    def overtake(sent: Command) -> None:
        if isinstance(sent, loser) and pending:
            entry = codec.stamp(codec.encode(pending.pop()), int(time.time() * 1000))
            site.worker.agent.apply(entry)

    site.worker.agent.on_command = overtake


@pytest.mark.gate
def test_revoking_a_subject_covers_all_its_names_roles_and_methods(site: LoginSite) -> None:
    """A namesake stays signed in, the history records it, and the person can sign in again."""
    site.json("PUT", "/v1/acl/role", {"Name": "oncall"})
    add_rule(site, "oncall", "oncall")
    logins = [
        site.login(),
        site.login(),
        site.login(email="lovelace@example.com"),
        site.login(groups=["shop", "oncall"]),
        login_with_new_method(site, "scripts", site.provider.url),
    ]
    namesake = site.login(sub="bob")
    assert all(map(site.accepts, logins))
    listed = site.json("GET", "/v1/acl/logins")
    assert {entry["Subject"]: len(entry["Identities"]) for entry in listed} == {"ada": 4, "bob": 1}

    result = site.json("POST", REVOKE, {"Subject": "ada"})

    assert (result["Identities"], result["Logins"], result["UnattributedLogins"]) == (4, 5, 0)
    assert not any(map(site.accepts, logins))
    assert site.accepts(namesake)
    assert b"revoked the logins of subject ada" in site.call("GET", "/v1/changes").body
    assert site.accepts(site.login())
    assert not any(map(site.accepts, logins))


@pytest.mark.gate
def test_same_subject_at_another_issuer_is_another_person(site: LoginSite) -> None:
    """An ambiguous or misspelled revocation fails instead of guessing."""
    logins = [site.login(), login_with_new_method(site, "partner", "other")]
    assert site.call("POST", REVOKE, {"Subject": "ada"}).status == 409
    assert site.call("POST", REVOKE, {"Subject": "ada@example.com"}).status == 404
    assert site.call("POST", REVOKE, {"Subject": "eve", "Issuer": "other"}).status == 404
    assert site.call("POST", REVOKE, {"Subject": "ada", "Issuer": "typo"}).status == 400
    site.json("POST", REVOKE, {"Subject": "ada", "Issuer": "other"})
    assert list(map(site.accepts, logins)) == [True, False]


def test_listing_and_revoking_require_acl_permissions(site: LoginSite) -> None:
    """Listing needs acl:read, and revoking needs acl:write."""
    auditor = site.token('acl = "read"')["SecretID"]
    for secret, status in (("", 403), (site.login()["SecretID"], 403), (auditor, 200)):
        assert site.call("GET", "/v1/acl/logins", token=secret).status == status
        assert site.call("POST", REVOKE, {"Subject": "ada"}, secret).status == 403


def test_oversized_subject_is_rejected(site: LoginSite) -> None:
    """Every stored subject fits in a revocation request."""
    assert problem_code(site.try_login(site.provider.jwt(sub="a" * 1025))) == "invalid-credential"
    site.login(sub="\0" * 1024)
    assert site.json("POST", REVOKE, {"Subject": "\0" * 1024})["Logins"] == 1


@pytest.mark.parametrize("change", [None, {"Selector": "x in list.groups"}, {"BindName": "x"}])
def test_rule_change_revokes_only_its_own_logins(
    site: LoginSite, change: dict[str, str] | None
) -> None:
    """Identities stay, and a new description revokes nothing."""
    rule = add_rule(site, "guests", "shop")
    path = f"/v1/acl/binding-rule/{rule['ID']}"
    logins = [site.login(), site.login(groups=["guests"]), site.login(sub="bob", groups=["guests"])]
    site.json("PUT", path, rule | {"Description": "Visitors"})
    assert all(map(site.accepts, logins))
    if change:
        site.json("PUT", path, rule | change)
    else:
        site.json("DELETE", path)
    assert list(map(site.accepts, logins)) == [True, False, False]
    assert len(site.identities()) == 2


def test_removing_a_static_key_revokes_only_the_logins_it_signed(site: LoginSite) -> None:
    """Adding, reordering, or reformatting keys revokes nothing."""
    old_key = site.provider.public_pem()
    trust_keys(site, old_key)
    logins = [site.login()]
    site.provider.rotate()
    trust_keys(site, site.provider.public_pem(), old_key.strip())
    logins.append(site.login())
    assert all(map(site.accepts, logins))
    trust_keys(site, site.provider.public_pem())
    assert list(map(site.accepts, logins)) == [False, True]


def test_removing_a_key_from_a_pasted_jwks_revokes_its_logins(site: LoginSite) -> None:
    """A key is recognized whether it was pasted as PEM or in a JWKS."""
    trust_keys(site, site.provider.public_pem())
    logins = [site.login()]
    site.provider.rotate()
    _, _, jwks = site.provider.reply("/keys", {}, "")
    trust_keys(site, json.dumps(jwks))
    logins.append(site.login())
    assert all(map(site.accepts, logins))
    trust_keys(site, json.dumps({"keys": jwks["keys"][1:]}))
    assert list(map(site.accepts, logins)) == [False, True]


@pytest.mark.gate
@pytest.mark.parametrize(
    ("change", "survives"),
    [
        ({"BoundIssuer": "https://new.example"}, False),
        ({"BoundAudiences": ["other"]}, False),
        ({"ClaimMappings": {}}, False),
        ({"ListClaimMappings": {"teams": "groups"}}, False),
        ({"BoundAudiences": ["other", AUDIENCE]}, True),
        ({"ClaimMappings": {"email": "name", "team": "team"}}, True),
    ],
)
def test_method_update_revokes_logins_unless_it_is_additive(
    site: LoginSite, change: dict[str, Any], *, survives: bool
) -> None:
    """Identities and other methods' logins are unaffected."""
    method = static_method(site.provider.url, site.provider.public_pem())
    site.json("PUT", "/v1/acl/auth-method", method)
    logins = [site.login(), login_with_new_method(site, "other", site.provider.url)]
    method["Config"] |= change
    site.json("PUT", "/v1/acl/auth-method", method)
    assert list(map(site.accepts, logins)) == [survives, True]
    assert len(site.identities()) == 1


def test_switching_away_from_a_key_url_revokes_logins(site: LoginSite) -> None:
    """The method goes from discovery to a JWKS URL, and then to static keys."""
    login = site.login()
    method = static_method(site.provider.url)
    method["Config"]["JWKSURL"] = f"{site.provider.url}/keys"
    site.json("PUT", "/v1/acl/auth-method", method)
    assert not site.accepts(login)

    login = site.login()
    trust_keys(site, site.provider.public_pem())
    assert not site.accepts(login)


def test_new_client_id_revokes_logins_but_new_client_secret_does_not(site: LoginSite) -> None:
    """Rotating the secret is routine, so it must not sign everyone out."""
    login = json.loads(call_back(site, visit_provider(site)).body)
    method = site.provider.oidc_method("staff", REDIRECT)
    for field, survives in (("OIDCClientSecret", True), ("OIDCClientID", False)):
        method["Config"][field] = "changed"
        site.json("PUT", "/v1/acl/auth-method", method)
        assert site.accepts(login) == survives


def test_login_that_races_a_key_removal_is_verified_again(site: LoginSite) -> None:
    """A JWT that was verified just before the removal gets no secret."""
    trust_keys(site, site.provider.public_pem())
    jwt = site.provider.jwt()
    site.provider.rotate()
    rotated = static_method(site.provider.url, site.provider.public_pem())
    race(site, LogIn, SetAuthRecord("ci", "", json.dumps(rotated).encode()))
    assert problem_code(site.try_login(jwt)) == "invalid-credential"


def test_update_is_compared_with_the_rule_it_actually_replaces(site: LoginSite) -> None:
    """An update that looks harmless still revokes if it overwrites a concurrent change."""
    rule = add_rule(site, "guests", "shop")
    login = site.login(groups=["guests"])
    widened = json.dumps(rule | {"Selector": "list.groups is not empty"}).encode()
    race(site, SetAuthRecord, SetAuthRecord("ci", rule["ID"], widened))
    site.json("PUT", f"/v1/acl/binding-rule/{rule['ID']}", rule)
    assert not site.accepts(login)


@pytest.mark.gate
@pytest.mark.parametrize("initial_level", [6])
def test_logins_without_a_subject_are_revoked_too(site: LoginSite) -> None:
    """They're counted separately, and their identities stay because they may be someone else's."""
    logins = [site.login(), site.login(email="lovelace@example.com"), site.login(sub="bob")]
    assert [entry["Subject"] for entry in site.json("GET", "/v1/acl/logins")] == [None]
    site.worker.raise_level()
    assert b"specify the issuer" in site.call("POST", REVOKE, {"Subject": "ada"}).body
    site.login()
    site.login(sub="bob")

    result = site.json("POST", REVOKE, {"Subject": "ada"})

    assert (result["Logins"], result["UnattributedLogins"]) == (2, 1)
    assert list(map(site.accepts, logins)) == [False, False, True]
    assert "lovelace@example.com (ci)" in site.identities()


@pytest.mark.gate
@pytest.mark.parametrize("initial_level", [6])
def test_logins_without_sources_depend_on_every_rule_of_their_method(site: LoginSite) -> None:
    """Level 6 didn't store sources, so deleting a rule revoked nothing."""
    first, second = (add_rule(site, "shop", "shop") for _ in range(2))
    logins = [site.login(), login_with_new_method(site, "scripts", site.provider.url)]
    site.json("DELETE", f"/v1/acl/binding-rule/{first['ID']}")
    site.worker.raise_level()
    assert all(map(site.accepts, logins))
    site.json("DELETE", f"/v1/acl/binding-rule/{second['ID']}")
    assert list(map(site.accepts, logins)) == [False, True]


@pytest.mark.gate
@pytest.mark.parametrize("is_racing", [False, True])
def test_full_identity_evicts_one_batch_of_logins(
    site: LoginSite, monkeypatch: pytest.MonkeyPatch, is_racing: bool
) -> None:
    """The logins closest to expiry stop working, even if a worker has cached them."""
    monkeypatch.setattr(rows, "LOGINS_MAX", 4)
    monkeypatch.setattr(rows, "EVICTION_BATCH", 2)
    kept = [site.login(sub="bob")]
    oldest = [site.login(), site.login()]
    site.json("PUT", "/v1/acl/auth-method", site.provider.jwt_method("ci", MaxTokenTTL="2h"))
    kept += [site.login(), site.login()]
    assert all(map(site.accepts, oldest))
    if is_racing:
        race(site, EvictLogins, EvictLogins(oldest[0]["AccessorID"], limit=4, count=2))
    kept.append(site.login())
    assert not any(map(site.accepts, oldest))
    assert all(map(site.accepts, kept))
