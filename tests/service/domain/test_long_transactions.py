"""Transactions of many operations, evaluated over a state that holds nothing."""

from collections import Counter
from typing import Any, ClassVar

from service.domain.commands import TxnOperation
from service.domain.txn import evaluate

COUNT = 1_000


class Key(bytes):
    """A key that counts how often it is compared with a prefix."""

    looks: ClassVar[Counter[str]] = Counter()

    def startswith(self, *arguments: Any) -> bool:
        """As of bytes."""
        self.looks["startswith"] += 1
        return super().startswith(*arguments)


class Nothing:
    """A state without keys."""

    def row(self, _key: bytes) -> None:
        """None."""

    def value(self, _key: bytes) -> bytes:
        """Of no key."""
        return b""

    def tree(self, _prefix: bytes) -> list[Any]:
        """None."""
        return []

    def count(self, _key: bytes, _value: bytes) -> None:
        """There is no limit."""

    def require_session(self, _session: str) -> None:
        """None."""

    def is_delayed(self, _key: bytes) -> bool:
        """No key is."""
        return False


def test_prefix_operation_does_not_scan_all_earlier_writes_of_its_transaction() -> None:
    """Its cost does not grow with the number of operations before it, so that of a transaction does
    not grow with the square of its length.
    """
    sets = [TxnOperation("set", Key(b"k%04d" % number), b"v") for number in range(COUNT)]
    deletes = [TxnOperation("delete-tree", Key(b"k%04d" % number)) for number in range(0, COUNT, 2)]
    trees = [TxnOperation("get-tree", Key(b"k%03d" % number)) for number in range(COUNT // 10)]
    outcome = evaluate(Nothing(), 5, [*sets, *deletes, *trees])
    assert [row.key for row in outcome.rows[COUNT:]] == [
        b"k%04d" % number for number in range(1, COUNT, 2)
    ]
    assert len(outcome.effects) == COUNT + COUNT // 2
    assert Key.looks["startswith"] < 5 * COUNT
