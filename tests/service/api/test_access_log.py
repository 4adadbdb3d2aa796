"""The access log records reads and denials, with a separate rate limit for each client."""

import logging
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import gevent
import pytest

from service.api.monitoring import access_log
from service.api.services import services
from service.errors import SettingsInvalid
from service.ipc.protocol import Configured
from service.settings import load
from tests.support.acl_admin import ACL_ENABLED, AclAdmin

VALUE = "zq7hidden"


class AuditedWorker:
    """A worker with the access log on, and a token that may write ``shop/``."""

    def __init__(self, worker: Any, caplog: pytest.LogCaptureFixture) -> None:
        self.acl = AclAdmin(worker)
        self.acl.put("/v1/kv/shop/a", VALUE.encode())
        token = self.acl.token('key_prefix "shop/" { policy = "write" }')
        self.secret, self.accessor = token["SecretID"], token["AccessorID"]
        self.log = services(worker.app).access_log
        self._caplog = caplog
        caplog.set_level(logging.INFO)

    def lines(self, *names: str) -> list[tuple[Any, ...]]:
        """Return selected fields of new log lines, checking that they leak no value or secret."""
        lines = [vars(line) for line in self._caplog.records if line.name == access_log.__name__]
        self._caplog.clear()
        assert VALUE not in str(lines)
        assert self.secret not in str(lines)
        return [tuple(map(line["fields"].get, names)) for line in lines]


@pytest.fixture
def audited(make_worker: Callable[..., Any], caplog: pytest.LogCaptureFixture) -> AuditedWorker:
    return AuditedWorker(make_worker(**ACL_ENABLED, access_log="true"), caplog)


def from_address(address: str, request: Callable[..., Any], *arguments: Any) -> Any:
    """Send a request from a greenlet with an address, as the web server does."""
    greenlet = gevent.Greenlet(request, *arguments)
    greenlet.client = address
    greenlet.start()
    return greenlet.get()


@pytest.mark.gate
def test_each_way_to_read_is_logged_once_in_a_period(audited: AuditedWorker) -> None:
    plan = {"Prefix": "shop/", "Keys": [{"Key": "shop/a", "New": "MQ=="}], "DryRun": True}
    for method, uri, body, subject in [
        ("GET", f"/v1/kv/shop/a?token={audited.secret}", b"", "shop/a"),
        ("GET", f"/v1/kv/shop/a&token={audited.secret}", b"", "shop/a%26token%3D"),
        ("GET", "/v1/kv/shop/%C3%A4", b"", "shop/%C3%A4"),
        ("GET", "/v1/kv/shop/?recurse", b"", "shop/"),
        ("GET", "/v1/history/shop/a", b"", "GET /v1/history/shop/a"),
        ("GET", "/v1/changes?%70refix=shop/", b"", "shop/"),
        ("GET", f"/v1/ui/search?q={VALUE}&values&prefix=shop/", b"", "shop/"),
        ("PUT", "/v1/txn", [{"KV": {"Verb": "get-tree", "Key": "shop/"}}], "shop/"),
        ("POST", "/v1/rollouts", plan, "shop/"),
        ("POST", "/v1/rollback", {"Key": "shop/a", "To": 2, "DryRun": True}, "shop/a"),
    ]:
        for _ in range(2):
            reply = audited.acl.call(method, uri, body, audited.secret)
            assert reply.status in {200, 404}, reply
        [(*who, key, prefix, route)] = audited.lines(
            "event", "accessor", "identity", "key", "prefix", "route"
        )
        assert (who, key or prefix or route) == (["read", audited.accessor, "t"], subject)
    audited.acl.get("/v1/kv/salaries/?recurse", audited.secret)
    audited.acl.put("/v1/kv/shop/b", b"1", audited.secret)
    assert audited.lines("outcome", "prefix") == [("filtered", "salaries/")]


@pytest.mark.gate
def test_the_cache_hides_no_reader(audited: AuditedWorker) -> None:
    """Cache hits are logged too, once per address and period."""
    worker = audited.acl.worker
    head = b"GET /v1/kv/shop/a HTTP/1.1\r\nHost: x\r\nX-Consul-Token: " + audited.secret.encode()
    variables = {"HTTP_X_CONSUL_TOKEN": audited.secret}

    def is_cached() -> bool:
        found = worker.fast.lookup_cached(head)
        if not hasattr(found, "status"):
            worker.fast.fast("GET", "/v1/kv/shop/a", variables, b"", found)
        return hasattr(found, "status")

    for _period in range(2):
        for address in ("10.0.0.1", "10.0.0.2"):
            caller = SimpleNamespace(client=address, since=0, respond=lambda *_: None)
            assert worker.fast.handle_raw(head + b"\r\n\r\n", caller) is None
            assert [from_address(address, is_cached) for _ in range(4)][-1]
            assert worker.fast.handle_raw(head + b"\r\n\r\n", caller) is not None
            assert audited.lines("address", "key") == [(address, "shop/a")]
        audited.log.end_period()


def test_no_client_crowds_another_out(
    audited: AuditedWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Neither other clients nor a token's own reads can suppress the logging of its denials."""
    for name in ("TOKEN_LINES_MAX", "ADDRESS_LINES_MAX", "ADDRESSES_MAX"):
        monkeypatch.setattr(access_log, name, 2)
    for number in range(5):
        audited.acl.get(f"/v1/kv/shop/{number}", audited.secret)
        for address in ("10.0.0.1", f"10.0.1.{number}"):
            from_address(address, audited.acl.get, f"/v1/kv/{number}" + "k" * 7_000, "")
    noise = audited.lines("route", "key")
    assert len(noise) == 7
    assert len(str(noise)) < 7_000
    from_address("10.0.0.1", audited.acl.get, "/v1/kv/payroll", audited.secret)
    assert audited.lines("event", "key") == [("refused", "payroll")]
    audited.log.end_period()
    dropped = {audited.accessor: 3, "10.0.0.1": 3, "any other address": 2}
    assert dict(audited.lines("client", "count")) == dropped


def test_without_the_setting_only_denials_are_logged(audited: AuditedWorker) -> None:
    for is_on, events in ((False, ["refused"]), (True, ["login", "read"])):
        audited.acl.worker.client.on_configured(Configured({"access_log": is_on}))
        audited.log.record_login({}, "login", audited.accessor)
        audited.acl.get("/v1/kv/shop/a", audited.secret)
        audited.acl.get("/v1/kv/payroll", audited.secret)
        assert [event for (event,) in audited.lines("event")] == events


def test_a_log_level_that_hides_the_access_log_is_refused() -> None:
    """An operator would otherwise rely on a log that stays empty."""
    with pytest.raises(SettingsInvalid, match="requires log_level info or debug"):
        load({"KVORUM_ACCESS_LOG": "true", "KVORUM_LOG_LEVEL": "warning"})
