"""Tests for offline cluster recovery and restore, on both in-memory and on-disk stores."""

import asyncio
import io
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from raft import (
    AddLearner,
    Boundary,
    ChangeRejected,
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Member,
    Ports,
    RaftServer,
    recover_cluster,
    restore_cluster,
)
from raft.core.model import Position
from raft.core.positions import encode_positions
from raft.offline import TERM_MAX, next_term
from raft.ports import SnapshotStore, WriteBatch
from raft.ports.storage import POSITIONS_RECORD
from raft.runtime.recovery import START_MAX
from raft.storage.memory import MemoryLog, MemorySnapshots
from raft.testing.contracts.storage import DurableLog, store_snapshot
from raft.testing.servers import FAST_CONFIG, ListMachine, until
from raft.transport.memory import MemoryNetwork

HUGE = (TERM_MAX + 1, 2**62, 2**63 - 1)
ALONE = Configuration(voters=(Member("a", "a", "a"),))
OLD = Configuration(voters=tuple(Member(name, name, name) for name in "abc"))
FORMED = Boundary(configuration=OLD)


@dataclass
class Disk:
    """A stopped node's storage. The state machine only persists if ``machine.keeps`` is set."""

    log: DurableLog
    snapshots: SnapshotStore
    reopen: Callable[[], "Disk"]
    machine: ListMachine = field(default_factory=ListMachine)

    def fill(self, *terms: int, state: HardState | None = None, start: Boundary = FORMED) -> "Disk":
        """Append commands c1, c2, … with the given terms, as a member of the old cluster."""
        self.log.reset(start, HardState())
        numbered = enumerate(terms, start.index + 1)
        entries = [Entry(at, term, EntryKind.COMMAND, b"c%d" % at) for at, term in numbered]
        self.log.write(WriteBatch(state or HardState(max(terms), "b", 1), tuple(entries)))
        return self

    def recover(self, members: Configuration = ALONE, leave_out: Iterable[int] = ()) -> Boundary:
        """Recover the cluster with this node."""
        return recover_cluster(
            log_store=self.log,
            stable_store=self.log,
            snapshot_store=self.snapshots,
            machine=self.machine,
            configuration=members,
            leave_out=set(leave_out),
            records=(("cluster", b"new"),),
        )

    def server(self, name: str, network: MemoryNetwork) -> RaftServer:
        """Reopen the storage and build a server on it."""
        disk = self.reopen()
        if not self.machine.keeps:
            self.machine = ListMachine()
        return RaftServer(
            node_id=name,
            config=FAST_CONFIG,
            ports=Ports(
                log_store=disk.log,
                stable_store=disk.log,
                snapshot_store=disk.snapshots,
                transport=network.transport(name, name),
                machine=self.machine,
            ),
        )

    def content(self) -> tuple[object, ...]:
        """Return all stored state, for before-and-after comparisons."""
        return self.log.load(), self.log.hard_state(), self.log.get("cluster")


@pytest.fixture(params=["memory", "sqlite"])
def new_disk(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[], Disk]:
    """Return a factory for empty in-memory or on-disk stores."""
    count = 0

    def in_memory() -> Disk:
        disk = Disk(MemoryLog(), MemorySnapshots(), lambda: disk)
        return disk

    def on_disk() -> Disk:
        nonlocal count
        count += 1
        return opened(tmp_path / str(count))

    def opened(directory: Path) -> Disk:
        from raft.storage.snapshots import FileSnapshots  # noqa: PLC0415 - needs SQLite
        from raft.storage.sqlite import SqliteLog  # noqa: PLC0415 - likewise

        directory.mkdir(exist_ok=True)
        log = SqliteLog(directory)

        def reopen() -> Disk:
            log.close()
            return opened(directory)

        return Disk(log, FileSnapshots(directory / "snapshots"), reopen)

    if request.param == "sqlite":
        pytest.importorskip("raft.storage.dbapi")
        return on_disk
    return in_memory


def commands(*indexes: int) -> list[bytes]:
    """Return the state machine's expected contents after applying these indexes."""
    return [b"c%d" % index for index in indexes]


async def leads(server: RaftServer) -> None:
    """Wait until a server is the leader and has committed its entire log."""
    await until(lambda: server.leads, "the server leads")
    await server.barrier()


