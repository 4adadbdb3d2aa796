"""How the state machine sets, clears, and expires key TTLs."""

import pytest

from service.domain import codec, commands, results
from service.domain.commands import (
    Command,
    ExpireKeys,
    KvConditional,
    KvDelete,
    KvExpiring,
    KvLock,
    KvPut,
    Txn,
    TxnOperation,
)
from service.domain.conditions import Condition
from service.domain.entries import Row, Session
from service.errors import CommandInvalid
from service.features.ttl import rows
from tests.support.state_node import STAMP_MS, Node

SESSION = "11111111-aaaa-4aaa-8aaa-111111111111"
PUT = KvPut(b"k", b"v")
EXPIRING = KvExpiring(PUT, 5_000)
LOCK = TxnOperation("lock", b"k", b"v", session=SESSION)


def at(node: Node, after_ms: int, *batch: Command, awaited: bool = True) -> list[bytes]:
    """Apply a batch timestamped ``after_ms`` after the start of the test."""
    stamped = (codec.stamp(codec.encode(command), STAMP_MS + after_ms) for command in batch)
    entries = [(at, 1, data) for at, data in enumerate(stamped, node.machine.applied_index + 1)]
    return list(node.machine.apply(entries, awaited=awaited))


def expire(node: Node, after_ms: int) -> None:
    """Delete the keys that are due."""
    at(node, after_ms, ExpireKeys(STAMP_MS + after_ms))


def deadlines(node: Node) -> dict[bytes, int]:
    """All deadlines, in milliseconds after the start of the test."""
    found, _ = node.reader.tables(lambda db: db.execute("SELECT * FROM deadlines").fetchall())
    return {key: at_ms - STAMP_MS for key, at_ms in found}


def start(node: Node, behavior: str = "delete") -> None:
    """Create a session."""
    session = Session(SESSION, "", "n1", 0, behavior, "", 0, None, None)
    at(node, 0, commands.SessionCreate(session))


def test_a_key_is_deleted_at_its_deadline(node: Node) -> None:
    """Both the leader's verified time and the entry's timestamp must have reached the deadline."""
    start(node)
    at(node, 0, EXPIRING)
    at(node, 4_999, ExpireKeys(2**64 - 1))
    at(node, 9_000, ExpireKeys(STAMP_MS + 4_999))
    assert node.reader.get(b"k").row
    node.machine.take_changes()
    expire(node, 5_000)
    assert (node.reader.get(b"k").row, deadlines(node)) == (None, {})
    assert node.machine.take_changes().keys == [b"k"]
    assert node.reader.list(b"k").index == node.machine.applied_index


def test_renewal_wins_over_a_pending_expiry(node: Node) -> None:
    """The key keeps its ModifyIndex, and survives a deletion that was proposed before."""
    start(node)
    first = results.decode(at(node, 0, EXPIRING)[0])
    node.machine.take_changes()
    renewed = results.decode(at(node, 5_100, EXPIRING, ExpireKeys(STAMP_MS + 5_100))[0])
    assert renewed == results.ExpiringResult(
        ok=True, index=first.index + 1, modify_index=first.index, expires_ms=STAMP_MS + 10_100
    )
    assert (node.reader.get(b"k").index, deadlines(node)) == (first.index, {b"k": 10_100})
    assert node.machine.take_changes().keys == [b"k"]


