"""Shared simulator state: the virtual clock, random number generator, and nodes."""

import heapq
import random
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable

from raft.core.membership import Change
from raft.core.messages import Message
from raft.core.node import RaftNode
from raft.core.roles import Role
from raft.testing.sim.disk import Disk
from raft.testing.sim.faults import FaultPlan, draw_plan
from raft.testing.sim.machine import Machine, State
from raft.testing.sim.trace import Trace

NO_CONTEXT = 0
"""The request ID used when no client is waiting for the result."""


class Node(ABC):
    """The interface that a simulated node exposes to the rest of the simulator."""

    def __init__(self, node_id: str, disk: Disk) -> None:
        self.id = node_id
        self.disk = disk
        self.machine = Machine(disk.state)
        self.core: RaftNode | None = None
        self.lost = False
        """Whether the node has stopped permanently because its log was rolled back or diverged."""
        self.sync_ms = 1
        """How long a sync takes after the random faults have ended."""
        self.incarnation = 0
        """The number of crashes. Events that were scheduled before the last crash are ignored."""
        self.paused = False

    @property
    def reachable(self) -> bool:
        """Whether the node is up and not frozen."""
        return self.core is not None and not self.paused

    @property
    def leads(self) -> bool:
        """Whether the node considers itself leader."""
        return self.core is not None and self.core.role is Role.LEADER

    @abstractmethod
    def start(self) -> None:
        """Start the process from the contents of its disk."""

    @abstractmethod
    def crash(self) -> None:
        """Kill the process. Unsynced data may be lost."""

    @abstractmethod
    def pause(self, duration_ms: int) -> None:
        """Freeze the process. The disk and the network continue."""

    @abstractmethod
    def resume(self) -> None:
        """End a pause, and handle all events that were due during it."""

    @abstractmethod
    def deliver(self, message: Message, state: State | None) -> None:
        """Receive a message. If it announces a snapshot, ``state`` is the snapshot's content."""

    @abstractmethod
    def propose(self, commands: tuple[bytes, ...], context: int) -> None:
        """Propose commands.

        :raises Rejected: if the core rejects them.
        """

    @abstractmethod
    def read(self, context: int, *, lease: bool = False) -> None:
        """Start a linearizable read. With ``lease``, a leader may rely on its lease.

        :raises Rejected: if the core rejects the read.
        """

    @abstractmethod
    def transfer(self, target: str) -> None:
        """Transfer the leadership.

        :raises Rejected: if the core rejects the transfer.
        """

    @abstractmethod
    def change(self, change: Change) -> None:
        """Change the membership, without waiting for the result.

        :raises Rejected: if the core rejects the change.
        """

    @abstractmethod
    def peer_unreachable(self, peer: str) -> None:
        """Report to the core that a message to ``peer`` was lost."""

    @abstractmethod
    def peer_seems_dead(self, peer: str) -> None:
        """Report to the core, rightly or wrongly, that ``peer`` has crashed."""

    @abstractmethod
    def snapshot_ended(self, peer: str, index: int) -> None:
        """Report to the core that ``peer`` got the snapshot at ``index``; 0 means a failure."""


class Cluster:
    """The nodes of one simulation run, its virtual clock, and its queue of future events.

    :ivar now: the virtual time in milliseconds.
    :ivar counts: how often each fault and each tracked rare situation has occurred.
    """

    def __init__(self, seed: int, trace: Trace | None) -> None:
        self.seed = seed
        self.rng = random.Random(seed)  # noqa: S311  # repeatable on purpose, no secret depends on it
        self.plan: FaultPlan = draw_plan(self.rng)
        self.trace = trace if trace is not None else Trace()
        self.now = 0
        self.counts: Counter[str] = Counter()
        self._queue: list[tuple[int, int, Callable[..., object], tuple[object, ...]]] = []
        self._sequence = 0
        self._faulty = True
        self.nodes: dict[str, Node] = {}

    # -- virtual time --

    def after(self, delay_ms: int, action: Callable[..., object], *arguments: object) -> None:
        """Call ``action`` after a delay. Simultaneous events run in the order of scheduling."""
        self._sequence += 1
        heapq.heappush(self._queue, (self.now + delay_ms, self._sequence, action, arguments))

    def repeat(self, mean_ms: int, action: Callable[[], object]) -> None:
        """Call ``action`` at random intervals averaging ``mean_ms`` until the fault phase ends."""
        self.after(
            1 + int(self.rng.random() * 2 * mean_ms), self._run_and_reschedule, mean_ms, action
        )

    def _run_and_reschedule(self, mean_ms: int, action: Callable[[], object]) -> None:
        if self._faulty:
            action()
            self.repeat(mean_ms, action)

    def run_until(self, end_ms: int, done: Callable[[], bool] | None = None) -> bool:
        """Let virtual time pass until ``end_ms``, or until ``done`` returns True.

        :returns: False if ``done`` was given and never returned True.
        """
        queue = self._queue
        while queue and queue[0][0] <= end_ms:
            self.now, _, action, arguments = heapq.heappop(queue)
            action(*arguments)
            if done is not None and done():
                return True
        self.now = end_ms
        return done is None

    # -- node selection --

    def any_reachable(self) -> Node | None:
        """Return a random node that is up and not frozen."""
        up = [node for node in self.nodes.values() if node.reachable]
        return up[int(self.rng.random() * len(up))] if up else None

    def any_leader(self) -> Node | None:
        """Return the leader of the latest term, if there is one."""
        leaders = [
            (node.core.term, node)
            for node in self.nodes.values()
            if node.core is not None and node.leads
        ]
        return max(leaders, key=lambda leader: leader[0])[1] if leaders else None