async def test_one_surviving_node_is_recovered_as_a_new_cluster(
    new_disk: Callable[[], Disk],
) -> None:
    network = MemoryNetwork()
    old = new_disk().fill(1, 1, 2)
    empty = new_disk()
    assert old.recover() == Boundary(4, 3, ALONE)
    assert old.log.hard_state() == HardState(3, None, 1)
    assert old.log.get("cluster") == b"new"
    survivor = old.server("a", network)
    newcomer = empty.server("d", network)
    await survivor.start()
    await newcomer.start()
    newcomer.add_addresses({"a": "a"})
    try:
        await leads(survivor)
        assert old.machine.commands == commands(1, 2, 3)
        await survivor.propose([b"more"])
        await survivor.change(AddLearner(Member("d", "d", "d"), promote=True))
        await until(
            lambda: survivor.status().configuration.voter_ids == ("a", "d"),
            "the new node has a vote",
        )
        await newcomer.barrier()
        assert empty.machine.commands == old.machine.commands == [*commands(1, 2, 3), b"more"]
    finally:
        await survivor.stop()
        await newcomer.stop()


@pytest.mark.parametrize("keeps", [False, True], ids=["forgetful machine", "lasting machine"])
@pytest.mark.parametrize("newest", [(9, 3), (3, 3)], ids=["beyond the log", "against the log"])
def test_recovery_keeps_a_received_snapshot_that_was_not_yet_installed(
    new_disk: Callable[[], Disk], newest: tuple[int, int], *, keeps: bool
) -> None:
    disk = new_disk().fill(1, 1, 2)
    if keeps:
        disk.machine = ListMachine(keeps=True)
        disk.machine.apply([(1, 1, b"c1")])
    store_snapshot(disk.snapshots, Boundary(*newest, OLD), b"c1\nc2\nc9\n")
    assert disk.recover() == Boundary(newest[0] + 1, 4, ALONE)
    assert disk.machine.commands == commands(1, 2, 9)
    assert disk.log.load().boundary == Boundary(*newest, OLD)


@pytest.mark.parametrize("last_term", [2, 2**63 - 1], ids=["a later term", "no later term"])
async def test_recovery_skips_the_log_entries_it_is_told_to_skip_and_keeps_the_rest(
    new_disk: Callable[[], Disk], last_term: int
) -> None:
    disk = new_disk().fill(1, 1, 2, 2, last_term)
    disk.machine.poison = b"c3"
    disk.recover(leave_out=[3, 5])
    server = disk.server("a", MemoryNetwork())
    disk.machine.poison = b"c3"
    await server.start()
    try:
        await leads(server)
        assert disk.machine.commands == commands(1, 2, 4)
    finally:
        await server.stop()


@pytest.mark.parametrize("last_term", [2, 2**63 - 1], ids=["a later term", "no later term"])
def test_recovery_clears_the_stored_log_positions_of_the_former_members(
    new_disk: Callable[[], Disk], last_term: int
) -> None:
    """Otherwise, the old positions would make the new cluster's nodes appear to have lost data."""
    disk = new_disk().fill(1, 1, last_term)
    disk.log.put(POSITIONS_RECORD, encode_positions((Position("a", 2**62, 9),)))
    disk.recover()
    assert disk.log.get(POSITIONS_RECORD) == encode_positions(())


@pytest.mark.parametrize("huge", HUGE)
def test_recovery_discards_a_term_out_of_range(new_disk: Callable[[], Disk], huge: int) -> None:
    disk = new_disk().fill(1, 7, state=HardState(huge, "b", 2**62))
    assert disk.recover() == Boundary(3, 8, ALONE)
    assert disk.log.hard_state() == HardState(8, None, 2)


@pytest.mark.gate
@pytest.mark.parametrize("keeps", [False, True], ids=["forgetful machine", "lasting machine"])
@pytest.mark.parametrize("huge", HUGE)
async def test_recovery_keeps_the_data_of_a_log_whose_term_is_out_of_range(
    new_disk: Callable[[], Disk], huge: int, *, keeps: bool
) -> None:
    """No higher term is available, so recovery replaces the log with a snapshot of the state."""
    disk = new_disk().fill(1, huge, huge)
    if keeps:
        disk.machine = ListMachine(keeps=True)
        disk.machine.apply([(1, 1, b"c1"), (2, huge, b"c2")])
    assert disk.recover() == Boundary(4, 1, ALONE)
    assert disk.log.load() == (Boundary(4, 1, ALONE), ())
    assert disk.log.get("cluster") == b"new"
    assert disk.machine.captures_open == 0
    server = disk.server("a", MemoryNetwork())
    await server.start()
    try:
        await leads(server)
        await server.propose([b"more"])
        assert disk.machine.commands == [*commands(1, 2, 3), b"more"]
        assert server.status().term < 100
    finally:
        await server.stop()


