"""Tests for the SQLite log's connection settings, transactions, and error handling."""

import errno
import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.exc import OperationalError

from raft.core.model import Boundary, Entry, EntryKind, HardState
from raft.errors import (
    DirectoryLocked,
    InvariantViolation,
    StorageCorrupt,
    StorageDetached,
    StorageError,
    StorageFailed,
    StorageVersion,
)
from raft.ports import WriteBatch
from raft.storage.dbapi import dbapi2
from raft.storage.engine import PRAGMAS, check_sqlite_version, open_engine
from raft.storage.sqlite import SqliteLog
from raft.testing.contracts.storage import make_entries, raised


@pytest.fixture
def store(tmp_path: Path) -> Iterator[SqliteLog]:
    log = SqliteLog(tmp_path)
    yield log
    log.close()


def test_every_new_connection_has_the_required_sqlite_pragmas(tmp_path: Path) -> None:
    SqliteLog(tmp_path).close()
    engine = open_engine(tmp_path / "log.db")
    for _ in range(3):
        with engine.connect() as connection:
            for name, _value, expected in PRAGMAS:
                assert connection.exec_driver_sql(f"PRAGMA {name}").scalar_one() == expected
            assert connection.exec_driver_sql("PRAGMA journal_mode").scalar_one() == "wal"
            assert connection.exec_driver_sql("PRAGMA synchronous").scalar_one() == 2, (
                "a commit must be synced"
            )
        engine.dispose()


@pytest.mark.parametrize(
    "name", ["My%20Project", "feature%2Fx", "what?", "a?mode=ro", "a b", "c#", "100%", "a:b@é"]
)
def test_any_directory_can_hold_the_log(tmp_path: Path, name: str) -> None:
    """Characters that are special in a URL don't change where the log is stored."""
    directory = tmp_path / name
    directory.mkdir()
    entries = make_entries(1, 1)
    with closing(SqliteLog(directory)) as log:
        log.write(WriteBatch(HardState(1, None, 0), entries))
    with closing(SqliteLog(directory)) as log:
        assert list(log.load().entries) == list(entries)
    assert list(tmp_path.iterdir()) == [directory]


def test_dots_after_a_symlink_do_not_move_the_log(tmp_path: Path) -> None:
    for name in "disk/target", "disk/data", "data":
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "link").symlink_to("disk/target")
    with closing(SqliteLog(tmp_path / "link/../data")) as log:
        log.write(WriteBatch(HardState(1, None, 0), make_entries(1, 1)))
    assert not list((tmp_path / "data").iterdir())
    with closing(SqliteLog(tmp_path / "disk/data")) as log:
        assert len(log.load().entries) == 1


def test_only_the_owner_can_use_the_files(tmp_path: Path) -> None:
    """The files are created with mode 0600 regardless of the umask."""
    before = os.umask(0)
    try:
        made = SqliteLog(tmp_path)
        made.write(WriteBatch(HardState(1, None, 0), make_entries(1, 1)))
        modes = {path.name: path.stat().st_mode & 0o777 for path in tmp_path.iterdir()}
        made.close()
    finally:
        os.umask(before)
    assert modes == dict.fromkeys(("log.db", "log.db-wal", "log.witness"), 0o600)


def test_an_error_does_not_quote_what_was_written(tmp_path: Path) -> None:
    """SQL parameters include log entries, which may contain secrets."""
    with (
        open_engine(tmp_path / "log.db").connect() as connection,
        pytest.raises(OperationalError) as raised_error,
    ):
        connection.exec_driver_sql("INSERT INTO nowhere VALUES (?)", (b"a secret",))
    assert "INSERT INTO nowhere" in str(raised_error.value)
    assert "a secret" not in str(raised_error.value)


def test_a_pragma_that_cannot_be_set_is_an_error(tmp_path: Path) -> None:
    """Incremental vacuum can't be enabled on a file that was created without it."""
    connection = dbapi2.connect(tmp_path / "log.db")
    connection.execute("CREATE TABLE a (b)")
    connection.close()
    engine = open_engine(tmp_path / "log.db")
    error = raised(StorageFailed, engine.connect)
    assert "PRAGMA auto_vacuum is 0" in str(error)


def test_a_second_connection_to_an_open_log_database_is_refused(
    store: SqliteLog, tmp_path: Path
) -> None:
    with pytest.raises(Exception, match="QueuePool limit"):
        store._engine.connect()
    raised(DirectoryLocked, lambda: SqliteLog(tmp_path))
    store.write(WriteBatch(entries=make_entries(1, 1)))


@pytest.mark.parametrize(
    ("found", "accepted"),
    [
        ((3, 40, 1), False),
        ((3, 51, 2), False),
        ((3, 51, 3), True),
        ((3, 53, 0), True),
        ((4, 0, 0), True),
    ],
)
def test_old_sqlite_versions_are_refused(found: tuple[int, int, int], accepted: bool) -> None:
    if accepted:
        check_sqlite_version(found)
        return
    error = raised(StorageVersion, lambda: check_sqlite_version(found))
    assert ".".join(map(str, found)) in str(error)
    assert "3.51.3" in str(error)


