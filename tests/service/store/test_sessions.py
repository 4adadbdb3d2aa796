"""Sessions, locks and lock-delays in the state, seen through the reader."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from service.domain import results
from service.domain.commands import (
    EndLockDelay,
    KvDelete,
    KvLock,
    KvPut,
    SessionCreate,
    SessionDestroy,
    SessionExpire,
    SessionRenew,
    Txn,
    TxnOperation,
)
from service.domain.entries import Row, ServiceCheck, Session
from service.domain.results import SessionResult, WriteResult
from service.domain.stored_texts.failures import text_of
from service.store.changes import Timer, TimerKind
from service.store.reader import Sessions
from service.store.rows import sessions as session_rows
from tests.support.state_node import entry, failure_messages

if TYPE_CHECKING:
    from collections.abc import Callable

    from service.domain.commands import Command
    from tests.support.state_node import EntryOf, Node

ONE = "11111111-aaaa-4aaa-8aaa-111111111111"
TWO = "22222222-bbbb-4bbb-8bbb-222222222222"
DELAY_NS = 15 * 10**9
TTL_NS = 10 * 10**9


def session(
    id_: str = ONE,
    behavior: str = "release",
    lock_delay_ns: int = 0,
    ttl_ns: int = 0,
    **changes: Any,
) -> Session:
    made = Session(
        id_,
        "name",
        "n1",
        lock_delay_ns,
        behavior,
        "10s" if ttl_ns else "",
        ttl_ns,
        ["serfHealth"],
        None,
    )
    return made._replace(**changes)


def lock(
    key: bytes, id_: str = ONE, value: bytes = b"v", flags: int = 0, verb: str = "lock"
) -> KvLock:
    """Build a command that acquires or releases a lock."""
    return KvLock(TxnOperation(verb, key, value, flags, session=id_))


class CommandApplier:
    """Applies commands one by one."""

    def __init__(self, node: Node, entry_of: EntryOf) -> None:
        self._node = node
        self._entry_of = entry_of

    def raw(self, command: Command) -> bytes:
        """Apply a command and return its encoded result."""
        index = self._node.machine.applied_index + 1
        return self._node.machine.apply([(index, self._node.term, self._entry_of(command))])[0]

    def __call__(self, command: Command) -> WriteResult:
        """Apply a write and return its decoded result."""
        return results.decode(self.raw(command))


@pytest.fixture
def apply(node: Node, entry_of: EntryOf) -> CommandApplier:
    return CommandApplier(node, entry_of)


def test_creating_and_destroying_sessions_updates_the_session_list_and_its_index(
    node: Node, apply: CommandApplier
) -> None:
    full = session(
        name="é\0",
        node_checks=None,
        service_checks=[ServiceCheck("serfHealth", "x")],
        ttl_ns=TTL_NS,
    )
    assert node.reader.sessions() == Sessions([], 1, 0)
    assert apply(SessionCreate(full)).ok
    assert apply(SessionCreate(session(TWO, node="N2", node_checks=[]))).ok
    kept = full._replace(create_index=1, modify_index=1)
    assert node.reader.sessions(ONE) == Sessions([kept], 2, 2)
    assert [found.id for found in node.reader.sessions().sessions] == [ONE, TWO]
    assert [found.id for found in node.reader.sessions(node="n2").sessions] == [TWO]
    apply(KvPut(b"k", b"v"))
    assert node.reader.sessions().index == 2
    assert apply(SessionDestroy(TWO)).ok
    assert apply(SessionDestroy(TWO)).ok
    assert node.reader.sessions() == Sessions([kept], 4, 5)


def test_duplicate_session_id_is_refused(node: Node, apply: CommandApplier) -> None:
    apply(SessionCreate(session()))
    assert not apply(SessionCreate(session(name="other"))).ok
    assert node.reader.sessions().sessions == [session(create_index=1, modify_index=1)]


def test_lock_without_a_valid_session_is_refused(node: Node, apply: CommandApplier) -> None:
    assert text_of(apply(lock(b"k", "")).error) == "missing session"
    assert text_of(apply(lock(b"k", "", verb="unlock")).error) == "missing session"
    assert text_of(apply(lock(b"k", ONE)).error) == f'invalid session "{ONE}"'
    assert (
        text_of(apply(lock(b"k", "x")).error)
        == "failed session lookup: index error: UUID must be 36 characters"
    )
    assert apply(lock(b"k", "x", verb="unlock")) == WriteResult(ok=False, index=5)
    assert node.reader.list(b"").rows == []


def test_session_id_is_found_in_any_letter_case(node: Node, apply: CommandApplier) -> None:
    """The lock holder is stored and compared verbatim, but destroying the session still finds
    it.
    """
    apply(SessionCreate(session()))
    assert apply(lock(b"k", ONE.upper())).ok
    assert node.reader.get(b"k").row.session == ONE.upper()
    assert not apply(lock(b"k", ONE, verb="unlock")).ok
    apply(SessionDestroy(ONE))
    assert node.reader.get(b"k").row == Row(b"k", b"v", 0, 1, None, 2, 4)


def test_puts_keep_the_lock_holder(node: Node, apply: CommandApplier) -> None:
    """A put, CAS, or transactional set preserves the session but resets LockIndex to 0."""
    apply(SessionCreate(session()))
    puts: dict[bytes, Callable[[int], Command]] = {
        b"a": lambda _: KvPut(b"a", b"v"),
        b"b": lambda modified: KvPut(b"b", b"w", cas=modified),
        b"c": lambda _: Txn([TxnOperation("set", b"c", b"v")]),
    }
    for key, put in puts.items():
        apply(lock(key))
        modified = node.reader.get(key).row.modify_index
        apply.raw(put(modified))
        row = node.reader.get(key).row
        assert (row.session, row.lock_index, row.modify_index) == (ONE, 0, modified + 1)
    apply(KvPut(b"a", b"v"))
    assert node.reader.get(b"a").row.modify_index == 3
    assert apply(lock(b"a", ONE, verb="unlock")).ok
    assert node.reader.get(b"a").row.lock_index == 0


@pytest.mark.parametrize("ending", [SessionDestroy(ONE), SessionExpire(ONE, 1)])
def test_ending_a_session_releases_its_keys(
    node: Node, apply: CommandApplier, ending: Command
) -> None:
    apply(SessionCreate(session(ttl_ns=TTL_NS)))
    apply(SessionCreate(session(TWO)))
    for key in (b"b", b"a", b"c"):
        apply(lock(key))
    apply(lock(b"c", verb="unlock"))
    apply(lock(b"d", TWO))
    node.machine.take_changes()
    assert apply(ending).ok
    rows = {
        row.key: (row.session, row.lock_index, row.modify_index)
        for row in node.reader.list(b"").rows
    }
    assert rows == {b"a": (None, 1, 8), b"b": (None, 1, 8), b"c": (None, 1, 6), b"d": (TWO, 1, 7)}
    changes = node.machine.take_changes()
    assert (changes.keys, changes.sessions, changes.timers) == (
        [b"a", b"b"],
        (ONE,),
        (Timer(TimerKind.SESSION, ONE.encode(), 8, 0),),
    )
    assert node.reader.get(b"nope").index == 8


def test_destroying_a_session_with_delete_behavior_deletes_its_locked_keys(
    node: Node, apply: CommandApplier
) -> None:
    apply(SessionCreate(session(behavior="delete")))
    for key in (b"a", b"b"):
        apply(lock(key))
    apply(lock(b"b", verb="unlock"))
    apply(SessionDestroy(ONE))
    assert [row.key for row in node.reader.list(b"").rows] == [b"b"]
    assert node.reader.list(b"a").index == 5


@pytest.mark.parametrize("behavior", ["release", "delete"])
def test_lost_lock_cannot_be_taken_during_its_delay(
    node: Node, apply: CommandApplier, behavior: str
) -> None:
    """Puts and deletes still work during the delay."""
    apply(SessionCreate(session(behavior=behavior, lock_delay_ns=DELAY_NS)))
    apply(SessionCreate(session(TWO)))
    apply(lock(b"k"))
    node.machine.take_changes()
    apply(SessionDestroy(ONE))
    assert Timer(TimerKind.LOCK_DELAY, b"", 4, DELAY_NS) in node.machine.take_changes().timers
    assert node.machine.timers() == [Timer(TimerKind.LOCK_DELAY, b"", 4, DELAY_NS)]
    assert apply(lock(b"k", TWO)) == WriteResult(ok=False, index=5)
    assert apply(lock(b"k", "x")) == WriteResult(ok=False, index=6)
    txn = Txn([TxnOperation("lock", b"k", session=TWO), TxnOperation("get", b"nope")])
    assert failure_messages(results.decode_txn(apply.raw(txn))) == [
        (0, 'failed to lock key "k" due to lock delay')
    ]
    assert apply(KvPut(b"k", b"plain")).ok
    assert apply(KvDelete(b"k")).ok
    assert not apply(lock(b"k", TWO)).ok
    assert apply(lock(b"other", TWO)).ok
    apply(EndLockDelay(b"k", 3))
    assert not apply(lock(b"k", TWO)).ok
    apply(EndLockDelay(b"k", 4))
    assert apply(lock(b"k", TWO)).ok
    assert node.machine.timers() == []


def test_released_or_deleted_key_has_no_lock_delay(apply: CommandApplier) -> None:
    apply(SessionCreate(session(lock_delay_ns=DELAY_NS)))
    apply(SessionCreate(session(TWO, lock_delay_ns=-5)))
    apply(lock(b"released"))
    apply(lock(b"released", verb="unlock"))
    apply(lock(b"deleted"))
    apply(KvDelete(b"deleted"))
    apply(lock(b"without", TWO))
    apply(SessionDestroy(ONE))
    apply(SessionDestroy(TWO))
    apply(SessionCreate(session()))
    assert [apply(lock(key)).ok for key in (b"released", b"deleted", b"without")] == [True] * 3


def test_renewal_keeps_the_index_and_voids_a_pending_expiry(
    node: Node, apply: CommandApplier
) -> None:
    apply(SessionCreate(session(ttl_ns=TTL_NS)))
    assert node.machine.take_changes().timers == (
        Timer(TimerKind.SESSION, ONE.encode(), 1, TTL_NS),
    )
    kept = session(ttl_ns=TTL_NS, create_index=1, modify_index=1)
    assert results.decode_session(apply.raw(SessionRenew(ONE))) == SessionResult(2, kept)
    assert node.machine.take_changes()[1:] == (
        [],
        [],
        False,
        [],
        (),
        (Timer(TimerKind.SESSION, ONE.encode(), 2, TTL_NS),),
    )
    assert node.machine.timers() == [Timer(TimerKind.SESSION, ONE.encode(), 2, TTL_NS)]
    assert not apply(SessionExpire(ONE, 1)).ok
    assert node.reader.sessions() == Sessions([kept], 1, 3)
    assert apply(SessionExpire(ONE, 2)).ok
    assert results.decode_session(apply.raw(SessionRenew(ONE))) == SessionResult(5, None)
    assert not apply(SessionExpire(ONE, 2)).ok
    assert node.reader.sessions().index == 4


def test_session_without_a_ttl_never_expires(node: Node, apply: CommandApplier) -> None:
    apply(SessionCreate(session()))
    assert results.decode_session(apply.raw(SessionRenew(ONE))).session is not None
    assert node.machine.timers() == []
    assert node.machine.take_changes().timers == ()


def test_transaction_can_lock_write_and_unlock(node: Node, apply: CommandApplier) -> None:
    apply(SessionCreate(session()))
    operations = [
        TxnOperation("lock", b"k", b"1", 3, session=ONE),
        TxnOperation("check-session", b"k", session=ONE),
        TxnOperation("set", b"k", b"2"),
        TxnOperation("unlock", b"k", b"3", session=ONE),
        TxnOperation("lock", b"l", session=ONE),
    ]
    rows = results.decode_txn(apply.raw(Txn(operations))).rows
    assert [(row.lock_index, row.session, row.flags, row.modify_index) for row in rows] == [
        (1, ONE, 3, 2),
        (1, ONE, 3, 2),
        (0, ONE, 0, 2),
        (0, None, 0, 2),
        (1, ONE, 0, 2),
    ]
    assert node.reader.get(b"k").row == Row(b"k", b"3", 0, 0, None, 2, 2)
    failing = Txn(
        [
            TxnOperation("set", b"m"),
            TxnOperation("unlock", b"l", session=TWO),
            TxnOperation("lock", b"l", session=TWO),
        ]
    )
    assert failure_messages(results.decode_txn(apply.raw(failing))) == [
        (1, 'failed to unlock key "l", lock isn\'t held, or is held by another session'),
        (2, f'invalid session "{TWO}"'),
    ]
    assert node.reader.get(b"m").row is None


def test_session_commands_give_the_same_state_regardless_of_batch_size(
    make_node: Callable[[str], Node], entry_of: EntryOf
) -> None:
    log: list[Command] = [
        SessionCreate(session(lock_delay_ns=DELAY_NS, ttl_ns=TTL_NS)),
        KvPut(b"k", b"1"),
        lock(b"k"),
        KvPut(b"k", b"v", cas=3),
        SessionRenew(ONE),
        Txn([TxnOperation("lock", b"l", session=ONE), TxnOperation("set", b"m", b"x")]),
        KvPut(b"k", b"2", cas=4),
        SessionExpire(ONE, 1),
        SessionExpire(ONE, 5),
        KvPut(b"k", b"3", cas=9),
        lock(b"l"),
        SessionCreate(session(TWO, behavior="delete")),
        lock(b"m", TWO),
        SessionDestroy(TWO),
        EndLockDelay(b"l", 9),
    ]
    answers = []
    digests = []
    for name, step in (("one", len(log)), ("two", 2), ("single", 1)):
        node = make_node(name)
        entries = [(index, 1, entry_of(command)) for index, command in enumerate(log, 1)]
        answers.append(
            [
                answer
                for start in range(0, len(log), step)
                for answer in node.machine.apply(entries[start : start + step])
            ]
        )
        digests.append(node.machine.digest())
        assert node.machine.timers() == [Timer(TimerKind.LOCK_DELAY, b"", 9, DELAY_NS)]
        assert node.reader.get(b"k").row == Row(b"k", b"3", 0, 0, None, 2, 10)
    assert answers[0] == answers[1] == answers[2]
    assert digests[0] == digests[1] == digests[2]


def test_digest_covers_sessions_and_lock_delays(make_node: Callable[[str], Node]) -> None:
    logs: list[list[Command | None]] = [
        [SessionCreate(session(ttl_ns=TTL_NS, lock_delay_ns=1)), None, None],
        [SessionCreate(session(ttl_ns=TTL_NS, lock_delay_ns=2)), None, None],
        [SessionCreate(session(ttl_ns=TTL_NS, lock_delay_ns=1)), SessionRenew(ONE), None],
        [None, None, None],
        [SessionCreate(session()), SessionDestroy(ONE), None],
    ]
    digests = set()
    for number, log in enumerate(logs):
        node = make_node(str(number))
        node.machine.apply([(index, 1, _entry(command)) for index, command in enumerate(log, 1)])
        digests.add(node.machine.digest())
    assert len(digests) == len(logs)


def _entry(command: Command | None) -> bytes | None:
    return entry(command)


def test_finding_the_keys_locked_by_a_session_uses_an_sql_index(node: Node) -> None:
    """Destroying a session must not scan every key."""
    plan = node.machine._connection.execute(
        "EXPLAIN QUERY PLAN SELECT key FROM kv WHERE session = ? COLLATE NOCASE AND session IS NOT"
        " NULL ORDER BY key",
        (ONE,),
    ).fetchall()
    assert any("USING INDEX kv_sessions" in row[3] for row in plan)


@pytest.mark.parametrize("sorted_bytes_max", [0, session_rows.SORTED_BYTES_MAX])
def test_held_keys_are_sorted_however_they_are_found(
    node: Node, monkeypatch: pytest.MonkeyPatch, sorted_bytes_max: int
) -> None:
    """The order of deletions numbers the history's rows, so it's part of the replicated state."""
    monkeypatch.setattr(session_rows, "SORTED_BYTES_MAX", sorted_bytes_max)
    keys = [b"k" + bytes(length) for length in range(150, 0, -1)]
    node.apply(SessionCreate(session()), SessionCreate(session(TWO)), lock(b"j", TWO))
    node.apply(*map(lock, keys), KvPut(b"l", b"v"))
    pages, _ = node.reader.tables(lambda it: list(session_rows.held_keys(it, ONE.upper())))
    assert [key for page in pages for key in page] == sorted(keys)
