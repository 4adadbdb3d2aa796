"""Opening the state: file selection, validation, cleanup, and SQLite pragmas."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from service.domain.commands import KvPut
from service.domain.levels import FEATURE_LEVEL
from service.errors import StateFileCorrupt, StateUnreadable
from service.features.state import REGISTRY
from service.store.disk import engine, files
from service.store.disk.page_checksums import seal
from service.store.file_format import format_of
from service.store.machine import KvMachine
from service.store.reader import Reader

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.state_node import Node


def opened_by_both(directory: Path, match: str) -> None:
    """Assert that both the writer and the reader fail to open the state with this error."""
    with pytest.raises(StateUnreadable, match=match):
        KvMachine(directory, REGISTRY)
    with pytest.raises(StateUnreadable, match=match):
        Reader(directory).get(b"k")


def test_state_file_with_an_unsupported_feature_level_is_refused(node: Node) -> None:
    later = FEATURE_LEVEL + 1
    node.machine._connection.execute(f"PRAGMA user_version = {format_of(later)}")
    node.close()
    opened_by_both(
        node.directory,
        rf"state-1.db needs level {later}, but this version only supports levels up to"
        rf" {FEATURE_LEVEL}; upgrade to the version",
    )


def test_sqlite_file_of_another_application_is_refused(node: Node) -> None:
    node.machine._connection.execute("PRAGMA application_id = 5")
    node.close()
    opened_by_both(node.directory, "application ID is 0x5")


def test_state_file_without_an_applied_index_or_format_version_is_refused(node: Node) -> None:
    """Such a file was never fully initialized."""
    node.machine._connection.execute("DELETE FROM meta")
    node.close()
    with pytest.raises(StateUnreadable, match="it has no applied index"):
        KvMachine(node.directory, REGISTRY)
    with pytest.raises(StateUnreadable, match="can't be read"):
        Reader(node.directory).get(b"k")
    connection = engine.open_writer(node.directory / "state-1.db")
    connection.execute("PRAGMA user_version = 0")
    connection.close()
    seal(node.directory / "state-1.db", 0)
    opened_by_both(node.directory, "is incomplete: its format version is 0")


def test_file_that_is_no_database_is_refused(node: Node) -> None:
    node.close()
    (node.directory / "state-1.db").write_bytes(b"hello" * 1000)
    with pytest.raises(
        StateFileCorrupt,
        match=r"state-1.db: page 1 of \d+ failed its checksum \(along with \d+ other",
    ):
        KvMachine(node.directory, REGISTRY)
    seal(node.directory / "state-1.db", 0)
    opened_by_both(node.directory, "not a database")


def test_a_missing_file_is_refused(node: Node) -> None:
    """Creating an empty state instead would lose acknowledged writes."""
    node.close()
    (node.directory / "state-1.db").unlink()
    opened_by_both(node.directory, r"state-1.db is missing")
    assert not (node.directory / "state-1.db").exists()


@pytest.mark.parametrize(
    "text",
    [
        b"",
        b"state-0.db\n",
        b"../state-1.db\n",
        b"state-1.db state-2.db",
        b"\xff\x00",
        b"state-1.db" + b" " * 100 + b"x",
        b"x" * 10_000,
    ],
)
def test_damaged_pointer_to_the_current_state_file_is_refused(node: Node, text: bytes) -> None:
    node.close()
    (node.directory / "CURRENT").write_bytes(text)
    if text.startswith(b"state-1.db   "):
        assert files.read_current(node.directory) == 1
        return
    opened_by_both(node.directory, "CURRENT contains .*, not a name such as state-1.db")


def test_state_is_refused_if_the_pointer_to_the_current_state_file_is_missing(node: Node) -> None:
    """The test also checks that the fix suggested by the error works."""
    node.apply(KvPut(b"k", b"v"))
    node.close()
    (node.directory / "CURRENT").unlink()
    with pytest.raises(
        StateUnreadable,
        match=(
            r"state-1.db contains applied entries, but .*CURRENT is missing; .* create that file"
            r" containing state-1.db"
        ),
    ):
        KvMachine(node.directory, REGISTRY)
    (node.directory / "CURRENT").write_text("state-1.db")
    again = KvMachine(node.directory, REGISTRY)
    assert again.applied() == (1, 1)
    again.close()


def test_leftover_files_are_removed_by_the_writer_and_never_by_a_reader(node: Node) -> None:
    node.apply(KvPut(b"k", b"v"))
    node.close()
    rubbish = [
        "state-2.db",
        "state-2.db-wal",
        "state-2.db-shm",
        "state-7.db.new",
        "state-7.db.new-wal",
        "capture-abc_12xy.tmp",
        "CURRENT.new",
    ]
    others = ["log.db", "log.db-wal", "LOCK", "state-x.db", "notes.tmp", "state-2.db.bak"]
    for name in rubbish + others:
        (node.directory / name).write_bytes(b"x")
    reader = Reader(node.directory)
    assert reader.get(b"k").row.value == b"v"
    assert {*rubbish, *others} <= {path.name for path in node.directory.iterdir()}
    machine = KvMachine(node.directory, REGISTRY)
    names = {path.name for path in node.directory.iterdir()}
    assert names.isdisjoint(rubbish)
    assert set(others) <= names
    assert reader.get(b"k").row.value == b"v"
    reader.close()
    machine.close()


def test_pragmas_are_set_on_every_connection(node: Node) -> None:
    node.reader.list(b"")
    opened = node.reader._connections
    machine = node.machine
    capture = machine.capture()
    for connection, query_only in (
        (machine._connection, 0),
        (machine._file.checkpointer, 0),
        (opened.hot, 1),
        (opened._idle[0], 1),
        (capture._connection, 1),
    ):
        values = {
            name: connection.execute(f"PRAGMA {name}").fetchone()[0]
            for name in ("journal_mode", "synchronous", "wal_autocheckpoint", "query_only")
        }
        assert values == {
            "journal_mode": "wal",
            "synchronous": 1,
            "wal_autocheckpoint": 0,
            "query_only": query_only,
        }
    capture.close()


def test_opening_the_state_fails_if_sqlite_ignores_a_pragma(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(engine._READER, "synchronous", 9)
    with pytest.raises(StateUnreadable, match="PRAGMA synchronous is 1 after it was set to 9"):
        node.reader.get(b"k")


def test_an_old_sqlite_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Older SQLite versions can lose data."""
    monkeypatch.setattr(engine, "SQLITE_MINIMUM", (99, 0, 0))
    with pytest.raises(
        StateUnreadable,
        match=r"can lose data; 99.0.0 or newer is needed: install the pysqlite3 wheel",
    ):
        KvMachine(tmp_path, REGISTRY)
    assert list(tmp_path.iterdir()) == []


def test_unusable_directory_is_named_in_the_error(tmp_path: Path) -> None:
    with pytest.raises(
        StateUnreadable, match=r"the state in .*nowhere can't be prepared: No such file"
    ):
        KvMachine(tmp_path / "nowhere", REGISTRY)


def test_paths_may_contain_uri_characters(tmp_path: Path) -> None:
    directory = tmp_path / "a b?mode=memory#%41"
    directory.mkdir()
    machine = KvMachine(directory, REGISTRY)
    machine.apply([(1, 1, None)])
    assert Reader(directory).get(b"k").applied == 1
    assert (directory / "state-1.db").exists()
    machine.close()
