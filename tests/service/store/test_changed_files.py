"""Detection of state files that another program deletes, replaces, or overwrites."""

import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from service.domain.commands import KvPut
from service.errors import StateFileCorrupt, StateFileDetached
from service.store.disk import files, wal
from tests.support.state_node import Node, open_machine


@pytest.mark.parametrize("name", ["state-1.db", "state-1.db-wal", "state-1.db-shm", "CURRENT"])
def test_deleted_file_is_detected_while_the_data_is_still_readable(node: Node, name: str) -> None:
    node.reader.reopen()
    node.apply(KvPut(b"k", b"1"))
    node.machine.check_in_place()
    (node.directory / name).unlink()
    with pytest.raises(StateFileDetached, match=f"{name} was deleted"):
        node.machine.check_in_place()
    assert node.reader.keys(b"").keys == [b"k"]


def test_swapping_the_directory_leaves_both_copies_intact(node: Node, tmp_path: Path) -> None:
    backup = shutil.copytree(node.directory, tmp_path / "backup")
    node.apply(KvPut(b"k", b"1"))
    moved = node.directory.rename(tmp_path / "moved")
    backup.rename(node.directory)
    with pytest.raises(StateFileDetached):
        node.machine.checkpoint()
    node.close()
    for directory, index in ((node.directory, 0), (moved, 1)):
        with closing(open_machine(directory)) as machine:
            assert machine.applied_index == index


def test_no_entry_is_applied_to_an_older_copy(node: Node, tmp_path: Path) -> None:
    """Readers rely on the applied index to tell that the copy is outdated."""
    node.apply(KvPut(b"k", b"old"))
    backup = shutil.copytree(node.directory, tmp_path / "backup")
    node.apply(KvPut(b"k", b"new"))
    shutil.copytree(backup, node.directory, dirs_exist_ok=True)
    with pytest.raises(StateFileCorrupt, match="from index 2 to 1"):
        node.apply(KvPut(b"other", b""))
    with pytest.raises(StateFileCorrupt, match="from index 2 to 1"):
        node.machine.check_in_place()
    assert node.reader.applied() == 1


def test_copy_from_another_generation_is_detected(node: Node) -> None:
    files.write_current(node.directory, 7)
    with pytest.raises(StateFileCorrupt, match="generation 7 instead of 1"):
        node.machine.check_in_place()


def test_only_outside_writes_call_for_a_scrub(node: Node) -> None:
    """A checkpoint neither counts as an outside write nor conceals an earlier one."""
    node.fill(b"first")
    node.machine.checkpoint()
    assert not node.machine.was_touched()
    os.utime(files.state_path(node.directory, 1), (0, 0))
    node.fill(b"second")
    node.machine.checkpoint()
    assert node.machine.was_touched()
    node.machine.scrub_all()
    assert not node.machine.was_touched()


def test_scrub_detects_a_truncated_file(node: Node) -> None:
    os.truncate(files.state_path(node.directory, 1), wal.PAGE_BYTES)
    with pytest.raises(StateFileCorrupt, match="page 2 of"):
        node.machine.scrub_all()
