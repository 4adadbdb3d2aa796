"""A failed command has no effect on any node and doesn't affect other commands."""

from __future__ import annotations

from contextlib import suppress
from random import Random
from typing import TYPE_CHECKING, Any

import msgspec
import pytest
from msgspec import inspect

from service.domain import codec, results
from service.domain.commands import (
    Command,
    EndLockDelay,
    Idempotent,
    IfAclUnchanged,
    KvDelete,
    KvPut,
    RaiseLevel,
    RestoreBegin,
    RestoreCommit,
    RestorePart,
    SessionCreate,
    Txn,
    TxnOperation,
)
from service.domain.entries import Row, Session
from service.domain.levels import FEATURE_LEVEL
from service.errors import StateFileCorrupt, UpgradeNeeded
from service.features.state import REGISTRY
from service.store.disk.engine import DATABASE_ERRORS

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from service.store.machine import KvMachine
    from tests.support.state_node import Node

    Log = Sequence[bytes | Command | None]
    MakeNode = Callable[[str], Node]

SESSION = "11111111-aaaa-4aaa-8aaa-111111111111"
RESTORE = "22222222-bbbb-4bbb-8bbb-222222222222"
TOO_MUCH = (1 << 64) - 1
"""An integer that fits in MessagePack but not in SQLite."""
ENDLESS = SessionCreate(Session(SESSION, "", "n1", TOO_MUCH, "release", "", 0, None, None))
"""A command whose lock delay overflows its column."""

REFUSE_B = """
    CREATE TEMP TRIGGER refuse BEFORE INSERT ON kv WHEN NEW.key = x'62'
    BEGIN SELECT RAISE(ABORT, 'taken'); END
"""


def entry(data: bytes | Command | None) -> bytes | None:
    """Encode a log entry."""
    if data is None:
        return None
    return codec.stamp(data if isinstance(data, bytes) else codec.encode(data), 1_000)


def apply(machine: KvMachine, log: Log, *, awaited: bool = True) -> Sequence[bytes]:
    """Apply the next batch."""
    first = machine.applied_index + 1
    batch = [(index, 1, entry(data)) for index, data in enumerate(log, first)]
    return machine.apply(batch, awaited=awaited)


def failed(answers: Sequence[bytes]) -> list[int]:
    """The indexes of the commands that failed."""
    return [found.index for found in map(results.failure, answers) if found is not None]


@pytest.mark.parametrize(
    "poison",
    [
        ENDLESS,
        EndLockDelay(b"a", TOO_MUCH),
        Idempotent("key", b"", ENDLESS, b"", None, 10, 10_000),
        IfAclUnchanged(0, Idempotent("key", b"", ENDLESS, b"", None, 10, 10_000)),
        b"",
        b"\x00\xff",
        b"\x01\xff\xff",
        b"\x01\x92\x09\xa1\xff",
    ],
    ids=[
        "a column",
        "a condition",
        "once",
        "permitted",
        "no bytes",
        "no level",
        "no command",
        "no text",
    ],
)
def test_failed_command_does_not_affect_the_rest_of_its_batch(
    make_node: MakeNode, poison: bytes | Command
) -> None:
    others = [
        KvPut(b"a", b"1"),
        KvPut(b"b", b"1"),
        KvPut(b"a", b"2", cas=1),
        KvDelete(b"b"),
        KvPut(b"c", b"1"),
        KvPut(b"c", b"1"),
    ]
    txn = Txn([TxnOperation("set", b"d", b"1"), TxnOperation("get", b"a")])
    machine, other = make_node("one").machine, make_node("other").machine
    told: list[results.CommandFailed] = []
    machine.on_failed = told.append
    answers = apply(machine, [*others[:2], poison, *others[2:], txn, None])
    expected = apply(other, [*others[:2], None, *others[2:], txn, None])
    assert failed(answers) == [told[0].index] == [3]
    assert [*answers[:2], *answers[3:]] == [*expected[:2], *expected[3:]]
    assert machine.digest() == other.digest()
    assert machine.take_changes() == other.take_changes()
    assert machine.timers() == []


