"""Fixtures that connect two Raft HTTP transports on localhost."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, Self, cast

import pytest

from raft.core.model import NodeId
from raft.ports.transport import Transport
from raft.testing.contracts.transport_doubles import CLUSTER, Recorder, bulk_message, until
from raft.transport.http import HttpTransport
from raft.transport.http_server import HttpServer
from raft.transport.limits import HttpLimits, LaneLimits
from raft.transport.security import Security
from raft.transport.versions import VERSIONS_PATH, encode_versions
from tests.support.event_loops import other_tasks

GENEROUS_LIMITS = HttpLimits(
    connect_seconds=600,
    snapshot_chunk_bytes=50_000,
    client_idle_seconds=60.0,
    control=LaneLimits(
        queue_messages_max=256, queue_bytes_max=1_000_000, drop_oldest=True, request_seconds=600
    ),
    bulk=LaneLimits(
        queue_messages_max=1_024, queue_bytes_max=8_000_000, drop_oldest=False, request_seconds=600
    ),
)
"""Limits high enough that nothing times out during a test."""

TIGHT_LIMITS = HttpLimits(
    snapshot_chunk_bytes=50_000,
    connect_seconds=600,
    sweep_seconds=0.02,
    control=LaneLimits(
        queue_messages_max=8, queue_bytes_max=100_000, drop_oldest=True, request_seconds=0.3
    ),
    bulk=LaneLimits(
        queue_messages_max=8, queue_bytes_max=1_000_000, drop_oldest=False, request_seconds=30.0
    ),
)


class HttpWorld:
    """Nodes ``a`` and ``b`` on loopback; see
    :class:`raft.testing.contracts.transport.TransportWorld`.
    """

    def __init__(
        self,
        limits: HttpLimits = GENEROUS_LIMITS,
        security: Mapping[NodeId, Security] | None = None,
    ) -> None:
        self.limits = limits
        self.security = security or {}
        self.addresses: dict[NodeId, str] = {}
        self.servers: dict[NodeId, HttpServer] = {}
        self.transports: dict[NodeId, HttpTransport] = {}
        self.recorders: dict[NodeId, Recorder] = {}

    async def open(self) -> None:
        """Start both nodes."""
        for node in ("a", "b"):
            await self._begin(node, "127.0.0.1:0")
        for transport in self.transports.values():
            transport.connect(self.addresses)

    async def _begin(self, node: NodeId, bind: str) -> None:
        server = HttpServer(bind, limits=self.limits, security=self.security.get(node))
        transport = HttpTransport(server, node, CLUSTER)
        recorder = Recorder()
        await transport.start(recorder)
        self.addresses[node] = server.address
        self.servers[node] = server
        self.transports[node] = transport
        self.recorders[node] = recorder

    async def close(self) -> None:
        """Stop both nodes."""
        for transport in self.transports.values():
            await transport.stop()

    def transport(self, node: NodeId) -> Transport:
        """Return a node's transport."""
        return self.transports[node]

    def recorder(self, node: NodeId) -> Recorder:
        """Return the handler that records a node's incoming messages."""
        return self.recorders[node]

    async def kill(self, node: NodeId) -> None:
        """Stop a node."""
        await self.transports[node].stop()

    async def restart(self, node: NodeId) -> None:
        """Restart a node on the same port."""
        await self._begin(node, self.addresses[node])
        self.transports[node].connect(self.addresses)

    async def stall_bulk(self, sender: NodeId, to: NodeId) -> None:
        """Open the bulk connection with one message, then stop reading from it."""
        self.transports[sender].send((bulk_message(sender, to, 1_000_000),))
        await until(lambda: self.recorders[to].messages, "the first bulk message arrives")
        self.recorders[to].messages.clear()
        self.stall_all(to)

    def stall_all(self, node: NodeId) -> None:
        """Stop reading from a node's open connections, as if the node had frozen."""
        for connection in self.servers[node].connections:
            assert connection._transport is not None
            connection._transport.pause_reading()

    def cut_connections(self, sender: NodeId, to: NodeId) -> None:
        """Abort all inbound connections at ``to``, whose only peer is ``sender``."""
        del sender
        for connection in tuple(self.servers[to].connections):
            connection.abort()


