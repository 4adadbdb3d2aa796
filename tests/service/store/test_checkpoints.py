"""WAL checkpoints of the state file during concurrent reads and writes."""

from __future__ import annotations

import mmap
import threading
from contextlib import closing
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest

from service.domain.commands import KvPut
from service.store import statements
from service.store.disk import engine, files, wal
from service.store.disk.page_checksums import PageChecksums
from service.store.disk.state_file import CHECKPOINT_ATTEMPTS
from service.store.machine import KvMachine

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.state_node import Node

LIMIT_MIB = wal.size_of(wal.FRAMES_MAX) / 2**20
SECOND_CHANGE_COUNTER = 56
"""An offset in the WAL index. See https://sqlite.org/walformat.html#the_wal_index_header."""


def test_checkpoint_blocked_by_a_reader_reports_no_progress(node: Node) -> None:
    """While a reader holds an old snapshot, the last completed checkpoint's index is returned."""
    node.apply(KvPut(b"k", b"1"))
    assert node.machine.checkpoint() == 1
    node.apply(KvPut(b"k", b"2"))
    connections = node.reader._connections or node.reader._replace(None)
    with connections.borrow() as connection:
        connection.execute(statements.META).fetchone()
        node.apply(KvPut(b"k", b"3"))
        assert [node.machine.checkpoint() for _ in range(3)] == [1, 1, 1]
    assert node.machine.checkpoint() == 3


@pytest.mark.gate
def test_concurrent_checkpoint_reports_only_applied_entries(node: Node) -> None:
    claims: list[tuple[int, int]] = []
    done = threading.Event()

    def work() -> None:
        while not done.is_set():
            claims.append((node.machine.checkpoint(), node.machine.applied_index))

    thread = threading.Thread(target=work)
    thread.start()
    for number in range(300):
        node.apply(KvPut(b"%d" % number, bytes(500)), KvPut(b"k", b"%d" % number))
    done.set()
    thread.join()
    assert all(durable <= applied for durable, applied in claims)
    assert [durable for durable, _ in claims] == sorted(durable for durable, _ in claims)
    assert node.machine.checkpoint() == 600


@pytest.mark.parametrize("busy_attempts", range(1, CHECKPOINT_ATTEMPTS + 1))
def test_checkpoint_survives_a_writer_that_stalls_in_its_commit(
    node: Node, monkeypatch: pytest.MonkeyPatch, busy_attempts: int
) -> None:
    """A commit updates two copies of the WAL index's header, and SQLite is busy in between."""
    node.apply(KvPut(b"k", b"1"))
    state = node.machine._file
    checkpointer = state.checkpointer
    results = []

    def execute(statement: str) -> Any:
        if "NOOP" not in statement or len(results) == busy_attempts:
            return checkpointer.execute(statement)
        state.writer.execute("BEGIN IMMEDIATE")
        index[SECOND_CHANGE_COUNTER] ^= 1
        cursor = checkpointer.execute(statement)
        results.append(cursor.fetchone())
        index[SECOND_CHANGE_COUNTER] ^= 1
        state.writer.execute("ROLLBACK")
        return Mock(fetchone=lambda: results[-1])

    with (
        state.path.with_name(f"{state.path.name}-shm").open("r+b") as file,
        mmap.mmap(file.fileno(), 0) as index,
        monkeypatch.context() as patch,
    ):
        patch.setattr(state, "checkpointer", Mock(execute=execute))
        assert node.machine.checkpoint() == (busy_attempts < CHECKPOINT_ATTEMPTS)
    assert results == [(1, -1, -1)] * busy_attempts
    node.apply(KvPut(b"k", b"2"))
    assert node.machine.checkpoint() == 2
    state.pages.check(repair=False)