def test_rolled_back_command_reports_no_changes(node: Node) -> None:
    """The transaction's last operation violates a table constraint."""
    node.machine._connection.execute(REFUSE_B)
    node.apply(KvPut(b"a", b"0"))
    node.machine.take_changes()
    timed = SessionCreate(Session(SESSION, "", "n1", 0, "release", "10s", 10**10, None, None))
    txn = Txn([TxnOperation("set", b"a", b"1"), TxnOperation("set", b"b", b"1")])
    answers = apply(node.machine, [timed, txn])
    assert failed(answers) == [3]
    changes = node.machine.take_changes()
    assert (changes.keys, changes.sessions, [timer.name for timer in changes.timers]) == (
        [],
        (SESSION,),
        [SESSION.encode()],
    )
    assert [row.value for row in node.reader.list(b"").rows] == [b"0"]


def test_failed_restore_part_can_be_sent_again(node: Node) -> None:
    good = Row(b"k", b"v", 0, 0, None, 1, 1)
    bad = Row(b"l", b"v", 0, TOO_MUCH, None, 1, 1)
    parts = [RestorePart(RESTORE, 0, [good, bad]), RestorePart(RESTORE, 0, [good])]
    answers = apply(node.machine, [RestoreBegin(RESTORE), *parts])
    assert failed(answers) == [2]
    assert node.apply(RestoreCommit(RESTORE, 1, 1, 1)) == [True]
    assert [row.key for row in node.reader.list(b"").rows] == [b"k"]


@pytest.mark.parametrize(
    "record", [("nothing", b"\xc0"), ("session", b"\xc0"), ("acl-indexes", b"\x81\xa1\xff\x01")]
)
def test_restore_with_an_invalid_record_keeps_the_state(
    node: Node, record: tuple[str, bytes]
) -> None:
    node.apply(KvPut(b"a", b"1"))
    part = RestorePart(RESTORE, 0, [Row(b"k", b"v", 0, 0, None, 1, 1)], [record])
    log = [RestoreBegin(RESTORE), part, RestoreCommit(RESTORE, 1, 1, 1)]
    assert failed(apply(node.machine, log)) == [4]
    assert [row.key for row in node.reader.list(b"").rows] == [b"a"]


def test_applying_stops_at_a_command_from_a_newer_version(node: Node) -> None:
    """Earlier entries in the batch are still applied and return their results."""
    batch = [
        (1, 1, entry(KvPut(b"a", b"1"))),
        (2, 1, entry(b"\xc8later")),
        (3, 1, entry(KvPut(b"b", b"1"))),
    ]
    with pytest.raises(UpgradeNeeded, match="feature level 200") as caught:
        node.machine.apply(batch)
    assert (caught.value.index, [results.decode(answer).ok for answer in caught.value.results]) == (
        2,
        [True],
    )
    with pytest.raises(UpgradeNeeded) as caught:
        node.machine.apply(batch[1:])
    assert (caught.value.index, caught.value.results, node.machine.applied()) == (2, [], (1, 1))


