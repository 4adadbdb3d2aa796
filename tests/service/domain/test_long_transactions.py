"""The cost of evaluating large transactions."""

from collections import Counter
from typing import Any, ClassVar

from service.domain.commands import TxnOperation
from service.domain.txn import evaluate

COUNT = 1_000


class Key(bytes):
    """A key that counts how often it is compared with a prefix."""

    looks: ClassVar[Counter[str]] = Counter()

    def startswith(self, *arguments: Any) -> bool:
        self.looks["startswith"] += 1
        return super().startswith(*arguments)


class EmptyState:
    """An empty state."""

    def row(self, _key: bytes) -> None:
        """Report every key as missing."""

    def value(self, _key: bytes) -> bytes:
        return b""

    def tree(self, _prefix: bytes) -> list[Any]:
        return []

    def count(self, _key: bytes, _value: bytes) -> None:
        """Accept results of any size."""

    def require_session(self, _session: str) -> None:
        """Accept any session."""

    def is_delayed(self, _key: bytes) -> bool:
        return False


def test_prefix_operation_does_not_scan_all_earlier_writes_of_its_transaction() -> None:
    """Otherwise, a transaction's cost would be quadratic in its length."""
    sets = [TxnOperation("set", Key(b"k%04d" % number), b"v") for number in range(COUNT)]
    deletes = [TxnOperation("delete-tree", Key(b"k%04d" % number)) for number in range(0, COUNT, 2)]
    trees = [TxnOperation("get-tree", Key(b"k%03d" % number)) for number in range(COUNT // 10)]
    outcome = evaluate(EmptyState(), 5, [*sets, *deletes, *trees])
    assert [row.key for row in outcome.rows[COUNT:]] == [
        b"k%04d" % number for number in range(1, COUNT, 2)
    ]
    assert len(outcome.effects) == COUNT + COUNT // 2
    assert Key.looks["startswith"] < 5 * COUNT