def test_long_wal_is_reset_under_load(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """The last checkpoint step pauses writes, so that the next entry restarts the WAL."""
    monkeypatch.setattr(wal, "FRAMES_MAX", 20)
    log = wal.path_of(files.state_path(node.directory, 1))
    pages = node.machine._file.pages
    steps = 0

    def busy(*arguments: Any) -> None:
        nonlocal steps
        steps += 1
        PageChecksums.record(pages, *arguments)
        # Unless writes are paused, apply an entry while pages are being copied.
        if node.machine._apply_lock.acquire(blocking=False):
            node.machine._apply_lock.release()
            node.apply(KvPut(b"busy", b"%d" % steps))

    node.apply(KvPut(b"k", b"first"))
    monkeypatch.setattr(pages, "record", busy)
    node.machine.checkpoint()
    assert steps == 1
    salts = wal.salts(log)
    for number in range(30):
        node.apply(KvPut(b"k", b"%d" % number))
    node.machine.checkpoint()
    assert (steps, wal.salts(log)) == (4, salts)
    size = log.stat().st_size
    for number in range(30):
        node.apply(KvPut(b"k", b"%d again" % number))
    assert wal.salts(log) != salts
    assert log.stat().st_size == size
    assert node.machine.checkpoint() == node.machine.applied_index


def test_write_during_the_first_checkpoint_after_a_reopen(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A worker keeps the old WAL alive, and the first write resets it."""
    for number in range(20):
        node.apply(KvPut(b"%d" % number, bytes(3000)))
    with closing(engine.open_reader(files.state_path(node.directory, 1))) as worker:
        engine.position(worker)
        node.machine.close()
        node.machine = KvMachine(node.directory, node.machine.registry)
        pages = node.machine._file.pages

        def record_after_a_write(*arguments: Any) -> None:
            if not node.machine._apply_lock.locked():
                node.apply(KvPut(b"concurrent", bytes(50_000)))
            PageChecksums.record(pages, *arguments)

        with monkeypatch.context() as patches:
            patches.setattr(pages, "record", record_after_a_write)
            assert node.machine.checkpoint() == 20
        node.machine.scrub_all()


def test_wal_of_the_maximum_size_fits_in_the_first_index_block(tmp_path: Path) -> None:
    """Otherwise, the index could be the first file to grow on a full disk."""
    path, index = tmp_path / "state.db", tmp_path / "state.db-shm"
    with closing(engine.open_new(path)) as connection:
        connection.execute("PRAGMA user_version = 1")
        block_bytes = index.stat().st_size
        frames = 0
        while index.stat().st_size == block_bytes:
            frames += 1
            assert wal.path_of(path).stat().st_size == wal.size_of(frames)
            connection.execute("PRAGMA user_version = 1")  # commits exactly one frame
    assert frames == 4_062
    assert frames > wal.FRAMES_MAX


def write_until_due(node: Node, value_bytes: int) -> float:
    """Write until a checkpoint is due, and return the size of the WAL in MiB."""
    path = wal.path_of(files.state_path(node.directory, 1))
    while not node.machine.checkpoint_due():
        node.apply(KvPut(b"%d" % node.machine.applied_index, bytes(value_bytes)))
        assert path.stat().st_size < 2 * LIMIT_MIB * 2**20
    return path.stat().st_size / 2**20


@pytest.mark.gate
@pytest.mark.parametrize("value_bytes", [1, 200_000])
def test_checkpoint_is_due_when_the_wal_reaches_its_limit(node: Node, value_bytes: int) -> None:
    """The limit doesn't depend on how many rows changed, and applies again after a checkpoint."""
    for _ in range(2):
        assert LIMIT_MIB < write_until_due(node, value_bytes) < LIMIT_MIB + 1
        node.machine.checkpoint()
        assert not node.machine.checkpoint_due()


@pytest.mark.gate
def test_wal_shrinks_after_a_reader_blocked_checkpoints(node: Node) -> None:
    """A blocked checkpoint is retried after another quarter of the limit, not on every write."""
    with closing(node.machine.pin_state()):
        write_until_due(node, 200_000)
        node.machine.checkpoint()
        assert 1.25 * LIMIT_MIB < write_until_due(node, 200_000) < 1.25 * LIMIT_MIB + 2
    node.machine.checkpoint()
    assert LIMIT_MIB < write_until_due(node, 200_000) < LIMIT_MIB + 1
