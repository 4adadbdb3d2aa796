"""What a valid certificate allows a node to do if it isn't a current member."""

import asyncio
import threading
from datetime import timedelta
from pathlib import Path
from typing import Any
from unittest import mock

import msgspec
import pytest

from raft.core.membership import Remove
from raft.core.messages import Heartbeat
from raft.testing.servers import until
from raft.transport.codec import encode
from raft.transport.dialer import Dialer
from raft.transport.http_client import HttpClient
from raft.transport.http_response import Origin
from raft.transport.http_server import HttpServer
from raft.transport.security import Credential
from service.agent.integrity import repair, state_comparison
from service.agent.membership import discovery, trust
from service.agent.membership import members as membership
from service.certificates import authority
from service.features.ui import status_poller
from service.ipc import membership as ask
from service.store.machine import KvMachine
from tests.support.agent.agent_cluster import (
    SECONDS,
    AgentCluster,
    Node,
    RoguePeer,
    wait_until_settled,
)
from tests.support.agent.membership_cluster import make_member_requests

pytestmark = pytest.mark.slow

MESSAGES = "/raft/v1/messages"
SNAPSHOT = "/raft/v1/snapshot"
FORGED_TERM = 1_000_000


def forged(node: Node) -> bytes:
    """Forge a heartbeat from an unknown leader."""
    assert node.context is not None
    heartbeat = Heartbeat("unknown", node.server.node_id, FORGED_TERM, 0, 1, 0)
    return encode(node.context.cluster_id, [heartbeat])


async def lead(node: Node) -> None:
    """Make a node the leader."""
    async with asyncio.timeout(SECONDS):
        while not node.server.leads:
            await node.requests._members_handler(ask.encode(ask.Transfer(node.flags["name"])))


async def liar(node: Node, response: dict[str, Any]) -> HttpServer:
    """Impersonate a stopped node, using its address and key to serve forged member lists."""
    server = HttpServer(node.address, security=RoguePeer(node.flags).security)
    server.add_sync_route(membership.PATH, lambda *_: (200, msgspec.json.encode(response)))
    await server.start()
    return server


def damage(node: Node, pattern: str) -> None:
    """Overwrite files of a stopped node."""
    for path in Path(node.flags["data_dir"]).glob(pattern):
        path.write_bytes(b"junk" * 4096)


async def test_removed_member_loses_all_access_to_its_peers(cluster: AgentCluster) -> None:
    """This holds even with a renewed certificate, or against a peer that restarted in isolation."""
    a, b, c = await cluster.form("a", "b", "c")
    former = RoguePeer(c.flags)
    dialer = Dialer(RoguePeer(c.flags).security)
    still_open = HttpClient(a.address, SECONDS, dialer)
    assert (await still_open.call(MESSAGES, b"", SECONDS))[0] == 400
    assert "the key of c is revoked" in (await a.operate(ask.Remove("c")))["notice"]
    await a.catch_up()
    await b.catch_up()
    assert await still_open.call(MESSAGES, b"", SECONDS) == (
        403,
        b"an operator has removed c, so its key is revoked",
    )
    await still_open.close()
    await dialer.stop()
    for path in (MESSAGES, SNAPSHOT, status_poller.PATH, state_comparison.PATH):
        assert (await former.call(a.address, path, forged(a)))[0] == 403
    assert a.context is not None
    announcement = discovery.Announcement(a.context.cluster_id, "x", "x", "x:1")
    assert (await former.call(a.address, discovery.PATH, ask.encode(announcement)))[0] == 403
    assert (await former.call(a.address, "/kvorum/v1/hello", b"x" * 20_000))[0] == 403
    for stale in (False, True):
        _, listed = await former.ask(a, ask.Members(stale))
        assert set(listed) == {"cluster_id", "committed", "members"}
        assert set(listed["members"][0]) == {"id", "name", "address", "suffrage", "leader"}
    for operation in (ask.Remove("b"), ask.Health(), ask.Add("c", c.address, replaces="b")):
        assert (await former.ask(a, operation))[0] == 403
    await until(lambda: "was removed" in c.waits_for, "c notices its removal")
    again = await cluster.wipe(c, initial_cluster="", join=a.address)
    await until(lambda: "its key is revoked" in again.waits_for, "c is refused")

    await asyncio.gather(again.stop(), a.stop(), b.stop())
    a = cluster.start(a.flags)
    await until(lambda: a.context and a.context.running, "a runs")
    for holder in (former, *(RoguePeer(cluster.certificate(name, "new")) for name in "cx")):
        assert (await holder.call(a.address, MESSAGES, forged(a)))[0] == 403
    assert a.server.status().term < FORGED_TERM