@pytest.mark.parametrize("index", [0, 2, 6, 2**63, 2**64, -1])
def test_recovery_refuses_to_skip_an_entry_that_is_missing_or_already_applied(
    new_disk: Callable[[], Disk], index: int
) -> None:
    disk = new_disk().fill(1, 1, 2, 2, 2)
    store_snapshot(disk.snapshots, Boundary(2, 1, OLD), b"c1\nc2\n")
    before = disk.content()
    with pytest.raises(
        ChangeRejected,
        match=f"entry {index} can't be skipped: .* up to 2 are applied, and the log ends at 5",
    ):
        disk.recover(leave_out=[4, index])
    assert disk.content() == before


def test_recovery_refuses_an_unusable_configuration(new_disk: Callable[[], Disk]) -> None:
    disk = new_disk().fill(1, 1)
    before = disk.content()
    joint = Configuration(voters=ALONE.voters, outgoing=OLD.voters)
    for configuration, text in ((Configuration(), "without a voter"), (joint, "joint change")):
        with pytest.raises(ChangeRejected, match=text):
            disk.recover(configuration)
        with pytest.raises(ChangeRejected, match=text):
            restore(new_disk(), Boundary(5, 1, configuration))
    assert disk.content() == before
    full = new_disk().fill(1, start=Boundary(START_MAX - 2, 1, OLD))
    store_snapshot(full.snapshots, Boundary(START_MAX - 2, 1, OLD), b"")
    before = full.content()
    with pytest.raises(
        ChangeRejected, match=f"at index {START_MAX}; allowed: 1 to {START_MAX - 1}"
    ):
        full.recover()
    assert full.content() == before


def restore(disk: Disk, boundary: Boundary) -> None:
    """Bootstrap a cluster from a state that contains two commands."""
    restore_cluster(
        log_store=disk.log,
        snapshot_store=disk.snapshots,
        boundary=boundary,
        read=io.BytesIO(b"c1\nc2\n").read,
        records=(("cluster", b"new"),),
    )


async def test_a_restored_cluster_starts_with_the_given_state(new_disk: Callable[[], Disk]) -> None:
    network = MemoryNetwork()
    disks = {name: new_disk() for name in "abc"}
    for disk in disks.values():
        restore(disk, Boundary(70, 5, OLD))
        assert disk.log.get("cluster") == b"new"
    servers = {name: disk.server(name, network) for name, disk in disks.items()}
    await asyncio.gather(*(server.start() for server in servers.values()))
    try:
        await servers["a"].propose([b"c3"], timeout_seconds=20)
        for name, server in servers.items():
            assert await server.barrier(20) > 70
            assert disks[name].machine.commands == commands(1, 2, 3)
    finally:
        await asyncio.gather(*(server.stop() for server in servers.values()))


def test_a_restore_refuses_non_empty_storage_and_an_out_of_range_index_or_term(
    new_disk: Callable[[], Disk],
) -> None:
    used = new_disk().fill(1)
    before = used.content()
    with pytest.raises(ChangeRejected, match="use empty ones"):
        restore(used, Boundary(70, 5, OLD))
    assert used.content() == before
    assert used.snapshots.latest() is None
    disk = new_disk()
    for index, term in ((0, 1), (START_MAX, 1), (2**64, 1), (1, 0), (1, TERM_MAX + 1), (1, 2**64)):
        with pytest.raises(ChangeRejected, match=f"(index {index}|term {term}); allowed: 1 to"):
            restore(disk, Boundary(index, term, OLD))
    assert disk.snapshots.latest() is None
    store_snapshot(disk.snapshots, Boundary(1, 1, OLD), b"")
    with pytest.raises(ChangeRejected, match="use empty ones"):
        restore(disk, Boundary(70, 5, OLD))


def test_the_term_after_a_recovery_ignores_terms_out_of_range() -> None:
    assert (next_term(3, 5), next_term(3, 2**63 - 1), next_term(2**63), next_term(0, 0)) == (
        6,
        4,
        1,
        1,
    )
