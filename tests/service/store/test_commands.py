"""The effects of KV commands, as seen by the reader."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from service.domain.commands import KvDelete, KvDeleteTree, KvPut
from service.domain.entries import Row
from service.store.changes import Changes

if TYPE_CHECKING:
    from tests.support.state_node import EntryOf, Node


def test_identical_cas_put_changes_no_index(node: Node) -> None:
    node.apply(KvPut(b"k", b"v"))
    assert node.apply(KvPut(b"k", b"v", cas=1)) == [True]
    assert node.reader.get(b"k").index == 1


def test_conditions_see_earlier_entries_of_the_batch(node: Node) -> None:
    assert node.apply(
        KvPut(b"k", b"a"),
        KvPut(b"k", b"b", cas=1),
        KvPut(b"k", b"c", cas=1),
        KvPut(b"k", b"b"),
        KvPut(b"k", b"d", cas=2),
    ) == [True, True, False, True, True]
    assert node.reader.get(b"k").row == Row(b"k", b"d", 0, 0, None, 1, 5)
    assert node.apply(
        KvDelete(b"k"), KvPut(b"k", b"e", cas=5), KvPut(b"k", b"f", cas=0), KvDelete(b"k", cas=8)
    ) == [True, False, True, True]
    assert node.reader.get(b"k")[:3] == (None, 9, 9)


def test_delete_tree_with_an_empty_prefix_removes_all_keys(node: Node) -> None:
    """This includes keys that consist only of 0xff bytes."""
    node.apply(KvPut(b"\xff\xff", b"v"), KvPut(b"", b"v"), KvDeleteTree(b""))
    assert node.reader.list(b"") == ([], 3, 3)


def test_cas_after_a_tree_delete_finds_the_key_absent(node: Node) -> None:
    node.apply(KvPut(b"a/1", b"old"))
    assert node.apply(
        KvDeleteTree(b"a/"), KvPut(b"a/1", b"x", cas=1), KvPut(b"a/1", b"new", cas=0)
    ) == [True, False, True]
    assert node.reader.get(b"a/1").row == Row(b"a/1", b"new", 0, 0, None, 4, 4)


def test_flags_are_unsigned(node: Node) -> None:
    for flags in (0, 1, (1 << 63) - 1, 1 << 63, (1 << 64) - 1):
        node.apply(KvPut(b"k", b"v", flags))
        assert node.reader.get(b"k").row.flags == flags
        assert node.reader.list(b"k").rows[0].flags == flags


def test_any_bytes_are_a_key_and_a_value(node: Node) -> None:
    keys = [
        b"",
        b"\x00",
        b"\x00\xff",
        b"a\x00b",
        b"\xc3\x28",
        b"//a/../b",
        b"\xff" * 20,
        b"x" * 8_000,
    ]
    node.apply(*(KvPut(key, key[::-1]) for key in keys))
    assert {row.key: row.value for row in node.reader.list(b"").rows} == {
        key: key[::-1] for key in keys
    }
    assert [row.key for row in node.reader.list(b"").rows] == sorted(keys)
    for key in keys:
        assert node.reader.get(key).row.value == key[::-1]


def test_large_values_are_stored_whole(node: Node) -> None:
    size = 512 * 1024
    node.apply(*(KvPut(b"%d" % number, bytes([number]) * size) for number in range(8)))
    for number in range(8):
        assert node.reader.get(b"%d" % number).row.value == bytes([number]) * size
    node.apply(KvPut(b"0", bytes(size)), KvPut(b"1", b"\x01" * (size - 1) + b"\x02"))
    assert (node.reader.get(b"0").index, node.reader.get(b"1").index) == (1, 10)


def test_raft_no_op_entries_change_only_the_applied_index_and_term(node: Node) -> None:
    node.apply(KvPut(b"k", b"v"), None)
    node.term = 4
    assert node.apply(None, None) == [None, None]
    assert node.machine.applied() == (4, 4)
    assert node.reader.get(b"none")[:3] == (None, 1, 4)


def test_gap_or_repetition_in_indexes_is_refused(node: Node, entry_of: EntryOf) -> None:
    with pytest.raises(ValueError, match="entry 2 does not follow entry 0"):
        node.machine.apply([(2, 1, entry_of(KvPut(b"k", b"v")))])
    with pytest.raises(ValueError, match="entry 1 does not follow entry 1"):
        node.machine.apply([(1, 1, None), (1, 1, None)])
    assert node.machine.applied() == (0, 0)


def test_sql_statement_count_does_not_grow_with_a_batch_of_puts(node: Node) -> None:
    """Each statement releases the GIL, so a batch shares them. CAS adds a single lookup."""

    def count_statements(numbers: range, cas: int | None = None) -> int:
        # A set, because SQLite reports a statement again for each row that fires a trigger.
        statements: set[str] = set()
        node.machine._connection.set_trace_callback(statements.add)
        node.apply(*(KvPut(b"%d" % number, b"v", cas=cas) for number in numbers))
        node.machine._connection.set_trace_callback(None)
        return len(statements)

    node.apply(KvPut(b"k", b"v"))
    small_batch = count_statements(range(2))
    assert count_statements(range(2, 66)) == small_batch
    assert count_statements(range(60, 80), cas=0) == small_batch + 1


def test_empty_batch_does_nothing(node: Node) -> None:
    assert node.machine.apply([]) == []


@pytest.mark.gate
def test_huge_batch_reports_that_everything_may_have_changed(node: Node) -> None:
    """Up to 8,192 keys are named; with one more everything may have changed."""
    node.apply(*(KvPut(b"%d" % number, b"v") for number in range(8_192)))
    changes = node.machine.take_changes()
    assert (len(changes.keys), changes.everything) == (8_192, False)
    node.apply(*(KvPut(b"%d" % number, b"w") for number in range(8_193)))
    assert node.machine.take_changes() == Changes(16_385, [], [], everything=True)
    node.apply(KvPut(b"k", b"v"))
    assert node.machine.take_changes() == Changes(16_386, [b"k"], [], everything=False)