async def test_removed_name_can_be_admitted_with_a_new_key(
    cluster: AgentCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The removed machine's key stays revoked."""
    a, b = await cluster.form("a", "b")
    await lead(b)
    await a.operate(ask.Remove("b"))
    new = cluster.start(cluster.certificate("b", "new"), name="b", join=a.address)
    await until(lambda: "revoked" in new.waits_for, "the new machine is refused")
    await a.operate(ask.Add("b", new.address))
    await wait_until_settled(new)
    assert not await RoguePeer(b.flags).is_member_at(a)
    later = authority.now() + timedelta(minutes=1)
    monkeypatch.setattr(authority, "now", lambda: later)
    assert await RoguePeer(cluster.certificate("b", "renewed")).is_member_at(a)


async def test_learner_refuses_messages_from_replaced_members_and_unknown_peers(
    cluster: AgentCluster,
) -> None:
    """Removal by autopilot doesn't revoke the learner's key."""
    [a] = await cluster.form("a")
    b = await cluster.join("b", a)
    c = cluster.start(cluster.certificate("c"), name="c", join=a.address, join_as="by-hand")
    done = await a.operate(ask.Add("c", c.address, replaces="b"))
    assert "the key of b is revoked" in done["notice"]
    await wait_until_settled(c)
    await a.operate(ask.Demote("c"))
    await c.catch_up()
    for holder in (RoguePeer(b.flags), RoguePeer(cluster.certificate("spare"))):
        assert (await holder.call(c.address, MESSAGES, forged(c)))[0] == 403
    await a.server.change(Remove(c.server.node_id), SECONDS)  # as autopilot does
    await wait_until_settled(await cluster.wipe(c, join_as="voter"))


async def test_tls_key_shared_by_all_members_is_never_revoked(cluster: AgentCluster) -> None:
    """The shared key authorizes joining, but other certificates from the same CA don't."""
    shared = cluster.certificate("all") | {"peer_tls_shared": "true", "acl_enabled": "true"}
    a = await wait_until_settled(cluster.start(shared, name="a"))
    b = await wait_until_settled(cluster.start(shared, name="b", join=a.address))
    other = RoguePeer(cluster.certificate("b"))
    with pytest.raises(OSError, match=r"closed|ended|not for a node|reset"):  # noqa: PT012 - the node may close first
        _, body = await other.call(a.address, "/kvorum/v1/hello", b"")
        raise ConnectionError(body.decode())
    done = await a.operate(ask.Remove("b"))
    assert done["notice"].endswith("not revoked, because all nodes share one certificate")
    await wait_until_settled(await cluster.wipe(b))


async def test_a_lagging_node_finds_a_leader_that_it_does_not_know(cluster: AgentCluster) -> None:
    """A known member vouches for the leader and provides its address."""
    a, _, c = await cluster.form("a", "b", "c")
    await c.stop()
    d = await wait_until_settled(cluster.start(cluster.unpack(cluster.invite("d", a.address))))
    await lead(d)
    c = await wait_until_settled(cluster.start(c.flags))
    await c.catch_up()
    assert d.server.node_id in c.server.status().configuration


async def test_new_node_distrusts_the_machine_that_it_replaces(cluster: AgentCluster) -> None:
    """The old machine is still a member and claims to have the latest configuration."""
    a, _, c = await cluster.form("a", "b", "c")
    await c.stop()
    view = trust.TrustView({"c": "c"}, (10**9, 10**9), number=10**9)
    old = await liar(c, {"members": [], "view": view})
    new = cluster.start(cluster.unpack(cluster.invite("c", a.address)))
    try:
        await until(lambda: new._trust._view and new._trust._view.members, "c has a view")
        assert (await RoguePeer(c.flags).call(new.address, status_poller.PATH, b""))[0] == 403
        await wait_until_settled(new)
    finally:
        await old.stop()


async def test_revoked_tls_keys_stay_revoked_on_a_node_without_its_raft_log(
    cluster: AgentCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A removed member can't authorize a repair, and a removed node still rejects unknown peers."""
    monkeypatch.setattr(repair, "INTERVAL_SECONDS", 0.05)
    responses: list[str] = []
    usual = repair.Repair._repair_blocker

    def judge(*arguments: Any) -> str:
        responses.append(usual(*arguments))
        return responses[-1]

    monkeypatch.setattr(repair.Repair, "_repair_blocker", judge)
    a, b = await cluster.form("a", "b")
    await a.operate(ask.Remove("b"))
    await a.catch_up()
    await until(lambda: "was removed" in b.waits_for, "b notices its removal")
    await asyncio.gather(a.stop(), b.stop())
    b = cluster.start(b.flags)
    await until(lambda: "was removed" in b.waits_for, "b has started")
    assert (await RoguePeer(cluster.certificate("x")).call(b.address, status_poller.PATH, b""))[
        0
    ] == 403
    await b.stop()

    damage(a, "log.db")
    old = await liar(b, {"cluster_id": "x", "committed": True, "members": [{"name": "a"}]})
    a = cluster.start(a.flags)
    await until(lambda: responses, "a has asked")
    a.task.cancel()
    await old.stop()
    assert "its key is revoked" in responses[0]


async def test_revoked_tls_keys_stay_revoked_while_a_node_rebuilds_its_state(
    cluster: AgentCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node accepts current members even before it has applied any entries."""
    may_apply = threading.Event()
    usual = KvMachine.apply

    def apply(*arguments: Any, **more: Any) -> Any:
        may_apply.wait(SECONDS)
        return usual(*arguments, **more)

    a, b, c = await cluster.form("a", "b", "c")
    await c.stop()
    new = await wait_until_settled(cluster.start(cluster.unpack(cluster.invite("c", a.address))))
    await a.catch_up()
    await asyncio.gather(a.stop(), b.stop(), new.stop())
    damage(a, "state-*.db")
    monkeypatch.setattr(KvMachine, "apply", apply)
    a = cluster.start(a.flags)
    try:
        await until(lambda: a.context and a.context.running, "a runs")
        assert not await RoguePeer(c.flags).is_member_at(a)
        assert await RoguePeer(new.flags).is_member_at(a)
    finally:
        may_apply.set()


async def test_requests_of_unknown_peers_share_one_member_lookup(cluster: AgentCluster) -> None:
    [a] = await cluster.form("a")
    changes = make_member_requests(a.server, a._call)
    body = msgspec.json.encode(membership.Envelope(msgspec.Raw(ask.encode(ask.Members()))))
    origin = Origin(False, (), Credential(("x",)))
    with mock.patch.object(changes, "handle", wraps=changes.handle) as answer:
        replies = await asyncio.gather(*(changes.handle_peer(body, origin) for _ in range(20)))
    assert ({status for status, _ in replies}, answer.call_count) == ({200}, 1)
