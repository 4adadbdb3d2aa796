"""Permissions are rechecked during long requests and streams."""

import io
import json
import time
from collections.abc import Callable
from contextlib import closing
from typing import Any

import gevent
import pytest

from service.api.acl import resolver
from service.domain import codec, commands
from service.errors import OutcomeUnknown
from service.ipc import protocol
from service.worker.body import BodyError
from tests.service.api.test_partition_alarm import FUTURE, begin
from tests.support.acl_admin import AclAdmin

MANAGER = 'acl = "write"\noperator = "write"\nagent_prefix "" { policy = "read" }'
SNAPSHOT = "/v1/snapshot"


class TokenToDelete:
    """A token with many permissions, which the test deletes."""

    def __init__(self, acl: AclAdmin) -> None:
        self._acl = acl
        self._token = acl.token(MANAGER)
        self.header = {"X_Consul_Token": self._token["SecretID"]}

    def delete(self) -> None:
        assert self._acl.call("DELETE", f"/v1/acl/token/{self._token['AccessorID']}").status == 200

    def delete_at(self, kind: type, *, lose: str = "") -> None:
        """Delete the token just before the worker proposes the first command of a kind.

        :param lose: "request" or "response": the part of this proposal that gets lost. If the
            response gets lost, the token is deleted after the command.
        """
        client = self._acl.worker.client
        propose = client.propose

        def intercept(command: bytes, *rest: float) -> Any:
            if not isinstance(codec.decode(codec.stamp(command, 1))[1], kind):
                return propose(command, *rest)
            client.propose = propose
            if lose == "response":
                propose(command, *rest)
            self.delete()
            if lose:
                raise OutcomeUnknown("lost")
            return propose(command, *rest)

        client.propose = intercept


@pytest.fixture
def doomed(acl: AclAdmin) -> TokenToDelete:
    return TokenToDelete(acl)


def slowly(worker: Any, meanwhile: Callable[[], None]) -> Callable[..., Any]:
    """Wrap the application, so that something happens while the body of a request arrives."""

    class Body(io.BytesIO):
        def read(self, count: int | None = -1) -> bytes:
            if not self.tell():
                meanwhile()
            return super().read(count)

    return lambda environ, start: worker.fast(
        environ | {"wsgi.input": Body(environ["wsgi.input"].read())}, start
    )


@pytest.mark.parametrize(
    ("method", "uri", "body"),
    [
        ("PUT", SNAPSHOT, b""),
        ("POST", "/v1/cluster/acl", b'{"enabled": false}'),
        ("POST", "/v1/cluster/members", b'{"name": "n2", "address": "http://127.0.0.1:1"}'),
        ("PUT", "/v1/operator/autopilot/configuration", b"{}"),
        ("PUT", "/v1/acl/token", b"{}"),
    ],
)
def test_token_deleted_during_an_upload_stops_the_request(
    acl: AclAdmin, doomed: TokenToDelete, method: str, uri: str, body: bytes
) -> None:
    body = body or acl.call("GET", SNAPSHOT).body
    worker = acl.worker

    def delete() -> None:
        doomed.delete()
        worker.agent.frames.clear()

    reply = worker.call(method, uri, body, app=slowly(worker, delete), **doomed.header)
    assert (reply.status, reply.headers["X-Kvorum-Outcome"]) == (403, "rejected")
    assert not worker.agent.received(protocol.MembersRequest)
    proposed = [
        command for frame in worker.agent.received(protocol.Propose) for command in frame.commands
    ]
    kinds = {type(codec.decode(codec.stamp(command, 1))[1]) for command in proposed}
    assert kinds <= {commands.RestoreAbandon}


def test_acl_enabled_during_an_upload_requires_a_token(worker: Any) -> None:
    archive = worker.call("GET", SNAPSHOT).body
    worker.put("a")
    on = protocol.Configured({"acl_enabled": True, "acl_default_policy": "deny"})
    app = slowly(worker, lambda: worker.client.on_configured(on))
    assert worker.call("PUT", SNAPSHOT, archive, app=app).status == 403
    assert worker.reader.get(b"a").row is not None


