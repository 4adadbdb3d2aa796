"""How the agent distinguishes a full disk from other I/O errors and waits for free space."""

import errno
import os
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from sqlite3 import Connection

import pytest

from raft.errors import StorageFailed, StorageFull
from service.agent.integrity import full_disk
from service.agent.integrity.full_disk import DiskSpace, has_free_space
from service.agent.machine import ObservedMachine, translate_errors
from service.domain.codec import encode, stamp
from service.domain.commands import KvPut
from service.errors import StateUnreadable
from service.store.dbapi import dbapi2
from service.store.disk import files, wal
from tests.support.small_disk import fill, small_disk
from tests.support.state_node import open_machine


@pytest.fixture
def machine(tmp_path: Path) -> ObservedMachine:
    """Return a state machine with some data."""
    made = ObservedMachine(open_machine(tmp_path), tmp_path)
    put(made, 1, b"small")
    return made


def put(machine: ObservedMachine, index: int, value: bytes) -> None:
    """Apply one put."""
    machine.apply([(index, 1, stamp(encode(KvPut(b"key/%d" % index, value, 0)), 1))])


def no_room(connection: Connection) -> None:
    """Cap the file size so that SQLite reports a full disk."""
    pages = connection.execute("PRAGMA page_count").fetchone()[0]
    connection.execute(f"PRAGMA max_page_count = {pages}").fetchall()


def test_apply_on_a_full_disk_changes_nothing(machine: ObservedMachine) -> None:
    """The same entry can be applied once there's free space."""
    no_room(machine.store._connection)
    with pytest.raises(StorageFull, match=r"apply from index 2.*free some space"):
        put(machine, 2, bytes(400_000))
    machine.store._connection.execute("PRAGMA max_page_count = 1000000").fetchall()
    assert machine.store._connection.execute("SELECT count(*) FROM kv").fetchone() == (1,)
    put(machine, 2, bytes(400_000))
    assert machine.store.applied_index == 2
    machine.store.close()


def test_sqlite_backup_error_is_recognized_as_a_full_disk(
    tmp_path: Path, machine: ObservedMachine
) -> None:
    """SQLite's backup API only identifies a full disk in the error message."""
    put(machine, 2, bytes(3_000_000))
    with closing(dbapi2.connect(str(tmp_path / "copy"), isolation_level=None)) as target:
        target.execute("PRAGMA max_page_count = 10").fetchall()
        with pytest.raises(StorageFull), translate_errors("copy the state", tmp_path):
            machine.store._connection.backup(target)
    machine.store.close()


@pytest.mark.gate
def test_running_out_of_inodes_is_recognized_as_a_full_disk(tmp_path: Path) -> None:
    """SQLite only reports that it's "unable to open database file" if it can't create its WAL."""
    with small_disk(tmp_path, 8, inodes=20) as disk:
        open_machine(disk).close()
        for number in range(os.statvfs(disk).f_favail):
            (disk / f"ballast-{number}").touch()
        with pytest.raises(StorageFull), translate_errors("open the state", disk):
            open_machine(disk)


@pytest.mark.gate
def test_full_disk_is_recognized_after_a_crash(tmp_path: Path) -> None:
    """A crash keeps the WAL at its full size, but SQLite rebuilds its index from one block."""

    def put_until_checkpoint_is_due(machine: ObservedMachine) -> None:
        while not machine.store.checkpoint_due():
            put(machine, machine.store.applied_index + 1, b"small")

    running = tmp_path / "running"
    running.mkdir()
    before = ObservedMachine(open_machine(running), running)
    with closing(before.store), small_disk(tmp_path / "disk", 32) as disk:
        put_until_checkpoint_is_due(before)
        before.store.checkpoint()
        put(before, before.store.applied_index + 1, b"restarts the WAL")
        shutil.copytree(running, disk, dirs_exist_ok=True)
        after = ObservedMachine(open_machine(disk), disk)
        with closing(after.store):
            wal_path = wal.path_of(files.state_path(disk, 1))
            assert wal_path.stat().st_size == wal.size_of(wal.FRAMES_MAX)
            ballast = fill(disk)
            with pytest.raises(StorageFull):
                put_until_checkpoint_is_due(after)
            ballast.unlink()
            put_until_checkpoint_is_due(after)


