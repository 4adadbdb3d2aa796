"""An in-process cluster with hooks to stall or fail its network, disks, and state machines.

::

    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        await servers["b"].propose([b"x"])

Instead of sleeping for a fixed time, use :func:`until` to wait for a condition.
"""

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterable, Sequence
from functools import partial
from types import TracebackType
from typing import Any, Self

from raft.config import RaftConfig
from raft.core.messages import Heartbeat, PositionResponse
from raft.core.model import Boundary, Configuration, HardState, Member, NodeId
from raft.core.ready import Observation
from raft.errors import EntryUnknown, RaftError, StorageFailed
from raft.ports.storage import WriteBatch
from raft.runtime.server import Ports, RaftServer
from raft.storage.memory import MemoryLog, MemorySnapshots
from raft.transport.memory import MemoryNetwork

TIMEOUT_SECONDS = 60.0

FAST_CONFIG = RaftConfig(
    tick_ms=5, heartbeat_ms=20, election_timeout_ms=100, proposal_timeout_ms=5_000
)
"""Short timeouts for tests. The servers share an event loop, so a stall pauses them all and doesn't
trigger an election.
"""


async def until(
    condition: Callable[[], object],
    what: str,
    seconds: float = TIMEOUT_SECONDS,
    *,
    interval_seconds: float = 0.002,
) -> None:
    """Wait until a condition holds.

    :raises TimeoutError: after ``seconds``; the message names the condition.
    """
    deadline = asyncio.get_running_loop().time() + seconds
    while not condition():
        if asyncio.get_running_loop().time() > deadline:
            raise TimeoutError(f"timed out after {seconds:g} seconds waiting until {what}")
        await asyncio.sleep(interval_seconds)


async def outcome(action: Coroutine[Any, Any, object]) -> RaftError | None:
    """Return the exception that an operation raises, or None."""
    try:
        await action
    except RaftError as error:
        return error
    return None


def fake_startup_check(server: RaftServer, leader: NodeId, term: int) -> None:
    """Fake the messages that let a server pass its startup check without real peers.

    The server receives a heartbeat from ``leader``, and position responses that show no data loss.
    """
    node = server.driver.node
    server.driver.receive((Heartbeat(leader, node.node_id, term, 0, 1, 0),))
    startup = node.state.startup
    if startup is not None:
        for peer in sorted(startup.asked):
            server.driver.receive(
                (PositionResponse(peer, node.node_id, term, startup.context, 0, 0),)
            )


class Gate:
    """A barrier that a test shuts to block threads, for example to simulate a slow disk."""

    def __init__(self) -> None:
        self._open = threading.Event()
        self._open.set()
        self.waiting = 0

    def shut(self) -> None:
        """Close the gate, so that threads block in :meth:`pass_through` until it is opened."""
        self._open.clear()

    def open(self) -> None:
        """Open the gate, which releases the threads that are blocked in :meth:`pass_through`."""
        self._open.set()

    def pass_through(self) -> None:
        """Block the calling thread while the test keeps this gate shut."""
        self.waiting += 1
        try:
            if not self._open.wait(TIMEOUT_SECONDS):
                raise TimeoutError("a gate was never opened")
        finally:
            self.waiting -= 1


class SlowLog(MemoryLog):
    """A log in memory whose writes can be delayed or made to fail.

    :ivar failing: whether the next writes fail.
    """

    def __init__(self) -> None:
        super().__init__()
        self.gate = Gate()
        self.compact_gate = Gate()
        self.failing = False
        self.closed = 0

    def write(self, batch: WriteBatch) -> None:
        """Write a batch once the test has opened ``gate``. Raise an error if ``failing`` is set."""
        self.gate.pass_through()
        if self.failing:
            raise StorageFailed("writing the log", "no space left on device")
        super().write(batch)

    def compact(self, boundary: Boundary) -> None:
        """Compact the log once the test has opened ``compact_gate``."""
        self.compact_gate.pass_through()
        super().compact(boundary)

    def close(self) -> None:
        """Count the call in ``closed``, without discarding any data."""
        self.closed += 1


