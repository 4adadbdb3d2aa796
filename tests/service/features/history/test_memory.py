"""Memory use for deletes, reverts, and trims doesn't grow with the size of the change."""

import tracemalloc
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from sqlite3 import Connection

import pytest

from service.domain import codec
from service.domain.commands import KvDeleteTree, KvPut
from service.domain.history import Revert, SetRetention, TrimHistory
from service.domain.origin import Origin
from service.features.history import removal
from service.process.gc_tuning import return_free_memory
from tests.support.state_node import STAMP_MS, Node, entry


@pytest.mark.gate
def test_a_revert_of_many_large_values_holds_only_few_at_once(tmp_path: Path) -> None:
    """Otherwise, one small request could exhaust every node's memory."""
    value = bytes(200_000)
    with closing(Node(tmp_path)) as node:
        puts = (KvPut(b"app/%d" % number, value) for number in range(50))
        node.apply(*puts, KvDeleteTree(b"app/"))
        deleted = node.machine.applied()[0]
        tracemalloc.start()
        try:
            node.machine.apply([(deleted + 1, 1, entry(Revert(deleted)))])
            peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        assert node.reader.get(b"app/49").row.value == value
    assert peak < 20 * len(value)


@pytest.mark.gate
@pytest.mark.parametrize(("count", "name", "value"), [(12, 0, 500_000), (80, 60_000, 0)])
def test_a_large_folder_is_deleted_in_several_statements(
    tmp_path: Path, count: int, name: int, value: int
) -> None:
    """SQLite can keep everything that one statement overwrites in memory."""
    keys = [b"app/%d" % number + b"x" * name for number in range(count)]
    executed: set[str] = set()
    with closing(Node(tmp_path)) as node:
        node.apply(*(KvPut(key, bytes(value)) for key in (b"app", *keys, b"app0")))
        connection = node.machine._connection
        connection.set_trace_callback(executed.add)
        node.apply(KvDeleteTree(b"app/"))
        assert set(connection.execute("SELECT key FROM kv")) == {(b"app",), (b"app0",)}
    assert sum(statement.startswith("DELETE FROM kv") for statement in executed) == 3


def peak_kib() -> int:
    """Return this process's peak memory use, including SQLite's."""
    return int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0])


@contextmanager
def growing_less_than(mib: int) -> Iterator[None]:
    """Fail if the block raises the process's peak memory by this much."""
    return_free_memory()
    Path("/proc/self/clear_refs").write_text("5")  # resets the peak; see proc(5)
    before = peak_kib()
    yield
    assert peak_kib() - before < mib * 1024


@pytest.mark.gate
def test_first_history_cleanup_measures_the_history_size_in_bounded_memory(tmp_path: Path) -> None:
    """This trim counts the whole history, which can be larger than the node's memory."""
    with closing(Node(tmp_path)) as node:
        for number in range(80):
            node.apply(KvPut(b"a", bytes([number]) * 500_000, origin=Origin(actor="blog")))
        node.machine.apply([(81, 1, entry(SetRetention(bytes_max=2**20)))])
        with growing_less_than(20):
            node.machine.apply([(82, 1, entry(TrimHistory(0)))])


@pytest.mark.gate
@pytest.mark.parametrize("is_by_age", [False, True])
def test_trimming_long_names_takes_short_steps(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_by_age: bool
) -> None:
    """A step keeps its names in memory, and 4,096 of the longest don't fit."""
    monkeypatch.setattr(removal, "NAME_BYTES_MAX", 10_000)
    remove, sizes = removal.remove_selected, []

    def measure_and_remove(connection: Connection, *writer: int) -> None:
        sizes.extend(connection.execute("SELECT total(length(key)) FROM removed").fetchone())
        remove(connection, *writer)

    monkeypatch.setattr(removal, "remove_selected", measure_and_remove)
    with closing(Node(tmp_path)) as node:
        # The short names would make an estimate from the first few revisions too low.
        keys = [b"a%d" % it for it in range(20)] + [b"b%d" % it + bytes(2_000) for it in range(50)]
        node.apply(*(KvPut(key, b"1") for key in keys), KvDeleteTree(b""))
        limits = SetRetention(days=1) if is_by_age else SetRetention(bytes_max=0)
        for command in [limits] + [TrimHistory(2**50)] * 40:
            later = codec.stamp(codec.encode(command), STAMP_MS + 10**9)
            node.machine.apply([(node.machine.applied_index + 1, 1, later)])
        assert not node.machine._connection.execute("SELECT 1 FROM revisions").fetchall()
    assert max(sizes) < 25_000
