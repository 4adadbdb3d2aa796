"""Isolation between teams for sessions, protection rules, and ACL changes."""

import json
from typing import Any
from uuid import uuid4

import gevent
import pytest

from service.api.sessions import ownership
from tests.support.acl_admin import AclAdmin
from tests.support.simulated_fleet import Fleet

SESSIONS = 'session_prefix "" { policy = "write" }'
USES = ("renew", "acquire", "transaction", "destroy")


def team(acl: AclAdmin, prefix: str, more: str = SESSIONS) -> str:
    """Create a token for a team's prefix and a shared prefix, and return its secret."""
    rules = [f'key_prefix "{name}" {{ policy = "write" }}' for name in (prefix, "common/")]
    return str(acl.token("\n".join([*rules, more]), uuid4().hex)["SecretID"])


def new_session(acl: AclAdmin, token: str) -> str:
    """Create a session, and return its id."""
    return str(json.loads(acl.put("/v1/session/create", {"Behavior": "delete"}, token)[1])["ID"])


def permitted_uses(acl: AclAdmin, session: str, token: str, key: str) -> tuple[str, ...]:
    """Try every session operation and return those that were allowed."""
    requests: list[tuple[str, Any]] = [
        (f"/v1/session/renew/{session}", b""),
        (f"/v1/kv/{key}?acquire={session}", b""),
        ("/v1/txn", [{"KV": {"Verb": "lock", "Key": key, "Session": session}}]),
        (f"/v1/session/destroy/{session}", b""),
    ]
    replies = [acl.call("PUT", uri, body, token) for uri, body in requests]
    assert all(reply.status == 200 or "X-Kvorum-Denied" in reply.headers for reply in replies)
    return tuple(use for use, reply in zip(USES, replies, strict=True) if reply.status == 200)


@pytest.mark.gate
@pytest.mark.parametrize("holds_key", [True, False])
@pytest.mark.parametrize("is_replaced", [True, False])
def test_only_its_team_can_use_a_session(acl: AclAdmin, holds_key: bool, is_replaced: bool) -> None:
    """This holds after the creating token is deleted, and for any spelling of the session ID."""
    shop, blog = team(acl, "shop/"), team(acl, "blog/")
    session = new_session(acl, shop)
    if holds_key:
        assert acl.put(f"/v1/kv/shop/leader?acquire={session}", token=shop) == (200, "true")
    if is_replaced:
        accessor = json.loads(acl.get("/v1/acl/token/self", shop)[1])["AccessorID"]
        assert acl.call("DELETE", f"/v1/acl/token/{accessor}").status == 200
        shop = team(acl, "shop/")
    for spelling in (session, session.upper(), "----" + session.replace("-", "")):
        assert permitted_uses(acl, spelling, blog, "blog/lock") == ()
    assert permitted_uses(acl, session, shop, "shop/lock") == USES


def test_keys_protect_a_session_without_a_recorded_creator(acl: AclAdmin) -> None:
    """Sessions created before 1.3 have no recorded creator but must remain usable."""
    shop, blog = team(acl, "shop/"), team(acl, "blog/")
    holder, waiter = new_session(acl, shop), new_session(acl, shop)
    acl.put(f"/v1/kv/shop/leader?acquire={holder}", token=shop)
    acl.worker.agent.machine._connection.execute("DELETE FROM session_creators")
    assert permitted_uses(acl, holder, blog, "blog/lock") == ()
    assert permitted_uses(acl, holder, shop, "shop/a") == USES
    assert permitted_uses(acl, waiter, shop, "shop/b") == USES


@pytest.mark.parametrize(
    "fields",
    [
        {"Name": "<" * 200},
        {"NodeChecks": ["serfHealth"] * 200},
        {"ServiceChecks": [{"ID": "serfHealth", "Namespace": "n" * 2_000}]},
    ],
)
def test_no_field_makes_a_session_large(acl: AclAdmin, fields: dict[str, Any]) -> None:
    status, text = acl.put("/v1/session/create", fields)
    assert (status, "at most 1024" in text) == (413, True)
    assert acl.get("/v1/session/list") == (200, "[]")


def test_a_token_gets_a_share_of_the_sessions(
    acl: AclAdmin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Concurrent requests can't exceed the quota, and destroying a session frees a slot."""
    monkeypatch.setattr(ownership, "SESSIONS_MAX", 8)
    shop, blog = team(acl, "shop/"), team(acl, "blog/")
    first = new_session(acl, shop)
    rush = [gevent.spawn(acl.put, "/v1/session/create", token=shop) for _ in range(20)]
    statuses = [request.get()[0] for request in rush]
    statuses += [acl.put("/v1/session/create", token=shop)[0] for _ in range(5)]
    assert (statuses.count(200), statuses.count(429)) == (5, 20)
    acl.put(f"/v1/session/destroy/{first}", token=shop)
    assert new_session(acl, shop)
    assert new_session(acl, blog)


@pytest.mark.gate
def test_an_operator_protects_only_its_own_prefixes(acl: AclAdmin) -> None:
    """Permission on one prefix doesn't allow protecting or unprotecting another team's keys."""
    Fleet(acl.worker, acl.secret)  # responds to instance queries
    blog = team(acl, "blog/prod/", 'operator = "write"')

    def change(method: str, prefix: str, token: str) -> int:
        body = {"Steps": ["1"]} if method == "PUT" else b""
        return int(acl.call(method, f"/v1/protection/{prefix}", body, token).status)

    assert change("PUT", "shop/", acl.secret) == 200
    for prefix, status in (("shop/", 403), ("blog/", 403), ("blog/prod/", 200)):
        assert change("PUT", prefix, blog) == change("DELETE", prefix, blog) == status


@pytest.mark.gate
@pytest.mark.parametrize("managers", [1, 20])
def test_concurrent_changes_of_the_acl_all_succeed(acl: AclAdmin, managers: int) -> None:
    """Changes by one token are serialized, and conflicts between tokens are retried."""
    tokens = [team(acl, "own/", 'acl = "write"') for _ in range(managers)] * (40 // managers)
    rush = [gevent.spawn(acl.put, "/v1/acl/token", {}, token) for token in tokens]
    assert {request.get()[0] for request in rush} == {200}