class ListMachine:
    """A state machine that appends commands to a list. The result of each is
    ``b"<index>:<command>"``.

    :param keeps: whether the state survives a restart, like a state on disk. The log is then
        compacted after checkpoints.
    :ivar poison: a command that raises an error.
    :ivar later: a command that only a newer version would know.
    :ivar restored: the indexes of the snapshots that were restored.
    :ivar awaited: for each batch, whether a caller waited for its results.
    :ivar wants_checkpoint: the result of :meth:`checkpoint_due`.
    :ivar checkpoints: the number of checkpoints so far.
    """

    def __init__(self, *, keeps: bool = False) -> None:
        self.keeps = keeps
        self.commands: list[bytes] = []
        self.indexes: list[int] = []
        self.position = (0, 0)
        self.poison: bytes | None = None
        self.later: bytes | None = None
        self.restored: list[int] = []
        self.awaited: list[bool] = []
        self.wants_checkpoint = False
        self.checkpoints = 0
        self.failing_checkpoint: Exception | None = None
        self.apply_gate = Gate()
        self.restore_gate = Gate()
        self.checkpoint_gate = Gate()
        self.capture_gate = Gate()
        self.captures_open = 0

    def applied(self) -> tuple[int, int]:
        """Return the index and term of the last applied entry."""
        return self.position

    def apply(
        self, entries: Sequence[tuple[int, int, bytes | None]], *, awaited: bool = True
    ) -> list[bytes]:
        """Wait until ``apply_gate`` is open, and append the entries' commands to the list."""
        self.apply_gate.pass_through()
        results: list[bytes] = []
        for index, term, data in entries:
            if data is not None and data == self.poison:
                raise ValueError(f"{data!r} can't be applied")
            if data is not None and data == self.later:
                raise EntryUnknown(index, "of a later version", results)
            if index != self.position[0] + 1:
                raise ValueError(f"index {index} after {self.position[0]}")
            self.position = (index, term)
            if data is not None:
                self.commands.append(data)
                self.indexes.append(index)
            results.append(b"%d:%s" % (index, data or b""))
        self.awaited.append(awaited)
        return results if awaited else []

    def checkpoint_due(self) -> bool:
        """Return whether the test has asked for a checkpoint by setting ``wants_checkpoint``."""
        return self.wants_checkpoint

    def checkpoint(self) -> int:
        """Simulate a checkpoint. Return the applied index, or 0 if a restart loses the state."""
        index = self.position[0]
        self.checkpoints += 1
        self.checkpoint_gate.pass_through()
        if self.failing_checkpoint is not None:
            raise self.failing_checkpoint
        return index if self.keeps else 0

    def capture(self) -> "ListCapture":
        """Wait until ``capture_gate`` is open, and copy the list of commands for a snapshot."""
        self.capture_gate.pass_through()
        self.captures_open += 1
        return ListCapture(self)

    def check_snapshot(self, index: int, term: int, read: Callable[[int], bytes]) -> None:  # noqa: ARG002  # only the end matters
        """Raise ValueError if the last line of the snapshot is incomplete."""
        content = b"".join(iter(partial(read, 1_000), b""))
        if content and not content.endswith(b"\n"):
            raise ValueError("its last line has no end")

    def restore(self, index: int, term: int, read: Callable[[int], bytes]) -> None:
        """Wait for ``restore_gate`` to open, then load the commands from a snapshot."""
        self.restore_gate.pass_through()
        content = b""
        while chunk := read(1_000):
            content += chunk
        self.commands = content.split(b"\n")[:-1]
        self.position = (index, term)
        self.restored.append(index)


class ListCapture:
    """A snapshot of the commands that a :class:`ListMachine` has applied, one per line."""

    def __init__(self, machine: ListMachine) -> None:
        self.index, self.term = machine.position
        self._commands = list(machine.commands)
        self._machine = machine

    def write(self, sink: Callable[[bytes], object]) -> None:
        """Pass each command to ``sink`` as one line."""
        for command in self._commands:
            sink(command + b"\n")

    def close(self) -> None:
        """Decrement the count of open captures, which tests use to detect leaks."""
        self._machine.captures_open -= 1


