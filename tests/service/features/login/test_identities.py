"""The lifecycle of login identities and their secrets, including restores."""

import asyncio
import logging
import time
from collections.abc import Callable
from unittest import mock

import pytest

from service.domain import codec, rollouts
from service.domain.acl.login import LogIn, SetAuthRecord
from service.domain.commands import Command
from service.domain.origin import Origin
from service.features.login import rows, tasks
from tests.support.acl_admin import ACL_ENABLED
from tests.support.api_worker import Worker
from tests.support.identity_provider import IdentityProvider
from tests.support.login_site import LoginSite, problem_code
from tests.support.reporting import Agents


def apply(site: LoginSite, command: Command) -> bytes:
    """Apply a command without a request."""
    return site.worker.agent.apply(codec.stamp(codec.encode(command), int(time.time() * 1000)))


def reap(site: LoginSite) -> None:
    """Run the leader's task once."""
    context = mock.Mock(read=lambda query: site.worker.reader.tables(query)[0])
    context.propose = mock.AsyncMock(side_effect=lambda command: [apply(site, command)])
    asyncio.run(tasks.reap(context))


def in_two_hours() -> mock._patch:
    """Move the clock beyond the lifetime of a login."""
    return mock.patch("time.time_ns", return_value=time.time_ns() + 7_200 * 10**9)


def test_login_and_expiry_disturb_no_other_client(site: LoginSite) -> None:
    """They don't wake watchers, advance the ACL index, or add history. The accessor is reused."""
    before = site.worker.reader.versions()[1], site.json("GET", "/v1/changes")
    with mock.patch.object(site.worker.agent, "announce") as announce:
        first = site.login()
        reap(site)
        assert site.accepts(first)
        with in_two_hours():
            assert not site.accepts(first)
            assert site.put("/v1/kv/shop/a", b"2", first["SecretID"])[0] == 403
            reap(site)
        assert site.identities() == []
        assert site.login()["AccessorID"] == first["AccessorID"]
    announce.assert_not_called()
    assert (site.worker.reader.versions()[1], site.json("GET", "/v1/changes")) == before


def test_identity_stays_for_its_rollout(site: LoginSite) -> None:
    """A rollout outlives its pipeline's secret and still shows the verified name."""
    origin = Origin(site.login()["AccessorID"])
    keys = [rollouts.NewValue(b"a", b"2")]
    chosen = [rollouts.Instance("web", [])]
    apply(
        site,
        rollouts.StartRollout(b"shop/", keys, ["1"], 1_000, chosen=chosen, total=1, origin=origin),
    )
    id_ = site.worker.agent.machine.data_index
    with in_two_hours():
        reap(site)
        assert site.identities() == ["ada@example.com (ci)"]
        apply(site, rollouts.EndRollout(id_, aborts=True))
        reap(site)
    assert site.identities() == []
    assert site.json("GET", f"/v1/rollouts/{id_}")["StartedBy"]["AuthMethod"] == "ci"


@pytest.mark.gate
def test_new_identity_can_end_the_reports_of_a_revoked_one(site: LoginSite) -> None:
    """The old identity stays long enough for that, and no other subject can act for it."""
    agents = Agents(site.worker)
    old = site.login()
    agents.token = old["SecretID"]
    agents.report("web", Prefixes=["shop/"])
    site.json("PUT", "/v1/acl/role", {"Name": "store", "Policies": [{"Name": "shop"}]})
    (rule,) = site.json("GET", "/v1/acl/binding-rules?authmethod=ci")
    site.json("PUT", f"/v1/acl/binding-rule/{rule['ID']}", rule | {"BindName": "store"})
    reap(site)

    goodbye = {"Prefixes": ["shop/"], "Goodbye": True, "Owner": old["AccessorID"]}
    for agents.token in (site.secret, site.login(sub="bob")["SecretID"]):
        assert agents.send("web", 2, **goodbye)[0] == 403
    agents.token = site.login()["SecretID"]
    agents.report("web", 2, **goodbye)
    agents.wait(40)
    assert agents.states("prefix=shop/") == {}
    with in_two_hours():
        reap(site)
    assert site.identities() == []


@pytest.mark.gate
def test_each_revocation_reaches_exactly_its_secrets(site: LoginSite) -> None:
    """Logout revokes one secret. Deleting an identity or method permanently revokes all of them."""
    logins = [site.login(), site.login(), site.login(sub="bob")]
    assert all(map(site.accepts, logins))
    site.json("POST", "/v1/acl/logout", token=logins[0]["SecretID"])
    assert site.put("/v1/kv/shop/a", b"2", logins[0]["SecretID"])[0] == 403
    assert list(map(site.accepts, logins)) == [False, True, True]
    site.json("DELETE", f"/v1/acl/token/{logins[0]['AccessorID']}")
    site.login()
    site.json("DELETE", "/v1/acl/auth-method/staff")
    assert list(map(site.accepts, logins)) == [False, False, True]
    site.json("DELETE", "/v1/acl/auth-method/ci")
    assert not site.accepts(logins[2])
    assert site.identities() == site.json("GET", "/v1/acl/binding-rules") == []
    assert site.call("POST", "/v1/acl/logout").status == 403