def test_the_sqlite_version_is_checked_before_the_log_is_created(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dbapi2, "sqlite_version_info", (3, 40, 1))
    raised(StorageVersion, lambda: SqliteLog(tmp_path))
    assert not list(tmp_path.iterdir())


def test_a_batch_is_written_with_one_sql_statement(store: SqliteLog) -> None:
    """A single INSERT needs only one transaction, one fsync, and one release of the GIL."""
    statements: list[str] = []
    store._driver.set_trace_callback(statements.append)
    for first, count in ((1, 1), (2, 16), (18, 64), (82, 255)):
        store.write(WriteBatch(HardState(1, "a", first), make_entries(first, first + count - 1)))
    assert [statement.split()[0] for statement in statements] == ["INSERT"] * 4
    statements.clear()
    store.write(WriteBatch(None, make_entries(330, 340, term=2)))
    assert [statement.split()[0] for statement in statements] == [
        "BEGIN",
        "DELETE",
        "INSERT",
        "COMMIT",
    ]
    statements.clear()
    store.write(WriteBatch())
    assert not statements


def test_sqlalchemy_sees_every_statement_except_pragmas(store: SqliteLog) -> None:
    executed: list[str] = []
    seen: list[str] = []
    store._driver.set_trace_callback(executed.append)
    event.listen(
        store._connection,
        "before_cursor_execute",
        lambda _connection, _cursor, statement, *_: seen.append(statement),
    )
    store.write(WriteBatch(HardState(1, "a")))
    store.write(WriteBatch(None, make_entries(1, 600)))
    store.write(WriteBatch(HardState(2), make_entries(500, 510, term=2)))
    store.write(WriteBatch(None, (Entry(511, 2, EntryKind.COMMAND, bytes(100_000)),)))
    store.put("name", b"value")
    store.compact(Boundary(400, 1))
    store.load()
    store.reset(Boundary(900, 3), HardState(3))

    def verbs(statements: list[str]) -> list[str]:
        return [text.split()[0] for text in statements if not text.startswith(("PRAGMA", "--"))]

    assert {"INSERT", "SELECT", "UPDATE", "DELETE"} <= set(verbs(executed))
    assert verbs(seen) == verbs(executed)


def test_no_call_leaves_a_transaction_open(store: SqliteLog) -> None:
    driver = store._connection.connection.driver_connection
    assert driver is not None
    calls = (
        lambda: store.write(WriteBatch(HardState(1), make_entries(1, 10))),
        lambda: store.write(WriteBatch(HardState(2), make_entries(8, 600, term=2))),
        lambda: store.put("name", b"value"),
        lambda: store.compact(Boundary(5, 1)),
        store.load,
        lambda: store.reset(Boundary(9, 9), HardState(9)),
    )
    for call in calls:
        call()
        assert not driver.in_transaction


def test_numbers_beyond_63_bits_are_refused(store: SqliteLog) -> None:
    huge = 2**63
    for batch in (
        WriteBatch(entries=(Entry(1, huge, EntryKind.NOOP, b""),)),
        WriteBatch(hard_state=HardState(huge)),
        WriteBatch(HardState(1, None, huge)),
    ):
        error = raised(InvariantViolation, lambda batch=batch: store.write(batch))  # type: ignore[misc]  # the default binds the loop variable
        assert str(huge) in str(error)
    assert store.load() == (Boundary(), ())
    assert store.hard_state() == HardState()


def test_the_store_is_unusable_after_a_failed_write(store: SqliteLog, tmp_path: Path) -> None:
    store.write(WriteBatch(HardState(1), make_entries(1, 3)))
    store._execute("PRAGMA max_page_count = 1")
    big = tuple(entry._replace(data=bytes(50_000)) for entry in make_entries(4, 9))
    error = raised(StorageFailed, lambda: store.write(WriteBatch(HardState(2), big)))
    assert "SQLITE_FULL" in str(error)
    assert "free some space" in error.hint
    store._execute("PRAGMA max_page_count = 1000000")
    calls = (
        lambda: store.write(WriteBatch(entries=make_entries(4, 4))),
        lambda: store.put("a", b"b"),
        lambda: store.compact(Boundary(1, 1)),
        lambda: store.reset(Boundary(9, 1), HardState()),
        lambda: store.get("a"),
        store.hard_state,
        store.load,
    )
    for call in calls:
        assert "is no longer usable" in str(raised(StorageFailed, call))
    store.close()
    opened = SqliteLog(tmp_path)
    assert opened.load().entries == make_entries(1, 3)
    assert opened.hard_state() == HardState(1)
    opened.close()


