"""A deterministic cluster that tests drive step by step, with no clocks or threads.

A test triggers an event (``tick``, ``propose``, ``cut``, ``hold_disk``, or ``crash``) and then
calls :meth:`Cluster.settle`, which processes each Ready, persists it, and delivers messages in the
order they were sent. To drop, duplicate, or reorder messages, edit :attr:`Cluster.wire`.

After each step, the cluster checks every node's invariants, Election Safety (at most one leader per
term), and State Machine Safety (all nodes apply the same entry at each index).
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from raft.config import RaftConfig
from raft.core.membership import AddLearner, AddVoter, Change
from raft.core.messages import AppendRequest, InstallSnapshot, Message, ProposeResponse
from raft.core.model import (
    Boundary,
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Member,
    NodeId,
    Position,
)
from raft.core.node import RaftNode
from raft.core.ready import Appended, Observation, Ready
from raft.core.roles import Role
from raft.errors import InvariantViolation
from raft.ports.storage import WriteBatch
from raft.storage.memory import MemoryLog

STEPS_MAX = 100_000
"""The step limit for :meth:`Cluster.settle`, which catches infinite message loops."""

QUICK = RaftConfig(tick_ms=10, heartbeat_ms=20, election_timeout_ms=100)
"""A ten-tick election timeout and a two-tick heartbeat interval."""


def member(node: NodeId) -> Member:
    """Return a :class:`Member` with the name ``name-<node>`` and the address ``<node>:1``."""
    return Member(node, f"name-{node}", f"{node}:1")


def configuration(voters: Iterable[NodeId], learners: Iterable[NodeId] = ()) -> Configuration:
    """Return a configuration with these members."""
    return Configuration(tuple(map(member, voters)), tuple(map(member, learners)))


def entry(index: int, term: int, data: bytes | None = None) -> Entry:
    """Return a log entry with a command. The default for ``data`` is ``b"<index>/<term>"``."""
    return Entry(index, term, EntryKind.COMMAND, b"%d/%d" % (index, term) if data is None else data)


def entries(*terms: int, first: int = 1) -> tuple[Entry, ...]:
    """Return consecutive command entries from index ``first`` on, one for each given term."""
    return tuple(entry(first + offset, term) for offset, term in enumerate(terms))


def append_request(  # noqa: PLR0917 - the message's fields, in their order
    sender: NodeId,
    to: NodeId,
    term: int,
    previous_index: int,
    previous_term: int,
    sent: tuple[Entry, ...],
    commit: int,
) -> AppendRequest:
    """Return a request to append entries that no follower forwarded."""
    labels = (0,) * len(sent)
    return AppendRequest(sender, to, term, previous_index, previous_term, sent, commit, labels)


@dataclass(slots=True)
class Server:
    """A simulated host: its disk and, while it's up, a Raft node.

    :ivar node: None while the server is down.
    :ivar log: the disk. A crash loses the entries that are not written to it.
    :ivar unwritten: the node's pending disk writes, as Ready objects.
    :ivar applied: the entries in the state machine, including those from a snapshot.
    :ivar jitter: the ticks that are added to the next election timeouts.
    """

    id: NodeId
    log: MemoryLog
    node: RaftNode | None = None
    unwritten: deque[Ready] = field(default_factory=deque)
    applied: list[Entry] = field(default_factory=list)
    disk_held: bool = False
    apply_held: bool = False
    unapplied: deque[Entry] = field(default_factory=deque)
    jitter: int = 0
    appended: list[Appended] = field(default_factory=list)
    reads: dict[int, int] = field(default_factory=dict)
    answers: list[ProposeResponse] = field(default_factory=list)
    observations: list[Observation] = field(default_factory=list)
    positions: tuple[Position, ...] = ()

    @property
    def running(self) -> RaftNode:
        """The Raft node that runs on this server.

        :raises RuntimeError: while it is down.
        """
        if self.node is None:
            raise RuntimeError(f"{self.id} is down")
        return self.node

    @property
    def commands(self) -> list[bytes]:
        """The data of the commands that were applied, in order."""
        return [item.data for item in self.applied if item.kind is EntryKind.COMMAND]

    @property
    def terms(self) -> list[int]:
        """The term of each entry in the node's log in memory, in order."""
        log = self.running.state.log
        return [log.term_at(index) or 0 for index in range(log.first_index, log.last_index + 1)]