@pytest.mark.parametrize(
    ("kind", "lose", "status"),
    [
        (commands.RestorePart, "", 403),
        (commands.RestoreCommit, "request", 500),
        (commands.RestoreCommit, "response", 200),
    ],
)
def test_token_deleted_during_a_restore_stops_it(
    acl: AclAdmin, doomed: TokenToDelete, kind: type, lose: str, status: int
) -> None:
    """The restore only succeeds if it finished before the deletion, and reports which happened."""
    archive = acl.call("GET", SNAPSHOT).body
    acl.put("/v1/kv/later", b"v")
    doomed.delete_at(kind, lose=lose)
    assert acl.worker.call("PUT", SNAPSHOT, archive, **doomed.header).status == status
    assert acl.get("/v1/kv/later")[0] == (404 if status == 200 else 200)


def test_deleted_token_cannot_create_another_in_a_race(
    acl: AclAdmin, doomed: TokenToDelete
) -> None:
    doomed.delete_at(commands.AclChange)
    assert acl.worker.call("PUT", "/v1/acl/token", b"{}", **doomed.header).status == 403


def test_lagging_node_checks_the_backup_token_after_the_barrier(
    acl: AclAdmin, doomed: TokenToDelete
) -> None:
    client = acl.worker.client
    barrier = client.barrier

    def catch_up(**options: Any) -> Any:
        client.barrier = barrier
        doomed.delete()
        return barrier(**options)

    client.barrier = catch_up
    assert acl.worker.call("GET", SNAPSHOT, **doomed.header).status == 403


def test_download_is_aborted_when_its_token_is_deleted(
    acl: AclAdmin, doomed: TokenToDelete
) -> None:
    """The client can't mistake the part that it has received for a complete backup."""
    with closing(acl.worker.open("GET", SNAPSHOT, **doomed.header)) as pieces:
        next(pieces)
        doomed.delete()
        with pytest.raises(BodyError):
            next(pieces)


@pytest.mark.parametrize("lines", [0, 1])
def test_log_stream_ends_when_its_token_is_deleted(
    acl: AclAdmin, doomed: TokenToDelete, lines: int
) -> None:
    """The stream sends no further line, and also ends while it is idle."""
    with closing(acl.worker.open("GET", "/v1/agent/monitor", **doomed.header)) as pieces:
        next(pieces)
        doomed.delete()
        for _ in range(lines):
            acl.worker.agent.send(protocol.Logged(30, 1, "raft", "secret"))
        with gevent.Timeout(60):
            assert next(pieces, None) is None


def test_blocking_query_hides_token_secrets_if_acl_write_is_revoked_while_it_waits(
    acl: AclAdmin,
) -> None:
    token = acl.token('acl = "write"')
    uri = f"/v1/acl/token/{acl.first['AccessorID']}?{FUTURE}"
    job = begin(acl.worker, uri, X_Consul_Token=token["SecretID"])
    weaker = {"Name": "p", "Rules": 'acl = "read"'}
    assert acl.put(f"/v1/acl/policy/{token['Policies'][0]['ID']}", weaker)[0] == 200
    acl.worker.fast.on_disconnect(job)
    assert json.loads(job.get(timeout=30).body)["SecretID"] == "<hidden>"


def test_query_is_refused_if_its_token_expires_while_waiting(
    acl: AclAdmin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The query is denied even though the state hasn't changed."""
    wanted = {"Policies": acl.first["Policies"], "ExpirationTTL": "1h"}
    secret = json.loads(acl.put("/v1/acl/token", wanted)[1])["SecretID"]
    job = begin(acl.worker, f"/v1/kv/?keys&{FUTURE}", X_Consul_Token=secret)
    later = time.time_ns() + 2 * 3600 * 10**9
    monkeypatch.setattr(f"{resolver.__name__}.time.time_ns", lambda: later)
    acl.worker.fast.on_disconnect(job)
    assert job.get(timeout=30).status == 403