@asynccontextmanager
async def opened(world: HttpWorld) -> AsyncIterator[HttpWorld]:
    """Run both nodes during the block, then check for leaked tasks."""
    await world.open()
    try:
        yield world
    finally:
        await world.close()
    assert other_tasks() == set()


@pytest.fixture
def make_http_world() -> Callable[..., HttpWorld]:
    """Return a factory for two-node setups, with optional limits."""
    return HttpWorld


@pytest.fixture
def open_http_world() -> Callable[..., AbstractAsyncContextManager[HttpWorld]]:
    """Like ``make_http_world``, but for ``async with``. Also checks for leaked tasks."""
    return lambda limits=GENEROUS_LIMITS: opened(HttpWorld(limits))


class RawPeer:
    """A fake peer that records raw requests and sends a canned response.

    It handles version negotiation automatically.

    :param answer: the raw response, or None to never respond.
    """

    def __init__(self, answer: bytes | None) -> None:
        self.answer = answer
        self.requests: list[bytes] = []
        self.connections = 0
        self._server: asyncio.Server | None = None
        self._writers: list[asyncio.StreamWriter] = []
        self._tasks: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._server is not None
        self._server.close()
        for writer in self._writers:
            writer.transport.abort()
        await self._server.wait_closed()
        await until(lambda: all(task.done() for task in self._tasks), "its connections end")

    @property
    def address(self) -> str:
        """The ``host:port`` that the peer listens on."""
        assert self._server is not None
        return f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        self._writers.append(writer)
        self._tasks.append(cast("asyncio.Task[None]", asyncio.current_task()))
        try:
            while head := await reader.readuntil(b"\r\n\r\n"):
                if VERSIONS_PATH.encode() in head:
                    writer.write(
                        b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b"
                        % (len(encode_versions()), encode_versions())
                    )
                    continue
                length = int(head.lower().partition(b"content-length:")[2].split()[0])
                self.requests.append(head + await reader.readexactly(length))
                if self.answer is not None:
                    writer.write(self.answer)
        except (asyncio.IncompleteReadError, OSError):
            writer.transport.abort()


async def single_node(
    address: str, limits: HttpLimits = GENEROUS_LIMITS
) -> tuple[HttpTransport, Recorder]:
    """Start node ``a``, with peer ``b`` at ``address``. Return its transport and recorder."""
    transport = HttpTransport(HttpServer("127.0.0.1:0", limits=limits), "a", CLUSTER)
    recorder = Recorder()
    await transport.start(recorder)
    transport.connect({"a": transport.address, "b": address})
    return transport, recorder


@pytest.fixture
def tight_limits() -> HttpLimits:
    """Limits with a short request timeout and small queues."""
    return TIGHT_LIMITS


@pytest.fixture
def raw_peer() -> type[RawPeer]:
    """Return the :class:`RawPeer` class."""
    return RawPeer


@pytest.fixture
def single() -> Callable[..., Coroutine[Any, Any, tuple[HttpTransport, Recorder]]]:
    """Return :func:`single_node`."""
    return single_node


@pytest.fixture(autouse=True)
def _cheap_debugging(monkeypatch: pytest.MonkeyPatch) -> None:
    """Speed up asyncio's debug mode by recording only one stack frame per callback."""
    monkeypatch.setattr(asyncio.constants, "DEBUG_STACK_DEPTH", 1)


@pytest.fixture
def anyio_backend() -> tuple[str, dict[str, Any]]:
    """Run async tests in asyncio's debug mode."""
    return "asyncio", {"debug": True}
