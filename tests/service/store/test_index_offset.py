"""After a restore, data indexes continue above the snapshot's index, but log indexes don't jump."""

import io
from collections.abc import Callable
from typing import Any

import pytest

from service.domain.codec import encode, stamp
from service.domain.commands import (
    KvDelete,
    KvPut,
    RestoreBegin,
    RestoreCommit,
    RestorePart,
    Txn,
    TxnOperation,
)
from service.domain.entries import Row
from service.store.index_offset import JUMP_INDEX_MAX

ROW = Row(b"old", b"1", 0, 0, None, 400, 500)


def restore(name: str, last_index: int, *records: tuple[str, bytes]) -> list[Any]:
    """Build the three commands that restore a snapshot with one key."""
    return [
        RestoreBegin(name),
        RestorePart(name, 0, [ROW], list(records)),
        RestoreCommit(name, 1, 500, 1, last_index=last_index),
    ]


@pytest.mark.parametrize("step", [1, 2, 3, 5])
def test_index_offset_is_the_same_regardless_of_batch_size(
    make_node: Callable[[str], Any], step: int
) -> None:
    """Restoring a second snapshot with a lower index doesn't decrease the indexes."""
    writes = [
        KvPut(b"a", b"1"),
        KvPut(b"a", b"1"),
        KvDelete(b"old"),
        Txn([TxnOperation("set", b"b", b"1")]),
    ]
    log = [*writes, *restore("one", 900), *writes, *restore("two", 500), *writes]
    whole = make_node("whole")
    stepwise = make_node("stepwise")
    _apply(whole, log)
    for start in range(0, len(log), step):
        _apply(stepwise, log[start : start + step])
        assert stepwise.reader.applied() == min(start + step, len(log))
    assert stepwise.machine.digest() == whole.machine.digest()
    assert [row.modify_index for row in whole.reader.list(b"").rows] == [909, 912]


def _apply(node: Any, batch: list[Any]) -> None:
    numbered = enumerate(batch, node.machine.applied_index + 1)
    node.machine.apply([(index, 1, stamp(encode(command), 1)) for index, command in numbered])


@pytest.mark.gate
def test_installing_a_snapshot_adopts_the_index_offset_of_its_source(
    make_node: Callable[[str], Any],
) -> None:
    source = make_node("source")
    target = make_node("target")
    file = io.BytesIO()
    source.apply(*restore("one", 900))
    captured = source.machine.capture()
    captured.write(file.write)
    captured.close()
    file.seek(0)
    target.machine.restore(3, 1, file.read)
    for node in (source, target):
        node.apply(KvPut(b"a", b"1"))
        assert node.reader.get(b"a")[1:3] == (902, 4)
    assert target.machine.digest() == source.machine.digest()


def test_failed_restore_leaves_the_index_offset_unchanged(node: Any) -> None:
    """The offset and the triggers are rolled back with the command."""
    _apply(node, restore("one", 900, ("unknown", b"")))
    node.apply(KvPut(b"a", b"1"))
    assert node.reader.get(b"a")[1:3] == (4, 4)


def test_writes_work_after_a_restore_with_the_highest_possible_index(node: Any) -> None:
    node.apply(*restore("one", 2**64 - 1), *restore("two", 2**63 - 1))
    assert node.apply(KvPut(b"a", b"1")) == [True]
    assert node.reader.get(b"a")[1:3] == (JUMP_INDEX_MAX + 5, 7)