class Cluster:
    """Several servers, and the messages between them.

    :param ids: the servers.
    :param voters: the servers that vote; by default, all.
    :param logs: the initial entries and hard state of some servers. The others have an empty log in
        term 0.
    """

    def __init__(
        self,
        ids: Iterable[NodeId],
        *,
        voters: Iterable[NodeId] | None = None,
        learners: Iterable[NodeId] = (),
        config: RaftConfig = QUICK,
        logs: dict[NodeId, tuple[Sequence[Entry], HardState]] | None = None,
    ) -> None:
        ids = tuple(ids)
        self.config = config
        self.wire: deque[Message] = deque()
        self.sent: list[Message] = []
        self.silent_after_start = False
        """Whether nodes withhold votes for one election timeout at startup, as in production."""
        self.asks_after_start = False
        """Whether nodes query peers at startup to detect a rolled-back disk, as in production."""
        self.drop: Callable[[Message], bool] = lambda _message: False
        self.snapshots: dict[tuple[int, int], list[Entry]] = {}
        self._cut: set[tuple[NodeId, NodeId]] = set()
        self._leaders: dict[int, NodeId] = {}
        self._applied: dict[int, Entry] = {}
        self._context = 0
        self._first = Boundary(
            configuration=configuration(ids if voters is None else voters, learners)
        )
        self.servers: dict[NodeId, Server] = {}
        for number, node in enumerate(ids):
            self.add_server(node, first=self._first, jitter=number)
            if logs and node in logs:
                initial_entries, hard_state = logs[node]
                self.servers[node].log.write(WriteBatch(hard_state, tuple(initial_entries)))
                self.restart(node)

    def __getitem__(self, node: NodeId) -> RaftNode:
        return self.servers[node].running

    # Test actions

    def add_server(self, node: NodeId, *, first: Boundary | None = None, jitter: int = 0) -> None:
        """Create and start a server with an empty log.

        ``first`` provides its initial membership. Without it, the server waits until a leader adds
        it.
        """
        server = Server(node, MemoryLog(), jitter=min(jitter, self.config.election_ticks - 1))
        server.log.reset(first or Boundary(), HardState())
        self.servers[node] = server
        self.restart(node)

    def tick(self, node: NodeId, count: int = 1) -> None:
        """Advance the clock of one node. Its messages wait for the next :meth:`settle`."""
        for _ in range(count):
            self[node].tick()
            self.check()

    def run(self, ticks: int, *nodes: NodeId) -> None:
        """Tick the given nodes (default: all), delivering all messages after each tick."""
        for _ in range(ticks):
            for server in self.servers.values():
                if server.node is not None and (not nodes or server.id in nodes):
                    server.node.tick()
            self.settle()

    def elect(self, node: NodeId, *, frozen: Iterable[NodeId] = ()) -> None:
        """Make ``node`` the leader, by advancing time while no other node's election timer expires.

        :param frozen: nodes whose clocks do not advance.
        :raises RuntimeError: if the node is not elected.
        """
        stopped = set(frozen)
        for _ in range(6 * self.config.election_ticks):
            for server in self.servers.values():
                if server.node is not None and server.id not in stopped:
                    if server.id != node:
                        server.node.state.election_deadline = max(
                            server.node.state.election_deadline,
                            server.node.state.election_elapsed + 2,
                        )
                    server.node.tick()
            self.settle()
            if self[node].role is Role.LEADER:
                return
        raise RuntimeError(
            f"{node} was not elected; it is a {self[node].role} in term {self[node].term}"
        )

    def propose(self, node: NodeId, *commands: bytes) -> int:
        """Propose a batch of commands on a node and return the request ID."""
        self._context += 1
        self[node].propose(commands, self._context)
        return self._context

    def write(self, node: NodeId, *commands: bytes) -> None:
        """Propose commands at a node, and process all resulting messages and writes."""
        self.propose(node, *commands)
        self.settle()

    def read(self, node: NodeId) -> int:
        """Start a linearizable read and return its request ID, a key in ``Server.reads``."""
        self._context += 1
        self[node].read(self._context)
        return self._context

    def change(self, node: NodeId, change: Change) -> None:
        """Change the membership at a node, and process all resulting messages and writes."""
        self._context += 1
        self[node].change(change, self._context)
        self.settle()

    def add_learner(self, leader: NodeId, node: NodeId) -> None:
        """Ask ``leader`` to add ``node`` as a learner, and run for two heartbeat intervals."""
        self.change(leader, AddLearner(member(node)))
        self.run(2 * self.config.heartbeat_ticks)

    def add_voter(self, leader: NodeId, node: NodeId) -> None:
        """Ask ``leader`` to add ``node`` as a learner, and then to promote it to a voter."""
        self.add_learner(leader, node)
        self.change(leader, AddVoter(member(node)))

    def cut(self, node: NodeId, *others: NodeId, one_way: bool = False) -> None:
        """Partition ``node`` from ``others`` (default: all).

        With ``one_way``, only its outbound messages are dropped.
        """
        for other in others or tuple(self.servers):
            self._cut.add((node, other))
            if not one_way:
                self._cut.add((other, node))

    def heal(self) -> None:
        """Remove all partitions."""
        self._cut.clear()

    def hold_disk(self, node: NodeId) -> None:
        """Suspend the writes to a server's disk."""
        self.servers[node].disk_held = True

    def release_disk(self, node: NodeId) -> None:
        """Resume the writes to a server's disk."""
        self.servers[node].disk_held = False
        while self.servers[node].unwritten:
            self.persist(node)

    def crash(self, node: NodeId) -> None:
        """Stop a server. Unwritten data is lost, but sent messages still arrive."""
        server = self.servers[node]
        server.node = None
        server.unwritten.clear()
        server.unapplied.clear()

    def restart(self, node: NodeId) -> None:
        """Restart a server from disk, restoring its last snapshot and replaying the log."""
        server = self.servers[node]
        self.crash(node)
        loaded = server.log.load()
        server.applied = list(self.snapshots.get((loaded.boundary.index, loaded.boundary.term), []))
        server.node = RaftNode(
            node_id=node,
            config=self.config,
            boundary=loaded.boundary,
            entries=loaded.entries,
            hard_state=server.log.hard_state(),
            applied=loaded.boundary.index,
            jitter=lambda below: min(server.jitter, below - 1),
            positions=server.positions,
            trusts_disk=not self.asks_after_start,
        )
        if not self.silent_after_start:
            server.node.state.votes_suppressed_until = server.node.state.promised_until = 0
        self.check()

    def compact(self, node: NodeId, index: int) -> Boundary:
        """Take a snapshot at ``index``, and remove the log up to this index."""
        server = self.servers[node]
        boundary = server.running.boundary_at(index)
        self.snapshots[boundary.index, boundary.term] = [
            item for item in server.applied if item.index <= index
        ]
        server.log.compact(boundary)
        server.running.compact(boundary)
        self.check()
        return boundary

    # Progress

    def settle(self) -> None:
        """Let the nodes write, apply, and exchange messages until all are idle. No time passes."""
        for _ in range(STEPS_MAX):
            worked = [
                self.pump(node) for node, server in self.servers.items() if server.node is not None
            ]
            if self.wire:
                self.deliver()
            elif not any(worked):
                return
        raise RuntimeError(
            f"the cluster did not settle after {STEPS_MAX} steps; the last message was"
            f" {self.sent[-1]}"
        )

    def pump(self, node: NodeId) -> bool:
        """Process one Ready for a node, and return whether there was any work.

        Messages are always sent, but persisting and applying are skipped while the test has them on
        hold.
        """
        server = self.servers[node]
        ready = server.running.ready()
        if ready is None:
            return self._apply(server)
        self._post(ready.messages)
        server.unapplied.extend(ready.committed)
        server.positions = server.positions if ready.positions is None else ready.positions
        server.appended.extend(ready.appended)
        server.reads.update({read.context: read.index for read in ready.reads})
        server.observations.extend(ready.observations)
        server.unwritten.append(ready)
        if not server.disk_held:
            self.persist(node)
        self._apply(server)
        self.check()
        return True

    def persist(self, node: NodeId) -> None:
        """Finish a node's oldest pending disk write, and send the messages that waited for it."""
        server = self.servers[node]
        ready = server.unwritten.popleft()
        if ready.snapshot is not None:
            server.log.reset(ready.snapshot, ready.hard_state or server.log.hard_state())
            server.applied = list(self.snapshots[ready.snapshot.index, ready.snapshot.term])
            server.unapplied.clear()
        server.log.write(WriteBatch(ready.hard_state, ready.entries))
        server.running.advance(ready.number)
        self._post(ready.messages_after_persist)
        self.check()

    def deliver(self, position: int = 0) -> None:
        """Deliver the message at ``position`` in the network's queue; by default, the oldest."""
        message = self.wire[position]
        del self.wire[position]
        self.hand_over(message)

    def hand_over(self, message: Message) -> None:
        """Pass a message to its recipient, unless the recipient is down or cut off."""
        target = self.servers.get(message.to)
        arrives = (
            target is not None
            and target.node is not None
            and (message.sender, message.to) not in self._cut
        )
        if target is not None and target.node is not None and arrives:
            if isinstance(message, ProposeResponse):
                target.answers.append(message)
            else:
                target.node.step(message)
            self.check()
        sender = self.servers.get(message.sender)
        if isinstance(message, InstallSnapshot) and sender is not None and sender.node is not None:
            sender.node.report_snapshot(message.to, message.boundary.index if arrives else 0)

    def check(self) -> None:
        """Check the invariants of each node and of the cluster.

        :raises InvariantViolation: if one does not hold.
        """
        for server in self.servers.values():
            if server.node is None:
                continue
            server.node.check_invariants()
            if (
                server.node.role is Role.LEADER
                and self._leaders.setdefault(server.node.term, server.id) != server.id
            ):
                raise InvariantViolation(
                    f"{server.id} and {self._leaders[server.node.term]} both led in term"
                    f" {server.node.term}"
                )

    # Inspection

    @property
    def leaders(self) -> list[NodeId]:
        """The nodes that consider themselves leader, in any term."""
        return [
            server.id
            for server in self.servers.values()
            if server.node is not None and server.node.role is Role.LEADER
        ]

    @property
    def terms(self) -> set[int]:
        """The terms of all running nodes."""
        return {server.node.term for server in self.servers.values() if server.node is not None}

    def commands(self, node: NodeId) -> list[bytes]:
        """Return the commands that a node has applied."""
        return self.servers[node].commands

    def members(self, node: NodeId) -> str:
        """Format a node's configuration as groups of one-letter IDs, such as ``abd/abc//c``.

        The groups are voters, outgoing voters, learners, and voters that will become learners.
        """
        membership = self[node].state.configuration
        groups = (
            membership.voters,
            membership.outgoing,
            membership.learners,
            membership.learners_next,
        )
        return "/".join("".join(member.id for member in group) for group in groups)

    def log_terms(self, node: NodeId) -> list[int]:
        """Return the term of each entry in a node's log, in order."""
        return self.servers[node].terms

    def sent_since(self, mark: int, *classes: type) -> list[Message]:
        """Return the messages in ``sent[mark:]``, optionally filtered by type."""
        return [
            message for message in self.sent[mark:] if not classes or isinstance(message, classes)
        ]

    def _post(self, messages: tuple[Message, ...]) -> None:
        for message in messages:
            self.sent.append(message)
            if not self.drop(message):
                self.wire.append(message)

    def _apply(self, server: Server) -> bool:
        if server.apply_held or not server.unapplied:
            return False
        while server.unapplied:
            item = server.unapplied.popleft()
            if self._applied.setdefault(item.index, item) != item:
                raise InvariantViolation(
                    f"{server.id} applies {item}, another node applied {self._applied[item.index]}"
                )
            if server.applied and server.applied[-1].index + 1 != item.index:
                raise InvariantViolation(
                    f"{server.id} applies {item.index} after {server.applied[-1].index}"
                )
            server.applied.append(item)
            server.running.applied_to(item.index)
        return True
