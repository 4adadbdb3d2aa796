"""The state reader: indexes, listings, and isolation."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING

import pytest

from service.domain.commands import KvPut
from service.store import reader as reader_module
from service.store.reader import Totals

if TYPE_CHECKING:
    from tests.support.state_node import Node


def test_reads_of_an_empty_store_return_index_1(node: Node) -> None:
    assert node.reader.get(b"k")[:3] == (None, 1, 0)
    assert node.reader.list(b"k") == ([], 1, 0)
    assert node.reader.keys(b"") == ([], 1, 0)
    node.apply(None)
    assert node.reader.get(b"k")[:3] == (None, 1, 1)


def test_folders_are_listed_once_across_pages(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader_module, "_ROWS_PER_PAGE", 4)
    names = [
        b"%c/%d/%d" % (97 + folder, file % 3, file)
        for folder in range(7)
        for file in range(folder * 5)
    ] + [b"plain%d" % number for number in range(9)]
    node.apply(*(KvPut(name, b"v") for name in names))
    for prefix in (b"", b"c/", b"g/1", b"plain"):
        for separator in (b"", b"/", b"1"):
            folded = [
                reader_module.truncate_at_separator(name, prefix, separator)
                for name in sorted(names)
                if name.startswith(prefix)
            ]
            assert node.reader.keys(prefix, separator).keys == list(dict.fromkeys(folded)), (
                prefix,
                separator,
            )


def test_point_read_leaves_no_transaction_open(node: Node) -> None:
    """An open transaction would hide later writes and prevent the WAL from being reset."""
    node.apply(KvPut(b"k", b"1"))
    assert node.reader.get(b"k").row is not None
    node.apply(KvPut(b"k", b"2"))
    assert node.reader.get(b"k").row.value == b"2"
    busy, _, _ = node.machine._file.checkpointer.execute(
        "PRAGMA wal_checkpoint(TRUNCATE)"
    ).fetchone()
    assert busy == 0


@pytest.mark.slow
def test_concurrent_listings_are_each_consistent(node: Node) -> None:
    """A listing sees either all of a batch or none of it."""
    node.apply(*(KvPut(b"%03d" % number, b"0") for number in range(300)))
    problems: list[object] = []
    done = threading.Event()

    def work() -> None:
        while not done.is_set():
            listing = node.reader.list(b"")
            values = {row.value for row in listing.rows}
            if len(values) != 1 or len(listing.rows) != 300:
                problems.append(listing)

    threads = [threading.Thread(target=work) for _ in range(6)]
    for thread in threads:
        thread.start()
    for turn in range(30):
        node.apply(*(KvPut(b"%03d" % number, b"%d" % turn) for number in range(300)))
    done.set()
    for thread in threads:
        thread.join()
    assert problems == []
    assert len(node.reader._connections._idle) <= 4


def test_listings_have_a_time_limit(node: Node) -> None:
    node.apply(KvPut(b"k", b"v"))
    with pytest.raises(TimeoutError, match="listing timed out"):
        node.reader.list(b"", seconds_max=-1)
    with pytest.raises(TimeoutError, match="listing timed out"):
        node.reader.keys(b"", b"/", seconds_max=-1)
    assert len(node.reader.list(b"").rows) == 1


def test_totals_count_keys_and_file_bytes(node: Node) -> None:
    node.apply(KvPut(b"k", b"v"), KvPut(b"l", bytes(100_000)))
    totals = node.reader.totals()
    assert totals.keys == 2
    assert totals.log_bytes > 100_000
    node.machine.checkpoint()
    assert node.reader.totals().file_bytes > 100_000
    assert isinstance(totals, Totals)


def test_a_reader_can_not_write(node: Node) -> None:
    node.reader.get(b"k")
    with pytest.raises(reader_module.engine.DATABASE_ERRORS, match="readonly"):
        node.reader._connections.hot.execute("DELETE FROM kv")
