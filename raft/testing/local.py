"""A cluster in one process, for experiments and for tests of your own state machine.

::

    async with LocalCluster(["one", "two", "three"], Counter) as cluster:
        await cluster["one"].propose([b"5"])

A server's name is also its ID and address. Its log and snapshots survive a restart, but it gets a
new state machine instance each time.
"""

import asyncio
from collections.abc import Callable, Iterable
from types import TracebackType
from typing import Generic, Self, TypeVar

from raft.config import RaftConfig
from raft.core.model import Boundary, Configuration, HardState, Member, NodeId
from raft.ports.machine import StateMachine
from raft.runtime.server import Ports, RaftServer
from raft.storage.memory import MemoryLog, MemorySnapshots
from raft.transport.memory import MemoryNetwork

Machine = TypeVar("Machine", bound=StateMachine)


class LocalCluster(Generic[Machine]):
    """Real servers in one process, with in-memory storage and networking.

    :param names: the initial voters.
    :param machine: creates a state machine; it is called whenever a server starts.
    :ivar network: can partition nodes and drop or delay messages.
    :ivar machines: the state machines of the running servers.
    """

    def __init__(
        self,
        names: Iterable[str],
        machine: Callable[[], Machine],
        *,
        config: RaftConfig | None = None,
    ) -> None:
        if not callable(machine):
            raise TypeError(
                "machine must be a class or factory, since each node needs its own instance;"
                f" pass {type(machine).__name__} without parentheses"
            )
        self.network = MemoryNetwork()
        self.machines: dict[NodeId, Machine] = {}
        self._names = tuple(names)
        self._new_machine = machine
        self._config = config or RaftConfig()
        self._disks: dict[NodeId, tuple[MemoryLog, MemorySnapshots]] = {}
        self._servers: dict[NodeId, RaftServer] = {}

    def __getitem__(self, name: NodeId) -> RaftServer:
        return self._servers[name]

    async def __aenter__(self) -> Self:
        first = Boundary(configuration=Configuration(voters=tuple(map(self.member, self._names))))
        try:
            await asyncio.gather(*(self.start(name, first) for name in self._names))
        except BaseException:
            await self.__aexit__(None, None, None)
            raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await asyncio.gather(*(self.stop(name) for name in tuple(self._servers)))

    @staticmethod
    def member(name: str) -> Member:
        """Return the :class:`Member` whose ID, name, and address are all ``name``."""
        return Member(name, name, name)

    async def start(self, name: NodeId, first: Boundary | None = None) -> RaftServer:
        """Start or restart a server.

        :param first: a new server's initial index, term, and configuration. Without it, the server
            waits for a leader to add it.
        """
        if name not in self._disks:
            log = MemoryLog()
            log.reset(first or Boundary(), HardState())
            self._disks[name] = (log, MemorySnapshots())
        log, snapshots = self._disks[name]
        machine = self._new_machine()
        transport = self.network.transport(name, name)
        ports = Ports(
            log_store=log,
            stable_store=log,
            snapshot_store=snapshots,
            transport=transport,
            machine=machine,
        )
        server = RaftServer(node_id=name, config=self._config, ports=ports)
        self.machines[name] = machine
        self._servers[name] = server
        await server.start()
        server.add_addresses({other: other for other in self._servers if other != name})
        return server

    async def stop(self, name: NodeId) -> None:
        """Stop a server, preserving its storage."""
        self.machines.pop(name, None)
        await self._servers.pop(name).stop()