@pytest.mark.parametrize(
    "error",
    [
        MemoryError(),
        RecursionError(),
        OSError(5, "I/O"),
        RuntimeError("no thread"),
        UnicodeDecodeError("utf-8", b"", 0, 1, "text in the file is no text"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_batch_can_be_applied_again_after_an_error_specific_to_one_node(
    node: Node, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    log = [KvPut(b"a", b"1"), KvDelete(b"a"), KvPut(b"a", b"2")]

    def fail(*_: object) -> bool:
        raise error

    with monkeypatch.context() as patched:
        patched.setitem(REGISTRY.commands, KvDelete, fail)
        with pytest.raises((type(error), StateFileCorrupt)):
            apply(node.machine, log)
    assert node.machine.applied() == (0, 0)
    assert failed(apply(node.machine, log)) == []


def test_database_errors_are_not_blamed_on_the_command(node: Node) -> None:
    """SQLite errors are raised, and the same command succeeds once their cause is gone."""
    connection = node.machine._connection
    pages = connection.execute("PRAGMA page_count").fetchone()[0]
    large = KvPut(b"a", bytes(1_000_000))
    connection.execute(f"PRAGMA max_page_count = {pages}")
    with pytest.raises(DATABASE_ERRORS, match="full"):
        apply(node.machine, [large])
    connection.execute("PRAGMA max_page_count = 1000000")
    connection.set_progress_handler(lambda: 1, 1)
    with pytest.raises(DATABASE_ERRORS, match="interrupted"):
        apply(node.machine, [large])
    connection.set_progress_handler(None, 1)
    connection.execute("PRAGMA busy_timeout = 1")
    other = node.machine._file.checkpointer
    other.execute("BEGIN IMMEDIATE")
    with pytest.raises(DATABASE_ERRORS, match="locked"):
        apply(node.machine, [large])
    other.execute("ROLLBACK")
    assert node.machine.applied() == (0, 0)
    assert failed(apply(node.machine, [large])) == []


NUMBERS = [-(1 << 63), -1, 0, 0, 1, 2, 3, 100, (1 << 63) - 1, 1 << 63, TOO_MUCH]
"""Boundary values for SQLite and MessagePack, plus some valid log indexes."""
WORDS = f"""
    a {SESSION} {SESSION.upper()} {RESTORE} release delete
    session tombstones acl acl-indexes autopilot
    set set cas lock unlock get get-tree delete-tree delete-cas check-index check-session
"""
STORED = msgspec.msgpack.encode(Session(SESSION, "", "", 0, "release", "", 0, None, None))
SIMPLE: dict[type[inspect.Type], list[Any]] = {
    inspect.IntType: NUMBERS,
    inspect.StrType: ["", "é\x00", '":,', *WORDS.split()],
    inspect.BytesType: [
        b"",
        b"a",
        b"a",
        b"a/b",
        b"\xff",
        b"\x90",
        b"\xc0",
        b"\x81\xa1\xff\x01",
        STORED,
    ],
    inspect.BoolType: [False, True],
    inspect.NoneType: [None],
}


def drawn(rng: Random, kind: Any) -> Any:
    """Generate a random value of a msgspec type."""
    match kind:
        case inspect.ListType() | inspect.VarTupleType():
            return [drawn(rng, kind.item_type) for _ in range(rng.randrange(4))]
        case inspect.DictType():
            return {drawn(rng, kind.key_type): drawn(rng, kind.value_type)}
        case inspect.TupleType():
            return tuple(drawn(rng, item) for item in kind.item_types)
        case inspect.UnionType():
            return drawn(rng, rng.choice(kind.types))
        case inspect.StructType() | inspect.NamedTupleType():
            return drawn_object(rng, kind)
        case _:
            is_enum = isinstance(kind, inspect.EnumType)
            return rng.choice(list(kind.cls) if is_enum else SIMPLE[type(kind)])


def drawn_object(rng: Random, kind: Any) -> Any:
    """Generate a random instance of a class, which may reject some field combinations."""
    while True:
        with suppress(ValueError):
            return kind.cls(*(drawn(rng, field.type) for field in kind.fields))


def drawn_entries(rng: Random) -> list[bytes]:
    """Generate random entries, including corrupted commands and complete restores."""
    if rng.random() < 0.03:
        part = msgspec.structs.replace(drawn(rng, PART), id=RESTORE, number=0)
        whole = (RestoreBegin(RESTORE), part, RestoreCommit(RESTORE, 1, 1, 1))
        return [codec.encode(command) for command in whole]
    command = drawn(rng, COMMAND)
    if isinstance(command, RaiseLevel) and command.level > FEATURE_LEVEL:
        return []  # this entry would block the node
    data = codec.encode(command)
    if rng.random() < 0.1:
        data = data[: rng.randrange(1, len(data))] + rng.randbytes(2)
    return [data]


COMMAND = inspect.type_info(Command)
PART = inspect.type_info(RestorePart)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("initial_level", [6])
def test_arbitrary_entries_give_the_same_state_on_all_nodes(make_node: MakeNode, seed: int) -> None:
    """The state doesn't depend on batch boundaries or on whether results are requested."""
    rng = Random(seed)
    machine, other = make_node("one").machine, make_node("other").machine
    told: dict[str, list[int]] = {"one": [], "other": []}
    machine.on_failed = lambda failure: told["one"].append(failure.index)
    other.on_failed = lambda failure: told["other"].append(failure.index)
    for batch in range(40):
        log = [data for _ in range(20) for data in drawn_entries(rng)][: rng.randrange(1, 20)]
        if batch == 20:  # the migration must cope with whatever the entries have stored
            log.append(codec.encode(RaiseLevel(FEATURE_LEVEL)))
        before = len(told["one"])
        assert failed(apply(machine, log)) == told["one"][before:]
        for data in log:
            apply(other, [data], awaited=False)
        assert machine.digest() == other.digest(), (
            f"the nodes differ behind index {machine.applied_index}"
        )
    assert told["one"] == told["other"]
    assert 0 < len(told["one"]) < machine.applied_index // 2