def test_a_failed_transaction_rolls_back_and_closes_the_store(
    store: SqliteLog, tmp_path: Path
) -> None:
    store.write(WriteBatch(HardState(1), make_entries(1, 9)))

    def fail(_connection: object, _cursor: object, statement: str, *_: object) -> None:
        if statement == "COMMIT":
            raise OSError(errno.EIO, "Input/output error")

    event.listen(store._engine, "before_cursor_execute", fail)
    error = raised(
        StorageFailed, lambda: store.write(WriteBatch(HardState(2), make_entries(5, 6, term=2)))
    )
    assert "Input/output error" in str(error)
    raised(StorageFailed, store.load)
    store.close()
    opened = SqliteLog(tmp_path)
    assert opened.load().entries == make_entries(1, 9)
    assert opened.hard_state() == HardState(1)
    opened.close()


def test_using_a_closed_store_raises_a_storage_error(store: SqliteLog) -> None:
    store.close()
    assert "closed" in str(raised(StorageFailed, store.load))


def test_opening_a_log_in_a_missing_directory_names_it_in_the_error(tmp_path: Path) -> None:
    error = raised(StorageFailed, lambda: SqliteLog(tmp_path / "absent"))
    assert str(tmp_path / "absent") in error.cause
    assert "exists" in error.hint


def test_sqlite_errors_are_raised_as_storage_errors(tmp_path: Path) -> None:
    (tmp_path / "log.db").mkdir()
    raised(StorageError, lambda: SqliteLog(tmp_path))


def test_other_programs_can_read_a_closed_log(tmp_path: Path) -> None:
    store = SqliteLog(tmp_path)
    store.write(WriteBatch(entries=make_entries(1, 3)))
    store.close()
    assert sorted(path.name for path in tmp_path.iterdir()) == ["log.db", "log.witness"]
    engine = create_engine(f"sqlite+pysqlite:///{tmp_path / 'log.db'}", module=dbapi2)
    with engine.connect() as connection:
        assert (
            connection.execute(
                text("SELECT count(*) FROM entries WHERE log_index > 0")
            ).scalar_one()
            == 3
        )
        assert (
            connection.execute(text("PRAGMA application_id")).scalar_one().to_bytes(4, "big")
            == b"RaLg"
        )
    engine.dispose()


def test_erasing_leaves_no_byte_of_removed_entries(store: SqliteLog, tmp_path: Path) -> None:

    def write(first: int, datas: list[bytes]) -> tuple[Entry, ...]:
        entries = tuple(
            Entry(index=index, term=1, kind=EntryKind.COMMAND, data=data)
            for index, data in enumerate(datas, first)
        )
        store.write(WriteBatch(HardState(term=1), entries))
        return entries

    def traces() -> list[str]:
        return [path.name for path in tmp_path.iterdir() if b"secret" in path.read_bytes()]

    write(1, [b"secret" * (2_000 if number % 500 == 0 else 2) for number in range(5_010)])
    store.put("name", b"n1")
    kept = write(5_001, [b"kept"] * 3)
    store.compact(Boundary(5_000, 1))
    assert traces()
    assert not store.erase()
    kept += write(5_004, [b"between two steps"])
    while not store.erase():
        pass
    assert traces() == []
    kept += write(5_005, [b"later"])
    store.close()
    with closing(SqliteLog(tmp_path)) as reopened:
        assert reopened.load() == (Boundary(5_000, 1), kept)
        assert (reopened.hard_state().term, reopened.get("name")) == (1, b"n1")


def test_write_fails_after_the_files_are_replaced(store: SqliteLog, tmp_path: Path) -> None:
    """Tools like rsync rename a copy over each file, so a restart wouldn't find the write."""
    for name in ("log.db", "log.db-wal"):
        (tmp_path / "copy").write_bytes((tmp_path / name).read_bytes())
        (tmp_path / "copy").replace(tmp_path / name)
    with pytest.raises(StorageDetached, match=r"log\.db-wal was replaced"):
        store.put("record", b"value")
    with pytest.raises(StorageDetached, match=r"log\.db was replaced"):
        store.check_in_place()


@pytest.mark.parametrize("is_idle", [False, True])
def test_log_that_is_overwritten_while_open_is_rejected(
    store: SqliteLog, tmp_path: Path, is_idle: bool
) -> None:
    """Unlike rsync, cp writes into the existing files. Reopening them doesn't hide the loss."""
    store.put("record", b"old")
    backup = {path: path.read_bytes() for path in tmp_path.iterdir()}
    store.put("record", b"new")
    for path, content in backup.items():
        path.write_bytes(content)
    if not is_idle:
        with pytest.raises(StorageCorrupt, match="overwritten with an older copy"):
            store.put("another", b"value")
    store.close()
    with pytest.raises(StorageCorrupt):
        SqliteLog(tmp_path)
