"""Tests that a completed disk write acknowledges only the data it contained.

The server uses real files, and the tests control when each write completes.
"""

from collections.abc import Mapping
from pathlib import Path

import pytest

from raft import Boundary, Configuration, Entry, EntryKind, HardState, Member, Ports, RaftServer
from raft.core.messages import AppendAccepted, InstallSnapshot, Message, VoteRequest
from raft.ports.storage import SnapshotSource, WriteBatch
from raft.ports.transport import TransportHandler
from raft.storage.snapshots import FileSnapshots
from raft.storage.sqlite import SqliteLog
from raft.testing.scripts.cluster import append_request
from raft.testing.servers import FAST_CONFIG, Gate, ListMachine, fake_startup_check, until

VOTERS = Configuration(voters=tuple(Member(name, name, name) for name in "abcde"))


class GatedLog(SqliteLog):
    """A SQLite log whose writes block until the test releases them one by one."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.gates: list[Gate] = []
        self.begun: list[WriteBatch] = []

    def write(self, batch: WriteBatch) -> None:
        number = len(self.begun)
        self.begun.append(batch)
        if number < len(self.gates):
            self.gates[number].pass_through()
        super().write(batch)

    def hold(self, count: int) -> None:
        """Block subsequent writes."""
        self.gates = [Gate() for _ in range(len(self.begun) + count)]
        for gate in self.gates[len(self.begun) :]:
            gate.shut()


class Wire:
    """A fake transport that records outgoing messages."""

    def __init__(self) -> None:
        self.sent: list[Message] = []
        self.message_bytes_max = 1 << 30

    async def start(self, handler: TransportHandler) -> None:
        """Do nothing."""

    def connect(self, addresses: Mapping[str, str]) -> None:
        """Do nothing."""

    def send(self, messages: tuple[Message, ...]) -> None:
        self.sent.extend(messages)

    async def send_snapshot(self, message: InstallSnapshot, source: SnapshotSource) -> None:
        """Do nothing."""

    async def stop(self) -> None:
        """Do nothing."""

    def accepted(self, term: int) -> list[int]:
        """Return the log indexes acknowledged in the given term."""
        return [
            message.match_index
            for message in self.sent
            if isinstance(message, AppendAccepted) and message.term == term
        ]


def commands(term: int, first: int, *data: bytes) -> tuple[Entry, ...]:
    """Build command entries for one term."""
    return tuple(
        Entry(first + offset, term, EntryKind.COMMAND, command)
        for offset, command in enumerate(data)
    )


async def open_follower(directory: Path) -> tuple[RaftServer, GatedLog, Wire, ListMachine]:
    """Start ``a`` in a five-node cluster, with one stored entry from leader ``b`` in term 1."""
    log = GatedLog(directory)
    wire = Wire()
    machine = ListMachine(keeps=True)
    log.reset(Boundary(configuration=VOTERS), HardState())
    snapshots = FileSnapshots(directory / "snapshots")
    ports = Ports(
        log_store=log, stable_store=log, snapshot_store=snapshots, transport=wire, machine=machine
    )
    server = RaftServer(node_id="a", config=FAST_CONFIG, ports=ports, jitter=lambda n: n - 1)
    await server.start()
    fake_startup_check(server, "b", 1)
    server.driver.receive((append_request("b", "a", 1, 0, 0, commands(1, 1, b"one"), 0),))
    await until(lambda: wire.accepted(1) == [1], "the first entry is durable")
    return server, log, wire, machine


@pytest.mark.parametrize("same_length", [True, False])
async def test_entries_replaced_during_a_disk_write_are_not_acknowledged(
    tmp_path: Path, same_length: bool
) -> None:
    """A new leader overwrites entries that are still being written.

    The replacements must not be acknowledged or applied until their own write completes.
    """
    server, log, wire, machine = await open_follower(tmp_path)
    state = server.driver.node.state
    log.hold(3)
    first = len(log.begun)
    server.driver.receive(
        (append_request("b", "a", 1, 1, 1, commands(1, 2, b"old-2", b"old-3"), 1),)
    )
    await until(lambda: len(log.begun) == first + 1, "the old entries are being written")
    new = commands(2, 2, b"new-2", b"new-3") if same_length else commands(2, 2, b"new-2")
    server.driver.receive((append_request("c", "a", 2, 1, 1, new, new[-1].index),))
    await until(lambda: state.log.last_term == 2, "the new entries are in memory")
    log.gates[first].open()
    await until(lambda: len(log.begun) == first + 2, "the old write has ended, the new one waits")
    assert [entry.data for entry in log.begun[first].entries] == [b"old-2", b"old-3"]
    ticks = state.tick_count
    await until(lambda: state.tick_count > ticks + 3, "whatever the old write led to has happened")
    assert state.log.durable == 1
    assert wire.accepted(2) == []
    assert machine.commands == [b"one"]
    log.gates[first + 1].open()
    log.gates[first + 2].open()
    await until(lambda: wire.accepted(2), "the new entries are durable")
    assert set(wire.accepted(2)) == {new[-1].index}
    await until(
        lambda: machine.commands == [b"one", *(entry.data for entry in new)], "they are applied"
    )
    await server.stop()
    again = SqliteLog(tmp_path)
    assert again.load().entries[1:] == new
    again.close()


async def test_a_vote_is_sent_only_after_its_own_disk_write(tmp_path: Path) -> None:
    server, log, wire, _ = await open_follower(tmp_path)
    state = server.driver.node.state
    state.election_elapsed = state.config.election_ticks
    log.hold(2)
    first = len(log.begun)
    server.driver.receive((append_request("b", "a", 1, 1, 1, commands(1, 2, b"two"), 1),))
    await until(lambda: len(log.begun) == first + 1, "an entry is being written")
    server.driver.receive((VoteRequest("c", "a", 7, 9, 6, transfer=True),))
    await until(lambda: state.term == 7, "the later term is known")
    log.gates[first].open()
    await until(lambda: len(log.begun) == first + 2, "the vote is being written")
    ticks = state.tick_count
    await until(
        lambda: state.tick_count > ticks + 3, "whatever the earlier write led to has happened"
    )
    assert [message for message in wire.sent if type(message).__name__ == "VoteResponse"] == []
    log.gates[first + 1].open()
    await until(
        lambda: [message for message in wire.sent if type(message).__name__ == "VoteResponse"],
        "the vote leaves",
    )
    assert log.begun[first + 1].hard_state is not None
    assert log.begun[first + 1].hard_state[:2] == (7, "c")
    await server.stop()