@pytest.mark.gate
@pytest.mark.parametrize("awaited", [True, False])
@pytest.mark.parametrize(
    ("batch", "stays"),
    [
        ([PUT], False),
        ([KvPut(b"other", b""), PUT, KvPut(b"last", b"")], False),
        ([KvPut(b"k", b"new")], False),
        ([KvPut(b"k", b"v", cas=2)], False),
        ([KvConditional(PUT, Condition())], False),
        ([Txn([TxnOperation("set", b"k", b"v")])], False),
        ([Txn([TxnOperation("get", b"k"), TxnOperation("set", b"k", b"v")])], False),
        ([Txn([TxnOperation("cas", b"k", b"v", index=2)])], False),
        ([KvLock(LOCK)], False),
        ([Txn([LOCK])], False),
        ([KvDelete(b"k")], False),
        ([commands.KvDeleteTree(b"")], False),
        ([EXPIRING, PUT], False),
        ([PUT, EXPIRING], True),
        ([KvPut(b"k", b"v", cas=99)], True),
        ([KvExpiring(KvPut(b"k", b"v", cas=0), 1_000)], True),
        ([KvExpiring(KvConditional(PUT, Condition([0])), 1_000)], True),
        ([Txn([TxnOperation("set", b"k", b"v"), TxnOperation("get", b"missing")])], True),
        ([KvLock(TxnOperation("unlock", b"k", b"v", session=SESSION))], True),
        ([commands.IfAclUnchanged(99, PUT)], True),
    ],
)
def test_write_without_a_ttl_clears_the_deadline(
    node: Node, batch: list[Command], stays: bool, awaited: bool
) -> None:
    """This applies even if the value is unchanged, and notifies caches. Failed writes keep it."""
    start(node)
    at(node, 0, EXPIRING)
    node.machine.take_changes()
    at(node, 0, *batch, awaited=awaited)
    changes = node.machine.take_changes()
    assert deadlines(node) == ({b"k": 5_000} if stays else {})
    assert stays or b"k" in changes.keys or changes.prefixes


@pytest.mark.parametrize("behavior", ["delete", "release"])
def test_ending_a_session_keeps_the_ttl_of_released_keys_but_not_of_deleted_keys(
    node: Node, behavior: str
) -> None:
    start(node, behavior)
    at(node, 0, KvLock(LOCK), EXPIRING, commands.SessionDestroy(SESSION))
    assert deadlines(node) == ({} if behavior == "delete" else {b"k": 5_000})


def test_a_locked_key_expires(node: Node) -> None:
    """As with any deletion, the session stays."""
    start(node)
    at(node, 0, KvLock(LOCK), EXPIRING)
    expire(node, 5_000)
    assert node.reader.get(b"k").row is None
    assert node.reader.sessions(SESSION).sessions


def test_expiry_deletes_the_earliest_keys_in_batches(node: Node) -> None:
    """The next log entry deletes the next batch."""
    start(node)
    puts = [KvExpiring(KvPut(b"%d" % at, b""), 9_000 - at) for at in range(rows.KEYS_MAX + 1)]
    at(node, 0, *puts)
    expire(node, 9_000)
    assert deadlines(node) == {b"0": 9_000}
    expire(node, 9_000)
    assert node.reader.totals().keys == 0


def test_restored_key_does_not_inherit_the_ttl_of_the_key_it_replaces(node: Node) -> None:
    start(node)
    at(node, 0, EXPIRING, KvExpiring(KvPut(b"other", b""), 5_000))
    part = commands.RestorePart("r", 0, [Row(b"k", b"v", 0, 0, None, 1, 1)])
    at(node, 0, commands.RestoreBegin("r"), part, commands.RestoreCommit("r", 1, 1, 1))
    assert (node.reader.totals().keys, deadlines(node)) == (1, {})


def test_a_leader_refuses_a_ttl_out_of_range() -> None:
    """A larger value would overflow the column."""
    with pytest.raises(CommandInvalid):
        codec.admit(codec.encode(KvExpiring(PUT, 2**63)), STAMP_MS)


def test_a_batched_no_op_put_is_reported_only_if_it_clears_a_ttl(node: Node) -> None:
    """Sharing an SQL statement with real changes doesn't make a put a change."""
    start(node)
    at(node, 0, EXPIRING, KvPut(b"same", b"v"))
    node.machine.take_changes()
    at(node, 0, PUT, KvPut(b"same", b"v"), KvPut(b"new", b"v"))
    assert sorted(node.machine.take_changes().keys) == [b"k", b"new"]
