"""Transport contract tests for the in-memory adapter and for HTTP on asyncio and uvloop."""

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest
import uvloop

from raft.core.model import NodeId
from raft.ports.transport import Transport
from raft.testing.contracts.transport import TransportContract, TransportWorld
from raft.testing.contracts.transport_doubles import Recorder
from raft.transport.memory import MemoryNetwork, MemoryTransport
from raft.transport.security import Security
from tests.support.transport.certificates import Authority


class MemoryWorld:
    """Nodes ``a`` and ``b`` on an in-memory network."""

    def __init__(self) -> None:
        self.network = MemoryNetwork()
        self.transports: dict[NodeId, MemoryTransport] = {}
        self.recorders: dict[NodeId, Recorder] = {}

    async def open(self) -> None:
        for node in ("a", "b"):
            await self.restart(node)

    async def close(self) -> None:
        for transport in self.transports.values():
            await transport.stop()

    def transport(self, node: NodeId) -> Transport:
        return self.transports[node]

    def recorder(self, node: NodeId) -> Recorder:
        return self.recorders[node]

    async def kill(self, node: NodeId) -> None:
        await self.transports[node].stop()

    async def restart(self, node: NodeId) -> None:
        transport = self.network.transport(node, f"{node}:1")
        recorder = Recorder()
        await transport.start(recorder)
        transport.connect({"a": "a:1", "b": "b:1"})
        self.transports[node] = transport
        self.recorders[node] = recorder

    async def stall_bulk(self, sender: NodeId, to: NodeId) -> None:
        """Block delivery of bulk messages."""
        self.network.hold_bulk(sender, f"{to}:1")

    def cut_connections(self, sender: NodeId, to: NodeId) -> None:
        """Do nothing, since the in-memory transport has no connections."""


class TestMemoryTransport(TransportContract):
    def make_world(self) -> TransportWorld:
        return MemoryWorld()


class TestHttpTransport(TransportContract):
    """HTTP on the default asyncio event loop, in debug mode."""

    @pytest.fixture(autouse=True)
    def _worlds(self, make_http_world: Callable[..., TransportWorld]) -> None:
        self._make = make_http_world

    def make_world(self) -> TransportWorld:
        return self._make()


@pytest.mark.gate
class TestHttpTransportWithTls(TestHttpTransport):
    """HTTP with mutual TLS on the default asyncio event loop."""

    @pytest.fixture(autouse=True)
    def _certificates(self, tmp_path: Path) -> None:
        authority = Authority(tmp_path)
        self._security = {
            node: Security(authority.contexts(node), lambda name, of: name == of) for node in "ab"
        }

    def make_world(self) -> TransportWorld:
        return self._make(security=self._security)

    def run(self, scenario: Coroutine[Any, Any, None]) -> None:
        """Run without asyncio's debug mode, which would dominate the run time."""
        asyncio.run(scenario)


@pytest.mark.gate
class TestHttpTransportOnUvloop(TestHttpTransport):
    """HTTP on uvloop, which the agent uses."""

    def run(self, scenario: Coroutine[Any, Any, None]) -> None:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(scenario)


@pytest.mark.gate
class TestHttpTransportWithTlsOnUvloop(TestHttpTransportOnUvloop, TestHttpTransportWithTls):
    """HTTP with mutual TLS on uvloop."""
