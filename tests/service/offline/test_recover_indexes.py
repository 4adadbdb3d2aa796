"""A recovered node never reuses the indexes of writes that it may have lost."""

import time
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from kvorum.cli.main import run
from raft.core.model import HardState
from raft.ports.storage import WriteBatch
from raft.storage.sqlite import SqliteLog
from service.agent.integrity.stores import open_stores
from service.features.history import past
from service.features.state import REGISTRY
from service.store.index_offset import unused_index
from service.store.machine import KvMachine
from service.store.reader import Reader
from tests.support.data_directories import data_directory


def recover(directory: Path, *options: str) -> None:
    assert run(["data", "recover", str(directory), "--assume-fenced", "--yes", *options]) == 0


def start(directory: Path) -> tuple[int, int]:
    """Open the stores as a node does, and return the data index and the number of log entries."""
    stores = open_stores(directory, "n1", REGISTRY)
    with closing(stores.log), closing(stores.state):
        return stores.state.data_index, len(stores.log.load().entries)


@pytest.mark.parametrize(
    "crash_at", [None, (KvMachine, "apply"), (KvMachine, "checkpoint"), (SqliteLog, "reset")]
)
def test_the_first_start_skips_ahead_even_if_it_is_interrupted(
    tmp_path: Path, crash_at: Any
) -> None:
    """The log is discarded, because a member that replayed it would get the old indexes."""
    directory = data_directory(tmp_path / "n1")
    unused = unused_index()
    recover(directory)
    if crash_at:
        with mock.patch.object(*crash_at, side_effect=SystemExit), pytest.raises(SystemExit):
            start(directory)
    index, entries = start(directory)
    assert (index >= unused, entries) == (True, 0)
    assert start(directory) == (index, 0)
    with closing(Reader(directory)) as reader:
        assert len(reader.list(b"").rows) == 5


def test_the_history_rejects_the_skipped_indexes(tmp_path: Path) -> None:
    """A lost write may have had one of them, so the value at that index is unknown."""
    directory = data_directory(tmp_path / "n1")
    recover(directory)
    index, _ = start(directory)
    with closing(KvMachine(directory, REGISTRY)) as machine:
        kept, state = machine.applied_index, machine._connection
        lost = [past.replaced_by(state, at) for at in (kept, kept + 1, index - 1, index)]
        assert lost == [0, index, index, 0]
        assert past.index_at(state, time.time_ns() // 1_000_000) <= kept


def test_nothing_is_skipped_if_no_write_can_be_lost(tmp_path: Path) -> None:
    directory = data_directory(tmp_path / "n1")
    recover(directory, "--compare", str(data_directory(tmp_path / "n2", "n2")))
    assert start(directory) == (3, 6)


def test_nothing_is_skipped_once_an_older_release_has_started_the_node(tmp_path: Path) -> None:
    """Other members may have joined by then."""
    directory = data_directory(tmp_path / "n1")
    recover(directory)
    with closing(SqliteLog(directory)) as log:
        log.load()
        log.write(WriteBatch(HardState(4, "id-of-n1", 3), ()))
    assert start(directory) == (3, 6)
