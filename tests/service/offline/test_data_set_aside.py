"""``kvorum data set-aside`` moves a node's files so that it starts empty, but never deletes
them.
"""

from pathlib import Path

import pytest

from kvorum.cli.main import run
from raft.storage.directory import DirectoryLock
from service.agent.integrity.quarantine import Kind, quarantine_data
from service.agent.membership import rejoin
from tests.support.data_directories import contents, data_directory


def test_all_node_files_move_to_a_new_directory(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Each run creates a new directory, which automatic repair never cleans up."""
    (directory / "unrelated").write_text("kept")
    before = contents(directory)
    assert run(["data", "set-aside", str(directory)]) == 0
    (first,) = directory.glob("set-aside-*")
    assert str(first) in capsys.readouterr().err
    kept = {"LOCK", "unrelated"}
    assert contents(first) == {
        name: content for name, content in before.items() if name not in kept
    }
    assert {path.name for path in directory.iterdir()} == {*kept, first.name}
    for kind in (Kind.BY_HAND, Kind.DAMAGED, Kind.DAMAGED):
        (directory / "log.db").write_text("another")
        quarantine_data(directory, kind)
    assert len(list(directory.glob("set-aside-*"))) == 2
    assert len(list(directory.glob("damaged-*"))) == 1
    assert (first / "log.db").exists()


def test_empty_missing_or_busy_directory_is_left_alone(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["data", "set-aside", str(tmp_path)]) == 0
    assert "contains no node data" in capsys.readouterr().err
    assert run(["data", "set-aside", str(tmp_path / "absent")]) == 3
    assert "absent is not a directory" in capsys.readouterr().err
    running = data_directory(tmp_path / "n1")
    with DirectoryLock(running):
        assert run(["data", "set-aside", str(running)]) == 3
    assert "in use by process" in capsys.readouterr().err
    assert (running / "log.db").exists()


def test_node_stops_waiting_for_its_old_cluster(directory: Path) -> None:
    """A node that was rejoining when the quorum was lost can join the recovered cluster."""
    rejoin.store(directory, rejoin.RejoinInfo("c1", []))
    assert run(["data", "set-aside", str(directory)]) == 0
    assert rejoin.load(directory) is None
