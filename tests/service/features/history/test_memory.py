"""Memory use for deletes, reverts, and trims doesn't grow with the size of the change."""

import tracemalloc
from contextlib import closing
from pathlib import Path

import pytest

from service.domain.commands import KvDeleteTree, KvPut
from service.domain.history import Revert, SetRetention, TrimHistory
from service.domain.origin import Origin
from service.process.gc_tuning import return_free_memory
from tests.support.state_node import Node, entry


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
def test_a_folder_of_large_values_is_deleted_in_several_statements(tmp_path: Path) -> None:
    """SQLite can keep everything that one statement overwrites in memory."""
    keys = [b"app/%d" % number for number in range(12)]
    executed: set[str] = set()
    with closing(Node(tmp_path)) as node:
        node.apply(*(KvPut(key, bytes(500_000)) for key in (b"app", *keys, b"app0")))
        connection = node.machine._connection
        connection.set_trace_callback(executed.add)
        node.apply(KvDeleteTree(b"app/"))
        assert set(connection.execute("SELECT key FROM kv")) == {(b"app",), (b"app0",)}
    assert sum(statement.startswith("DELETE FROM kv") for statement in executed) == 3


def peak_kib() -> int:
    """Return this process's peak memory use, including SQLite's."""
    return int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0])


@pytest.mark.gate
def test_first_history_cleanup_measures_the_history_size_in_bounded_memory(tmp_path: Path) -> None:
    """This trim counts the whole history, which can be larger than the node's memory."""
    with closing(Node(tmp_path)) as node:
        for number in range(80):
            node.apply(KvPut(b"a", bytes([number]) * 500_000, origin=Origin(actor="blog")))
        node.machine.apply([(81, 1, entry(SetRetention(bytes_max=2**20)))])
        return_free_memory()
        Path("/proc/self/clear_refs").write_text("5")  # resets the peak; see proc(5)
        before = peak_kib()
        node.machine.apply([(82, 1, entry(TrimHistory(0)))])
        assert peak_kib() - before < 20_000