class Servers:
    """Several servers on one event loop. Their storage survives restarts.

    :param names: the members. Each name is also the ID and the address of its server.
    :param keeps: whether the state machines keep their state across a restart.
    """

    def __init__(
        self, names: Iterable[NodeId], *, config: RaftConfig = FAST_CONFIG, keeps: bool = False
    ) -> None:
        self.names = tuple(names)
        self.config = config
        self.keeps = keeps
        self.network = MemoryNetwork()
        self.logs: dict[NodeId, SlowLog] = {}
        self.snapshots: dict[NodeId, MemorySnapshots] = {}
        self.machines: dict[NodeId, ListMachine] = {}
        self.running: dict[NodeId, RaftServer] = {}
        self.observations: dict[NodeId, list[Observation]] = {name: [] for name in self.names}
        members = tuple(Member(name, name, name) for name in self.names)
        for name in self.names:
            self.logs[name] = SlowLog()
            self.logs[name].reset(
                Boundary(configuration=Configuration(voters=members)), HardState()
            )
            self.snapshots[name] = MemorySnapshots()
            self.machines[name] = ListMachine(keeps=keeps)

    def __getitem__(self, name: NodeId) -> RaftServer:
        return self.running[name]

    async def __aenter__(self) -> Self:
        await asyncio.gather(*(self.start(name) for name in self.names))
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.open_gates()
        await asyncio.gather(*(self.stop(name) for name in tuple(self.running)))

    def open_gates(self) -> None:
        """Release all threads that the test has blocked in the servers' logs and state machines."""
        for name in self.names:
            machine = self.machines[name]
            for gate in (
                self.logs[name].gate,
                self.logs[name].compact_gate,
                machine.apply_gate,
                machine.restore_gate,
                machine.checkpoint_gate,
                machine.capture_gate,
            ):
                gate.open()

    def ports(self, name: NodeId) -> Ports:
        """Return the storage, transport, and state machine of a server."""
        log = self.logs[name]
        transport = self.network.transport(name, name)
        return Ports(
            log_store=log,
            stable_store=log,
            snapshot_store=self.snapshots[name],
            transport=transport,
            machine=self.machines[name],
        )

    async def start(self, name: NodeId) -> RaftServer:
        """Start a server from its storage, with a new state machine unless ``keeps`` is set."""
        if not self.keeps:
            self.machines[name] = ListMachine()
        server = RaftServer(node_id=name, config=self.config, ports=self.ports(name))
        server.observe(self.observations[name].append)
        self.running[name] = server
        await server.start()
        return server

    async def stop(self, name: NodeId) -> None:
        """Stop a server."""
        await self.running.pop(name).stop()

    def leaders(self) -> list[NodeId]:
        """Return the servers that consider themselves leader."""
        return [name for name, server in self.running.items() if server.leads]

    async def wait_for_leader(self, *names: NodeId) -> NodeId:
        """Wait until the given servers (default: all) agree on one of them as leader."""
        node_ids = names or tuple(self.running)

        def agreed() -> bool:
            leader_ids = {self.running[name].leader for name in node_ids}
            return (
                len(leader_ids) == 1
                and None not in leader_ids
                and leader_ids <= set(node_ids)
                and self.running[next(iter(leader_ids)) or ""].leads
            )

        await until(agreed, f"{', '.join(node_ids)} agree on a leader")
        return self.running[node_ids[0]].leader or ""

    async def applied(self, commands: Sequence[bytes], *names: NodeId) -> None:
        """Wait until the given servers (default: all) have applied exactly these commands."""
        node_ids = names or tuple(self.running)
        await until(
            lambda: all(self.machines[name].commands == list(commands) for name in node_ids),
            f"{', '.join(node_ids)} hold {len(commands)} commands",
        )

    async def ticks(self, name: NodeId, count: int) -> None:
        """Wait for a number of ticks of a server's clock."""
        state = self.running[name].driver.node.state
        end = state.tick_count + count
        await until(lambda: state.tick_count >= end, f"{name} has ticked {count} times")
