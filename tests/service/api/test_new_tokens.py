"""A node only calls a token unknown after it has caught up with the leader."""

import re
from typing import Any
from unittest import mock
from uuid import uuid4

import gevent
import pytest

from service.ipc import protocol
from service.ipc.waiting import IN_FLIGHT_BARRIERS_MAX
from tests.support.acl_admin import AclAdmin

SECRET = "0b6f3c1e-7a52-4d0e-9c1b-5e8d2f4a6b70"


@pytest.mark.parametrize(
    "target",
    ["kv/a?stale", "kv/?keys&stale", "kv/a?stale&index=1", "scan?stale", "acl/token/self?stale"],
)
def test_stale_read_accepts_a_token_that_arrives_with_the_barrier(
    acl: AclAdmin, monkeypatch: pytest.MonkeyPatch, target: str
) -> None:
    acl.put("/v1/kv/a", b"v")

    def catch_up(timeout: float, **options: Any) -> tuple[int, int]:
        monkeypatch.undo()
        acl.put("/v1/acl/token", {"SecretID": SECRET, "Policies": [{"Name": "global-management"}]})
        passed: tuple[int, int] = acl.worker.client.barrier(timeout, **options)
        return passed

    monkeypatch.setattr(acl.worker.client, "barrier", catch_up)
    assert acl.get(f"/v1/{target}", SECRET)[0] == 200
    assert acl.get(f"/v1/{target}", str(uuid4()))[0] == 403


@pytest.mark.gate
@pytest.mark.parametrize("leader_known", [True, False])
def test_no_route_denies_a_token_that_it_cannot_check(acl: AclAdmin, leader_known: bool) -> None:
    worker = acl.worker
    acl.put("/v1/kv/a", b"v")
    worker.agent.failing = "no-leader"
    worker.agent.update_state(leader_known=leader_known, leading=False)
    worker.until(lambda: not worker.client.node_state.leading)

    for rule in worker.app.url_map.iter_rules():
        path = re.sub("<.*?>", "a", rule.rule)
        for method in rule.methods or ():
            for query in ("stale&prefix=a/", "consistency=available&prefix=a/", "recurse", ""):
                reply = acl.call(method, f"{path}?{query}", token=SECRET)
                assert reply.headers.get("X-Kvorum-Denied") != "unknown-token", (method, path)
    assert acl.get("/v1/kv/a?stale", SECRET) == (500, "No cluster leader")
    assert acl.get("/v1/kv/a?stale&raw") == (200, "v")
    assert acl.get("/v1/kv/a?stale", token="")[0] == 403


@pytest.mark.gate
def test_invalid_tokens_share_their_barriers(acl: AclAdmin) -> None:
    """The reads that miss the in-flight barriers all share the next one."""
    agent, client = acl.worker.agent, acl.worker.client
    agent.frames.clear()
    # Each response makes room for another barrier, so withhold them until every read is waiting.
    agent.mute = True
    with mock.patch.object(client, "begin_barrier", wraps=client.begin_barrier) as begin_barrier:
        reads = [gevent.spawn(acl.get, "/v1/kv/a?stale", str(uuid4())) for _ in range(200)]
        acl.worker.until(lambda: begin_barrier.call_count == len(reads))

    agent.mute = False
    machine = agent.machine
    for barrier in agent.received(protocol.Barrier):
        agent.send(protocol.BarrierPassed(barrier.id, machine.applied_index, machine.generation))
    assert {read.get() for read in reads} == {(403, "ACL not found")}
    assert 1 <= len(agent.received(protocol.Barrier)) <= IN_FLIGHT_BARRIERS_MAX + 1
