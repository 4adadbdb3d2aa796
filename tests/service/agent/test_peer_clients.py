"""When a connection to another member is reused."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from raft.testing.servers import until
from raft.transport.dialer import Dialer
from raft.transport.http_client import HttpClient
from raft.transport.http_server import HttpServer
from service.agent import peer_clients
from service.agent.peer_clients import PeerClients


class Peer:
    """A server, and the clients that have been created for it."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.pool = PeerClients()
        self.created: list[HttpClient] = []

    async def ask(self, destination: str = "a") -> None:
        async with self.pool.borrow(destination, self._create) as client:
            assert await client.call("/echo", b"hello", 60) == (200, b"hello")

    def open_clients(self) -> int:
        return sum(not client._closed for client in self.created)

    def _create(self) -> HttpClient:
        self.created.append(HttpClient(self.address, 60, Dialer(None)))
        return self.created[-1]


@pytest.fixture
async def peer(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Peer]:
    async def echo(body: bytes, _origin: object) -> tuple[int, bytes]:
        return 200, body

    monkeypatch.setattr(peer_clients, "IDLE_SECONDS", 600)
    server = HttpServer("127.0.0.1:0", {"/echo": echo})
    await server.start()
    peer = Peer(server.address)
    yield peer
    peer.pool.close()
    await server.stop()
    assert peer.open_clients() == 0


async def test_each_destination_reuses_its_own_client(peer: Peer) -> None:
    for destination in "abab":
        await peer.ask(destination)
    assert len(peer.created) == 2


async def test_concurrent_requests_get_their_own_clients_and_one_is_kept(peer: Peer) -> None:
    await asyncio.gather(peer.ask(), peer.ask(), peer.ask())
    assert (len(peer.created), peer.open_clients()) == (3, 1)


@pytest.mark.parametrize("limit", ["IDLE_SECONDS", "LIFETIME_SECONDS"])
async def test_an_idle_or_old_client_is_replaced(
    peer: Peer, limit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(peer_clients, limit, 0)
    await peer.ask()
    await until(lambda: not peer.open_clients(), "the client closes")
    await peer.ask()
    assert len(peer.created) == 2


async def test_a_client_that_is_returned_after_the_pool_closes_is_not_kept(peer: Peer) -> None:
    asking = asyncio.ensure_future(peer.ask())
    await until(lambda: peer.created, "the request starts")
    peer.pool.close()
    await asking
    assert peer.open_clients() == 0
