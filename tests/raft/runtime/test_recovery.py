"""Tests for startup recovery, including interrupted snapshot installs and inconsistent storage."""

import pytest

from raft import (
    Boundary,
    HardState,
    StorageCorrupt,
)
from raft.ports.storage import WriteBatch
from raft.runtime.recovery import START_MAX, Recovered, recover
from raft.storage.memory import MemoryLog, MemorySnapshots
from raft.testing.scripts.cluster import configuration, entries
from raft.testing.servers import ListMachine, Servers

ABC = configuration("abc")
HARD = HardState(4, "a", 3)


class Disk:
    """A node's stored state at startup.

    :param log: the terms of the entries after ``boundary``.
    :param machine: the number of commands that a persistent state machine has applied, or None for
        an in-memory one.
    :param snapshots: the index and term of each stored snapshot.
    """

    def __init__(
        self,
        *log: int,
        boundary: Boundary | None = None,
        machine: tuple[int, int] | None = None,
        snapshots: tuple[tuple[int, int], ...] = (),
    ) -> None:
        start = boundary or Boundary(configuration=ABC)
        self.log = MemoryLog()
        self.log.reset(start, HARD)
        self.log.write(WriteBatch(HARD, entries(*log, first=start.index + 1)))
        self.machine = ListMachine(keeps=machine is not None)
        if machine is not None:
            self.machine.position = machine
        self.snapshots = MemorySnapshots()
        for index, term in snapshots:
            sink = self.snapshots.create(Boundary(index, term, ABC))
            sink.write(b"%d\n" % index)
            sink.commit()

    def recover(self) -> Recovered:
        """Run startup recovery on this disk."""
        return recover(
            log_store=self.log,
            stable_store=self.log,
            snapshot_store=self.snapshots,
            machine=self.machine,
        )


def test_a_node_with_an_empty_disk_starts_at_index_zero() -> None:
    found = Disk().recover()
    assert (found.applied, found.hard_state, found.log.boundary.configuration) == (0, HARD, ABC)


def test_applying_resumes_at_the_index_of_the_state_machine() -> None:
    assert Disk(1, 1, 2, machine=(2, 1)).recover().applied == 2
    assert Disk(1, 1, 2).recover().applied == 0


def test_an_in_memory_state_machine_starts_from_the_newest_snapshot() -> None:
    disk = Disk(2, 2, boundary=Boundary(5, 1, ABC), snapshots=((5, 1),))
    found = disk.recover()
    assert (found.applied, len(found.log.entries), disk.machine.restored) == (5, 2, [5])


def test_a_kill_before_a_snapshot_is_restored_keeps_the_old_state() -> None:
    disk = Disk(1, 1, machine=(2, 1), snapshots=((9, 3),))
    found = disk.recover()
    assert (
        found.applied,
        found.log.boundary.index,
        len(found.log.entries),
        disk.machine.restored,
    ) == (2, 0, 2, [])


def test_a_kill_between_snapshot_restore_and_log_reset_keeps_the_snapshot_state() -> None:
    disk = Disk(1, 1, machine=(9, 3), snapshots=((9, 3),))
    found = disk.recover()
    assert (found.applied, found.log.boundary.index, found.log.entries) == (9, 9, ())
    assert disk.log.load() == found.log
    assert disk.log.hard_state() == HARD
    assert disk.recover().applied == 9  # recovery is idempotent


def test_a_state_machine_behind_the_compacted_log_is_restored_from_the_snapshot() -> None:
    disk = Disk(boundary=Boundary(9, 3, ABC), machine=(2, 1), snapshots=((9, 3),))
    found = disk.recover()
    assert (found.applied, disk.machine.restored, found.log.boundary.index) == (9, [9], 9)


def test_the_newest_received_snapshot_is_installed_after_a_kill() -> None:
    disk = Disk(1, 1, machine=(9, 3), snapshots=((12, 4),))
    found = disk.recover()
    assert (found.applied, disk.machine.restored, found.log.boundary.index) == (12, [12], 12)


def test_an_in_memory_state_machine_finishes_an_interrupted_installation() -> None:
    disk = Disk(1, 1, snapshots=((9, 3),))
    found = disk.recover()
    assert (found.applied, found.log.boundary.index, found.log.entries) == (9, 9, ())


@pytest.mark.parametrize(
    ("disk", "text"),
    [
        (
            Disk(1, 1, machine=(7, 2)),
            "reading the log: the state ends at index 7 of term 2, but the log has no such entry",
        ),
        (
            Disk(1, 1, machine=(2, 2)),
            "reading the log: the state ends at index 2 of term 2, but the log has no such entry",
        ),
        (
            Disk(1, boundary=Boundary(5, 1, ABC), machine=(2, 1)),
            "reading the state: the state ends at index 2, but the log begins after 5",
        ),
        (
            Disk(1, boundary=Boundary(5, 1, ABC)),
            "reading the state: the state ends at index 0, but the log begins after 5",
        ),
        (
            Disk(1, boundary=Boundary(5, 1, ABC), machine=(2, 1), snapshots=((4, 1),)),
            "reading the state: the state ends at index 4, but the log begins after 5",
        ),
    ],
)
def test_a_mismatch_between_state_and_log_is_explained(disk: Disk, text: str) -> None:
    before = disk.log.load()
    with pytest.raises(StorageCorrupt) as caught:
        disk.recover()
    assert text in str(caught.value)
    assert "move the data directory aside" in caught.value.hint
    assert disk.log.load() == before


async def test_a_server_does_not_start_if_state_and_log_do_not_match() -> None:
    servers = Servers("a", keeps=True)
    servers.machines["a"].position = (7, 2)
    with pytest.raises(StorageCorrupt, match="the log has no such entry"):
        await servers.start("a")
    await servers.stop("a")


@pytest.mark.parametrize(
    ("boundary", "term", "text"),
    [
        (Boundary(configuration=ABC), 2**63 - 1, f"the term is {2**63 - 1};"),
        (Boundary(configuration=ABC), START_MAX, f"the term is {START_MAX};"),
        (Boundary(START_MAX, 1, ABC), 1, f"the last index is {START_MAX};"),
    ],
)
async def test_a_node_does_not_start_with_a_term_or_index_out_of_range(
    boundary: Boundary, term: int, text: str
) -> None:
    servers = Servers("a", keeps=True)
    servers.logs["a"].reset(boundary, HardState(term))
    servers.machines["a"].position = (boundary.index, boundary.term)
    with pytest.raises(StorageCorrupt, match=text):
        await servers.start("a")
    await servers.stop("a")


async def test_term_and_vote_survive_a_restart() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        follower = next(name for name in "abc" if name != leader)
        before = servers[follower].status()
        await servers.stop(follower)
        assert servers.logs[follower].hard_state()[:2] == (before.term, before.vote)
        await servers.start(follower)
        assert servers[follower].status().term >= before.term