def test_rule_that_is_deleted_during_a_login_grants_nothing(site: LoginSite) -> None:
    """The state machine rejects a command that was prepared under outdated rules."""
    (rule,) = site.json("GET", "/v1/acl/binding-rules?authmethod=ci")
    deletion = SetAuthRecord("ci", rule["ID"], None)
    site.worker.agent.on_command = lambda sent: isinstance(sent, LogIn) and apply(site, deletion)
    assert problem_code(site.try_login(site.provider.jwt())) == "no-matching-rule"


@pytest.mark.gate
def test_limits_stop_only_their_identity(site: LoginSite, monkeypatch: pytest.MonkeyPatch) -> None:
    """Too many logouts or identities get status 429."""
    monkeypatch.setattr(rows, "IDENTITIES_MAX", 2)
    monkeypatch.setattr("service.features.login.logins.monotonic", lambda: 0.0)
    logins = [site.login() for _ in range(11)] + [site.login(sub="bob")]
    assert problem_code(site.try_login(site.provider.jwt(sub="third"))) == "too-many-logins"
    logouts = [site.call("POST", "/v1/acl/logout", token=login["SecretID"]) for login in logins]
    assert [reply.status for reply in logouts] == [200] * 10 + [429, 200]


@pytest.mark.gate
def test_backup_has_everything_but_the_logins(site: LoginSite) -> None:
    """Methods, rules, identities and verified names return, and clients can log in again."""
    login = site.login()
    site.json("PUT", "/v1/kv/shop/a", b"2", login["SecretID"])
    saved = site.call("GET", "/v1/snapshot?format=kvorum")
    assert "X-Kvorum-Left-Out" not in saved.headers
    site.json("DELETE", "/v1/acl/auth-method/ci")
    restored = site.call("PUT", "/v1/snapshot", saved.body)
    assert (restored.status, restored.headers.get("X-Kvorum-Skipped")) == (200, None)
    assert site.identities() == [login["Description"]]
    revisions = site.json("GET", "/v1/history/shop/a")["revisions"]
    assert [revision["Actor"].get("AuthMethod") for revision in revisions] == ["ci", None]
    again = site.login()
    assert again["AccessorID"] == login["AccessorID"]
    assert (site.accepts(login), site.accepts(again)) == (False, True)


def test_a_snapshot_cannot_add_methods_and_keep_the_tokens(site: LoginSite) -> None:
    """With ACLs disabled, anyone could restore one, and then log in to read the tokens' secrets."""
    with mock.patch("service.features.backup.acl.pack", return_value=[]):
        saved = site.call("GET", "/v1/snapshot?format=kvorum")
    restored = site.call("PUT", "/v1/snapshot", saved.body)
    assert restored.status == 500
    assert b"auth methods, but no ACL tokens" in restored.body


@pytest.mark.gate
@pytest.mark.parametrize(("secrets", "format_"), [("shown", "consul"), ("hashed", "kvorum")])
def test_archive_without_methods_keeps_them(
    make_worker: Callable[..., Worker], provider: IdentityProvider, secrets: str, format_: str
) -> None:
    """Consul-format snapshots and those without secrets omit methods. Logins are still revoked."""
    site = LoginSite(make_worker(**ACL_ENABLED, acl_secrets=secrets), provider)
    login = site.login()
    saved = site.call("GET", f"/v1/snapshot?format={format_}")
    site.json("DELETE", "/v1/acl/auth-method/staff")
    assert site.accepts(login)
    restored = site.call("PUT", "/v1/snapshot", saved.body)
    assert (restored.status, restored.headers.get("X-Kvorum-Skipped")) == (200, None)
    assert not site.accepts(login)
    assert [method["Name"] for method in site.json("GET", "/v1/acl/auth-methods")] == ["ci"]
    assert site.accepts(site.login())


@pytest.mark.gate
def test_access_log_names_verified_identities(
    make_worker: Callable[..., Worker], provider: IdentityProvider, caplog: pytest.LogCaptureFixture
) -> None:
    """Logins, reads, logouts, and denials each get one line, subject to the log's rate limits."""
    site = LoginSite(make_worker(**ACL_ENABLED, access_log="true"), provider)
    caplog.set_level(logging.INFO, "service.api.monitoring")
    caplog.clear()
    login = site.login()
    assert site.accepts(login)
    site.json("POST", "/v1/acl/logout", token=login["SecretID"])
    site.try_login(provider.jwt(aud="other"))
    lines = [vars(record)["fields"] for record in caplog.records]
    assert [(line["event"], line["outcome"], line.get("method")) for line in lines] == [
        ("login", "allowed", "ci"),
        ("read", "allowed", "ci"),
        ("logout", "allowed", "ci"),
        ("refused", "invalid-credential", None),
    ]
