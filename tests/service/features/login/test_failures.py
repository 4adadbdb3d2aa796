"""Failed logins explain themselves, and one client's attempts don't block anyone else."""

import json
import logging
from collections.abc import Callable
from typing import Any

import gevent
import pytest
from gevent.lock import BoundedSemaphore

from service.api import quotas
from service.features.login import provider as providers
from service.features.login.routes import oidc
from tests.support.acl_admin import ACL_ENABLED
from tests.support.api_worker import Worker
from tests.support.identity_provider import IdentityProvider
from tests.support.login_site import LoginSite, call_back, problem_code, visit_provider

PROXY = "10.0.0.1"


@pytest.mark.gate
def test_error_and_log_give_the_cause_method_and_subject(
    site: LoginSite, caplog: pytest.LogCaptureFixture
) -> None:
    """Both include what has been verified, and nothing that the client merely claims."""
    caplog.set_level(logging.INFO, "service.api.monitoring")

    def fail(method: str = "ci", **claims: Any) -> tuple[str, dict[str, str]]:
        caplog.clear()
        detail = json.loads(site.try_login(site.provider.jwt(**claims), method).body)["detail"]
        (line,) = (vars(record)["fields"] for record in caplog.records if "fields" in vars(record))
        assert detail.startswith(line["cause"][:15])
        return detail, {name: value for name, value in line.items() if name.startswith("login_")}

    detail, logged = fail(groups=[], email="ada\n")
    assert detail.endswith('(method "ci", subject "ada", name "ada\\n")')
    assert logged == {"login_method": "ci", "login_subject": "ada", "login_name": "ada\\n"}

    detail, logged = fail(groups=[], email_verified=False)
    assert "email_verified" in detail
    assert logged == {"login_method": "ci", "login_subject": "ada"}

    detail, logged = fail(aud="another-cluster")
    assert "Audience" in detail
    assert logged == {"login_method": "ci"}

    detail, logged = fail("misplaced-secret")
    assert "misplaced-secret" not in detail
    assert logged == {}


def test_jwt_from_another_issuer_is_not_reported_as_an_outage(site: LoginSite) -> None:
    """The JWT is rejected every time, without a request to the provider."""
    site.provider.requested.clear()
    with IdentityProvider() as other:
        for _ in range(2):
            reply = site.try_login(other.jwt())
            assert problem_code(reply) == "invalid-credential"
            assert b"issuer" in reply.body
    assert site.provider.requested == []


@pytest.mark.gate
@pytest.mark.parametrize(
    ("peer", "first", "second", "status"),
    [
        (PROXY, "192.0.2.66", "192.0.2.7", 200),
        (PROXY, "192.0.2.7, 192.0.2.66", "192.0.2.7", 200),
        (PROXY, "192.0.2.66", "192.0.2.7, 192.0.2.66", 429),
        (PROXY, "192.0.2.66", f"junk, {PROXY}, 192.0.2.66", 429),
        (PROXY, "2001:db8::1", "2001:db8::2", 429),
        (PROXY, "2001:db8::1", "2001:db8:1::1", 200),
        ("192.0.2.66", "192.0.2.1", "192.0.2.2", 429),
    ],
)
def test_sign_ins_are_limited_per_client_behind_a_trusted_proxy(
    make_worker: Callable[..., Worker],
    provider: IdentityProvider,
    monkeypatch: pytest.MonkeyPatch,
    *,
    peer: str,
    first: str,
    second: str,
    status: int,
) -> None:
    """A forged X-Forwarded-For neither gains a second slot nor takes someone else's."""
    site = LoginSite(make_worker(**ACL_ENABLED, api_trusted_proxies=PROXY), provider)
    exchange = oidc._exchange
    statuses = []

    def from_peer(environ: dict[str, Any], start_response: Any) -> Any:
        return site.worker.fast(environ | {"REMOTE_ADDR": peer}, start_response)

    def sign_in(forwarded_for: str) -> None:
        body = json.dumps(visit_provider(site)).encode()
        reply = site.worker.call(
            "POST", "/v1/acl/oidc/callback", body, app=from_peer, X_Forwarded_For=forwarded_for
        )
        statuses.append(reply.status)

    def exchange_after_another_sign_in(*arguments: Any) -> Any:
        monkeypatch.setattr(oidc, "_exchange", exchange)
        sign_in(second)
        return exchange(*arguments)

    monkeypatch.setattr(quotas, "WAIT_SECONDS_MAX", 0)
    monkeypatch.setattr(oidc, "_exchange", exchange_after_another_sign_in)
    sign_in(first)
    assert statuses == [status, 200]


def test_sign_in_waits_for_a_free_slot(
    make_worker: Callable[..., Worker], provider: IdentityProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It gets the next slot that's released, and only fails if the wait times out."""
    slots = BoundedSemaphore()
    monkeypatch.setattr(providers, "BoundedSemaphore", lambda _: slots)
    site = LoginSite(make_worker(**ACL_ENABLED), provider)
    body = visit_provider(site)
    with slots:
        with monkeypatch.context() as patch:
            patch.setattr(quotas, "WAIT_SECONDS_MAX", 0)
            assert call_back(site, body).status == 429
        sign_in = gevent.spawn(call_back, site, body)
        site.worker.until(lambda: slots.linkcount() or sign_in.dead)
    assert sign_in.get().status == 200
    assert not slots.locked()
