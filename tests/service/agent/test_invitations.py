"""An invitation admits one machine and can only be used once."""

import asyncio
from datetime import timedelta
from pathlib import Path
from unittest.mock import patch

import pytest

from raft.testing.servers import until
from raft.transport.http_response import Origin
from raft.transport.http_server import HttpServer
from service.agent.membership import bootstrap, node_keys
from service.agent.membership.trust import Trust
from service.certificates.invitation import invite, read
from service.ipc import membership as ask
from tests.support.agent.agent_cluster import AgentCluster, RoguePeer, wait_until_settled

pytestmark = pytest.mark.slow


async def test_a_used_or_expired_invitation_is_refused(cluster: AgentCluster) -> None:
    """A member that has used its invitation can still rejoin after losing its data."""
    first = cluster.invite("a", "")
    a = await wait_until_settled(cluster.start(cluster.unpack(first)))
    await until(lambda: a._trust.history().records, "a has recorded its secret")
    used = cluster.invite("b", a.address)
    b = await wait_until_settled(cluster.start(cluster.unpack(used)))
    c = await cluster.join("c", a)
    expired = [
        read(
            invite(
                cluster.authority, name, cluster.place / "unused", a.address, timedelta(hours=-1)
            )
        )
        for name in "cx"
    ]
    for invitation in (first, used, *expired):
        holder = RoguePeer(cluster.unpack(invitation))
        assert not any([await holder.is_member_at(node) for node in (a, b, c)])
        for ticket in (invitation.ticket, ""):
            wanted = ask.Add(invitation.name, "x:1", id=b.server.node_id, ticket=ticket)
            assert (await holder.ask(c, wanted))[0] == 403
    await wait_until_settled(await cluster.wipe(b))


async def test_a_node_joins_before_the_first_node_has_recorded_its_secret(
    cluster: AgentCluster,
) -> None:
    """This happens when all nodes of a new cluster start together."""
    with (
        patch.object(Trust, "_own_record", return_value=None),
        patch.object(
            Trust, "fetch_initial_view", autospec=True, side_effect=Trust.fetch_initial_view
        ) as begin,
    ):
        a = await wait_until_settled(cluster.start(cluster.unpack(cluster.invite("a", ""))))
        b = cluster.start(cluster.unpack(cluster.invite("b", a.address)))
        await until(lambda: b._trust._stored or begin.call_count > 1, "b has asked the leader")
    await wait_until_settled(b)


async def test_a_server_that_responds_slowly_can_join(
    cluster: AgentCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    handle = bootstrap.Bootstrap.handle_peer

    async def handle_slowly(self: bootstrap.Bootstrap, body: bytes, origin: Origin) -> object:
        await asyncio.sleep(bootstrap.REQUEST_TIMEOUT_SECONDS + 0.1)
        return await handle(self, body, origin)

    [a] = await cluster.form("a")
    monkeypatch.setattr(bootstrap.Bootstrap, "handle_peer", handle_slowly)
    await cluster.join("b", a)


async def test_tls_key_of_a_replaced_member_is_refused(cluster: AgentCluster) -> None:
    """The new invitation has a different key, and nodes stop sending to the old machine."""
    a, b, c = await cluster.form("a", "b", "c")
    old = RoguePeer(c.flags)
    await c.stop()
    invitation = cluster.invite("c", a.address)
    assert invitation.key != cluster.invite("c", a.address).key
    new = await wait_until_settled(cluster.start(cluster.unpack(invitation)))
    await a.catch_up()
    await b.catch_up()
    assert not any([await old.is_member_at(node) for node in (a, b)])
    assert (await old.ask(a, ask.Add("c", c.address, replaces="c")))[0] == 403
    impostor = HttpServer("127.0.0.1:0", security=old.security)
    await impostor.start()
    with pytest.raises(OSError, match="c was admitted with a different key or secret"):
        await bootstrap.fetch_hello(a._trust.calling(a._trust.rejection_reason), impostor.address)
    await impostor.stop()

    own = RoguePeer(new.flags)
    node_id = new.server.node_id
    await a.operate(ask.Remove("c"))
    for id_ in (node_id, ""):  # an empty id would match every server
        _, problem = await own.ask(a, ask.Add("c", "x:1", id=id_, ticket=invitation.ticket))
        assert ask.kind_of(problem) == ask.INVITATION_REJECTED


def test_invitation_proof_cannot_be_replayed_on_another_connection() -> None:
    secret = node_keys.Secret(b"content")
    assert node_keys.verify(secret.prove(b"one"), b"one") == secret.public
    assert node_keys.verify(secret.prove(b"one"), b"two") == ""
    assert node_keys.verify(b"", b"one") == ""


async def test_a_node_that_was_added_by_hand_can_not_return_after_its_removal(
    cluster: AgentCluster,
) -> None:
    """Its invitation counts as used, and a new invitation doesn't make its old secret valid."""
    [a] = await cluster.form("a")
    invitation = cluster.invite("b", a.address)
    b = cluster.start(cluster.unpack(invitation), join_as="by-hand")
    await a.operate(ask.Add("b", b.address, voter=False))
    await a.operate(ask.Remove("b"))
    wanted = ask.Add("b", "x:1", id="x", ticket=invitation.ticket)
    _, problem = await RoguePeer(cluster.unpack(invitation)).ask(a, wanted)
    assert ask.kind_of(problem) == ask.INVITATION_REJECTED

    place = Path(b.flags["peer_tls_key"]).parent
    secret = (place / "node.secret").read_bytes()
    cluster.invite("b", a.address).settings(place, is_member=True)
    assert (place / "node.secret").read_bytes() == secret
    b = await cluster.wipe(b)
    await until(lambda: "waiting to be added" in b.waits_for, "b waits")
    _, problem = await a.requests._members_handler(ask.encode(ask.Add("b", b.address)))
    assert "has the secret of a removed" in problem["detail"]
    cluster.invite("b", a.address).settings(place)
    assert (place / "node.secret").read_bytes() != secret


async def test_replacing_a_member_without_changing_its_tls_key_gives_a_warning(
    cluster: AgentCluster,
) -> None:
    """The old machine could still use the key."""
    [a] = await cluster.form("a")
    b = cluster.start(cluster.certificate("b"), name="b", join=a.address, join_as="by-hand")
    await a.operate(ask.Add("b", b.address, voter=False))
    b = await cluster.wipe(b)
    done = await a.operate(ask.Add("b", b.address, replaces="b"))
    assert "the key of the old b is not revoked" in done["notice"]
