"""The state machine stores failures as structured data instead of messages."""

import sqlite3
from collections.abc import Callable
from contextlib import closing

import pytest

from service.domain import quoting
from service.domain.commands import Command, Idempotent, KvLock, Txn, TxnOperation
from service.domain.results import FailureCode, OperationFailure
from service.domain.stored_texts.failures import text_of
from service.features.backup.table_validation import _is_valid
from service.features.rollouts.rows import are_candidates
from service.features.state import REGISTRY
from service.store.disk import schema, snapshots
from service.store.tables import create_sql
from tests.support.state_node import Node, entry

HEART = "\U0001fa77"
"""A character that Python only considers printable from version 3.12."""
STALE = Txn([TxnOperation("cas", HEART.encode(), index=7)])
TEXTS = """\
1 Must provide key
2 unknown KV verb "w"
3 key "k\\xff" doesn't exist
4 key "k\\xff" exists
5 failed to set key "k\\xff", index is stale
6 failed to delete key "k\\xff", index is stale
7 failed to check index, key "k\\xff" doesn't exist
8 failed index check for key "k\\xff", current modify index 103 != "w"
9 failed to check session, key "k\\xff" doesn't exist
10 failed session check for key "k\\xff", current session 103 != "w"
11 failed to lock key "k\\xff" due to lock delay
12 failed to lock key "k\\xff", lock is already held
13 failed to unlock key "k\\xff", lock isn't held, or is held by another session
14 missing session
15 invalid session "w"
16 failed session lookup: index error: UUID must be "w" characters
17 failed session lookup: index error: UUID should have maximum of "w" "-"; got 103
18 failed session lookup: index error: Input (without hyphens) must be even length
19 failed session lookup: index error: Invalid UUID: encoding/hex: invalid byte: U+0067 'g'
20 the results are longer than "w" bytes, the limit for a transaction that also writes
21 the results are longer than "w" bytes, the limit for one transaction (each key counts 103 more \
bytes); to read more, use ?recurse or /v1/scan
22 another restore or a purge has ended this one, or it took too long; nothing was changed
"""


def once(command: Txn | KvLock) -> Idempotent:
    """Wrap a command with an idempotency key, so that its result is stored."""
    return Idempotent(
        key="id",
        digest=b"d",
        memo=b"",
        since=None,
        command=command,
        entries_max=100,
        bytes_max=10_000,
    )


def apply(node: Node, *commands: Command) -> None:
    """Apply commands to a new node."""
    node.machine.apply([(index, 1, entry(command)) for index, command in enumerate(commands, 1)])


def test_the_numbers_and_texts_of_failures_never_change() -> None:
    """The state stores the codes, and Consul clients match on the messages."""
    failures = [OperationFailure(code, b"k\xff", 2, "w", 103) for code in FailureCode]
    assert [f"{failure.code} {text_of(failure)}" for failure in failures] == TEXTS.splitlines()
    shortened = OperationFailure(FailureCode.KEY_EXISTS, b"k", 600)
    assert text_of(shortened) == 'key "k"... (length 600) exists'


@pytest.mark.parametrize("command", [STALE, KvLock(TxnOperation(HEART, b"k"))])
def test_unicode_tables_do_not_affect_the_state(
    make_node: Callable[[str], Node],
    monkeypatch: pytest.MonkeyPatch,
    command: Txn | KvLock,
) -> None:
    """Simulates two nodes that quote the same character differently."""
    digests = set()
    for name, shown in (("old", "\\U0001fa77"), ("new", HEART)):
        monkeypatch.setitem(quoting._ESCAPE_TABLE, ord(HEART), shown)
        node = make_node(name)
        apply(node, once(command))
        digests.add(node.machine.digest())
    assert len(digests) == 1


def test_a_snapshot_may_have_another_layout_of_its_sql(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another version of SQLAlchemy may indent the same table differently."""
    monkeypatch.setattr(schema, "create_sql", lambda item: create_sql(item).replace("\n\t", "\n  "))
    assert snapshots._has_expected_schema(
        node.machine._connection, REGISTRY.tables, node.machine.level
    )


@pytest.mark.parametrize(("depth", "is_valid"), [(1, True), (100, False), (100_000, False)])
def test_an_archive_may_not_hide_deep_nesting_in_a_record(depth: int, is_valid: bool) -> None:
    """A worker on a newer Python could accept a record that crashes a node on an older one."""
    with_unknown_field = b"\x91\x94\xc4\x01k\xc0\xc0" + b"\x91" * depth + b"\xc0"
    with closing(sqlite3.connect(":memory:")) as connection:
        cursor = connection.execute("SELECT 1 AS id, ? AS keys", (with_unknown_field,))
        assert _is_valid(are_candidates, cursor) == is_valid