def test_other_io_errors_are_not_reported_as_a_full_disk(
    machine: ObservedMachine, monkeypatch: pytest.MonkeyPatch
) -> None:

    def refuse(**_arguments: object) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    capture = machine.capture()
    monkeypatch.setattr("service.store.disk.snapshots.tempfile.NamedTemporaryFile", refuse)
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        capture.write(lambda _: None)
    capture.close()
    machine.store.close()


def test_restore_on_a_full_disk_keeps_the_state(
    machine: ObservedMachine, monkeypatch: pytest.MonkeyPatch
) -> None:

    def refuse(_new: Path, _path: Path) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    picture: list[bytes] = []
    capture = machine.capture()
    capture.write(picture.append)
    capture.close()
    content = iter([*picture, b""])
    monkeypatch.setattr(files, "publish", refuse)
    with pytest.raises(StorageFull, match="install a snapshot"):
        machine.restore(1, 1, lambda _: next(content))
    put(machine, 2, b"goes on")
    machine.store.close()


@pytest.mark.parametrize("reason", [errno.ENOSPC, errno.EDQUOT, errno.EIO])
def test_failed_fsync_is_never_treated_as_a_full_disk(
    machine: ObservedMachine, monkeypatch: pytest.MonkeyPatch, reason: int
) -> None:
    """After a failed fsync, the file's contents are unknown, so retrying isn't safe."""

    def refuse(_descriptor: int) -> None:
        raise OSError(reason, os.strerror(reason))

    picture: list[bytes] = []
    capture = machine.capture()
    capture.write(picture.append)
    capture.close()
    content = iter([*picture, b""])
    monkeypatch.setattr("os.fsync", refuse)
    with pytest.raises(StateUnreadable, match=f"fsync failed: {os.strerror(reason)}") as failed:
        machine.restore(1, 1, lambda _: next(content))
    assert not isinstance(failed.value, StorageFull)
    monkeypatch.undo()
    put(machine, 2, b"goes on")
    machine.store.close()


def test_blocking_queries_are_rechecked_after_the_store_is_reopened(
    tmp_path: Path, machine: ObservedMachine
) -> None:
    """Changes applied just before the disk filled up may never have been published."""
    machine.changes.clear()
    machine.store.close()
    machine.replace(open_machine(tmp_path))
    assert machine.changes.popleft().everything
    put(machine, 2, b"x")
    machine.store.close()


def test_free_space_is_checked_by_a_trial_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A quota can prevent writes even though the file system reports free space."""
    assert has_free_space(tmp_path, 4096)
    assert not has_free_space(tmp_path, 1 << 60)

    def refuse(number: int) -> Callable[..., None]:
        def fallocate(*_arguments: int) -> None:
            raise OSError(number, os.strerror(number))

        return fallocate

    monkeypatch.setattr(os, "posix_fallocate", refuse(errno.EDQUOT))
    assert not has_free_space(tmp_path, 4096)
    monkeypatch.setattr(os, "posix_fallocate", refuse(errno.EIO))
    with pytest.raises(StorageFailed, match="check the free disk space"):
        has_free_space(tmp_path, 4096)
    assert list(tmp_path.iterdir()) == []


async def test_node_waits_for_free_space_with_growing_pauses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = iter([False, False, True, True, True, True, True, True, True])
    slept: list[float] = []

    async def sleep(seconds: float) -> None:
        slept.append(seconds)

    monkeypatch.setattr(full_disk, "has_free_space", lambda _directory: next(answers))
    monkeypatch.setattr(full_disk.asyncio, "sleep", sleep)
    room = DiskSpace(tmp_path)
    for _ in range(7):
        await room.wait()
    assert slept == [0.5, 0.5, 1.0, 2.0, 4.0, 8.0, 8.0, 8.0]
