"""Results that the leader predicts at commit time must match those from applying the entries."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, get_args

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raft import Entry, EntryKind
from service.agent.early_results import EarlyResults
from service.domain import codec, commands, results
from service.domain.acl.records import management_policy
from service.domain.commands import (
    AclChange,
    CheckState,
    Command,
    Idempotent,
    IfAclUnchanged,
    KvConditional,
    KvDelete,
    KvDeleteTree,
    KvLock,
    KvPut,
    ReapTombstones,
    RestoreBegin,
    RestoreCommit,
    RestorePart,
    SessionCreate,
    SessionDestroy,
    Txn,
    TxnOperation,
)
from service.domain.conditions import Condition
from service.domain.effects import effects
from service.domain.entries import Row, Session
from service.domain.levels import FEATURE_LEVEL
from service.domain.rollouts import RolloutPolicy, SetProtection
from service.errors import CommandInvalid
from service.ipc.shared_memory import SharedMemoryReader, SharedMemoryWriter, slot_for_key
from service.store.reader import Reader
from tests.support.state_node import open_machine
from tests.tools.fuzz.by_type import maker_of
from tests.tools.fuzz.values import KEYS as DRAWN_KEYS

pytestmark = pytest.mark.slow

FAR = 2**62
NEVER_MS = 2**63 // 1_000_000
"""The latest timestamp that fits in 64 bits when converted to nanoseconds."""
MEMORY = Path("/dev/shm")
"""These tests create hundreds of small files, which is faster on tmpfs."""

KEYS = [b"a", b"a/b", b"ab", b"b", b"\xff"]
HOLDERS = {
    "11111111-aaaa-4aaa-8aaa-111111111111": "release",
    "22222222-bbbb-4bbb-8bbb-222222222222": "delete",
}
ARCHIVE = "33333333-cccc-4ccc-8ccc-333333333333"

keys = st.sampled_from(KEYS)
values = st.sampled_from([b"", b"x", b"y"])
indexes = st.integers(0, 12)
plain_puts = st.builds(KvPut, keys, values, st.sampled_from([0, 1, (1 << 64) - 1]))
plain_deletes = st.builds(KvDelete, keys)
trees = st.builds(KvDeleteTree, st.sampled_from([b"", b"a", b"a/", b"zz"]))
puts = st.builds(KvPut, keys, values, st.just(0), indexes)
deletes = st.builds(KvDelete, keys, indexes)
operations = st.builds(
    TxnOperation,
    st.sampled_from(["set", "cas", "delete", "delete-cas", "delete-tree", "get", "nonsense"]),
    keys,
    values,
    st.just(0),
    indexes,
)
txns = st.builds(Txn, st.lists(operations, max_size=3))
locks = st.builds(
    KvLock,
    st.builds(
        TxnOperation,
        st.sampled_from(["lock", "unlock"]),
        keys,
        values,
        st.just(0),
        st.just(0),
        st.sampled_from([*HOLDERS]),
    ),
)
conditionals = st.builds(
    KvConditional,
    st.one_of(plain_puts, plain_deletes, locks),
    st.builds(Condition, st.none() | st.lists(indexes, max_size=5)),
)
writes = st.one_of(plain_puts, plain_deletes, trees, puts, deletes, txns, locks, conditionals)
onces = st.builds(
    Idempotent,
    st.sampled_from(["k", "l"]),
    values,
    writes,
    st.just(b""),
    st.none(),
    st.just(100),
    st.just(10_000),
)
permitted = st.builds(IfAclUnchanged, st.sampled_from([0, 0, 5]), writes)
begins = st.sampled_from(
    [
        SessionCreate(Session(id_, "", "n1", 0, behavior, "", 0, None, None))
        for id_, behavior in HOLDERS.items()
    ]
)
ends = st.builds(SessionDestroy, st.sampled_from([*HOLDERS]))
restored = RestorePart(ARCHIVE, 0, [Row(key, b"old", 0, 0, None, 1, 1) for key in KEYS[:2]])
others = st.sampled_from(
    [
        CheckState(),
        ReapTombstones(9),
        RestoreBegin(ARCHIVE),
        restored,
        RestoreCommit(ARCHIVE, 1, 1, 1),
        None,
    ]
)
logs = st.lists(
    st.one_of(
        plain_puts,
        plain_puts,
        plain_puts,
        plain_deletes,
        trees,
        puts,
        deletes,
        txns,
        begins,
        locks,
        locks,
        ends,
        conditionals,
        onces,
        permitted,
        others,
    ),
    min_size=8,
    max_size=30,
)
"""Log entries, where None represents an internal Raft entry."""


class Leader:
    """A state machine and its result predictor."""

    def __init__(self, directory: Path) -> None:
        self.machine = open_machine(directory)
        self.reader = Reader(directory)
        self.page = SharedMemoryWriter()
        self.view = SharedMemoryReader(self.page.path)
        self.foresight = EarlyResults(
            self.page,
            lambda: self.machine.acl_seen,
            lambda: self.machine.offset_seen,
            lambda: self.machine.checks,
        )

    def commit(self, log: Sequence[Command | None]) -> list[tuple[bytes | None, bytes]]:
        """Predict the results of some entries, then apply them in one batch.

        :returns: The predicted and actual result of each entry.
        """
        entries = [
            (
                Entry(index, 1, EntryKind.NOOP, b"")
                if command is None
                else written(index, codec.encode(command))
            )
            for index, command in enumerate(log, self.machine.applied_index + 1)
        ]
        told = self.foresight(entries)
        self.page.publish(FAR, entries[-1].index)
        answers = self.machine.apply(
            [(entry.index, entry.term, entry.data or None) for entry in entries]
        )
        return list(zip(told, answers, strict=True))

    def rows(self) -> dict[bytes, Row]:
        return {row.key: row for row in self.reader.list(b"").rows}

    def close(self) -> None:
        self.reader.close()
        self.machine.close()
        self.view.close()
        self.page.close()


def written(index: int, data: bytes) -> Entry:
    """Encode a command with a timestamp."""
    return Entry(index, 1, EntryKind.COMMAND, codec.stamp(data, 1_000 + index))


@settings(max_examples=150, deadline=None, derandomize=True, print_blob=True)
@given(log=logs, step=st.sampled_from([1, 3, 30]))
def test_predicted_result_equals_the_applied_result(log: list[Command | None], step: int) -> None:
    """The results match for any batch size, except for the key's ModifyIndex."""
    with TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else None) as directory:
        leader = Leader(Path(directory))
        for begin in range(0, len(log), step):
            batch = log[begin : begin + step]
            restores = False
            for command, (told, answer) in zip(batch, leader.commit(batch), strict=True):
                restores |= isinstance(command, RestoreCommit)
                certain = isinstance(command, KvDeleteTree) or (
                    isinstance(command, KvPut | KvDelete) and command.cas is None
                )
                certain &= not restores  # a restore can change the indexes of later entries
                assert (told is not None) is certain or isinstance(command, IfAclUnchanged), command
                if told is not None:
                    assert results.decode(told) == msgspec.structs.replace(
                        results.decode(answer), modify_index=0
                    ), command
        leader.close()


LONG = 100_000
anything = st.sampled_from([None, True, -1, 1.5, 1 << 63, "a", b"a", [], {}])
names = (
    st.sampled_from([b"", b"\x00", b"a", b"a/b", b"\xff", b"\xff" * LONG, b"k" * LONG]) | anything
)
contents = st.sampled_from([b"", b"x", bytes(LONG * 10)]) | anything
flags = st.sampled_from([-(1 << 63), -1, 0, 1, (1 << 63) - 1, 1 << 63, (1 << 64) - 1]) | anything
raw_writes = st.one_of(
    st.tuples(st.just(1), names, contents, flags),
    st.tuples(st.just(1), names, contents),
    st.tuples(st.just(2), names),
    st.tuples(st.just(3), names),
    st.tuples(st.just(1), names, contents, flags, st.none(), anything),
)
"""Raw MessagePack puts, deletes, and tree deletes, with fields at and beyond their limits."""


@settings(max_examples=150, deadline=None, derandomize=True, print_blob=True)
@given(writes=st.lists(raw_writes, min_size=1, max_size=12), permitted=st.booleans())
def test_command_with_a_predicted_result_never_fails(
    writes: list[tuple[Any, ...]], permitted: bool
) -> None:
    """An arbitrary write is either rejected by the leader or succeeds on every node."""
    with TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else None) as directory:
        leader = Leader(Path(directory))
        admitted = []
        for write in writes:
            data = b"\x01" + msgspec.msgpack.encode([42, 0, write] if permitted else write)
            with suppress(CommandInvalid):
                admitted.append(codec.admit(data, NEVER_MS))
        failed: list[results.CommandFailed] = []
        leader.machine.on_failed = failed.append
        entries = [
            Entry(index, 1, EntryKind.COMMAND, data) for index, data in enumerate(admitted, 1)
        ]
        told = leader.foresight(entries)
        answers = leader.machine.apply([(entry.index, 1, entry.data) for entry in entries])
        leader.close()
    assert not failed
    assert None not in told
    assert all(results.decode(answer).ok for answer in answers)


@settings(max_examples=150, deadline=None, derandomize=True, print_blob=True)
@given(log=logs)
def test_read_waits_for_every_pending_change_of_its_key(log: list[Command | None]) -> None:
    with TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else None) as directory:
        leader = Leader(Path(directory))
        before = leader.rows()
        changed = dict.fromkeys(KEYS, 0)
        for index, command in enumerate(log, 1):
            leader.commit([command])
            after = leader.rows()
            changed |= {key: index for key in KEYS if before.get(key) != after.get(key)}
            for key, last in changed.items():
                assert (leader.view.index(slot_for_key(key)) or 0) >= last, (index, command, key)
            before = after
        leader.close()


def test_plain_write_does_not_delay_reads_of_other_keys(tmp_path: Path) -> None:
    leader = Leader(tmp_path)
    a, b = slot_for_key(b"a"), slot_for_key(b"b")
    seen = []
    for command in (
        KvPut(b"a", b"1"),
        KvDelete(b"b"),
        KvPut(b"a", b"2", cas=1),
        KvDelete(b"b"),
        KvDeleteTree(b"zz"),
        None,
    ):
        leader.commit([command])
        seen.append((leader.view.index(a), leader.view.index(b)))
    assert seen == [(1, 0), (1, 2), (3, 2), (3, 4), (5, 5), (6, 6)]
    leader.close()


def test_result_of_an_authorized_write_is_predicted_until_the_acl_changes(tmp_path: Path) -> None:
    leader = Leader(tmp_path)

    def known(*log: Command) -> list[bool]:
        pairs = leader.commit(log)
        assert all(
            told is None or results.decode(told).ok is not results.is_acl_check_stale(answer)
            for told, answer in pairs
        )
        return [told is not None for told, _ in pairs]

    put = KvPut(b"a", b"1")
    assert known(
        IfAclUnchanged(0, put),
        IfAclUnchanged(0, KvDelete(b"b")),
        IfAclUnchanged(1, put),
        IfAclUnchanged(0, KvPut(b"a", b"2", cas=1)),
    ) == [True, True, False, False]
    assert known(AclChange(0, [management_policy()]), IfAclUnchanged(0, put)) == [False, False]
    assert known(IfAclUnchanged(5, put), IfAclUnchanged(0, put)) == [True, False]
    leader.close()


PUT = codec.encode(KvPut(b"a", b"1"))


@pytest.mark.parametrize(
    "entry",
    [
        Entry(1, 1, EntryKind.COMMAND, b""),
        Entry(1, 1, EntryKind.COMMAND, b"\x00" * 8),
        Entry(1, 1, EntryKind.COMMAND, PUT),
        written(1, bytes([FEATURE_LEVEL + 1]) + PUT[1:]),
        written(1, PUT[:-1]),
        written(1, PUT + b"\x00"),
        written(1, b"\x01" + msgspec.msgpack.encode([99, b"a"])),
        Entry(1, 1, EntryKind.CONFIGURATION, written(1, PUT).data),
        Entry(1, 1, EntryKind.NOOP, b""),
    ],
    ids=[
        "empty",
        "a stamp",
        "no stamp",
        "a later version",
        "cut off",
        "too long",
        "an unknown tag",
        "a configuration",
        "a new term",
    ],
)
def test_invalid_command_gets_no_predicted_result(entry: Entry) -> None:
    """All reads must also wait for the invalid entry to be applied."""
    page = SharedMemoryWriter()
    assert EarlyResults(page, lambda: (0, 0), lambda: (0, 0))([entry]) == [None]
    page.publish(FAR, 1)
    view = SharedMemoryReader(page.path)
    assert [view.index(slot_for_key(key)) for key in KEYS] == [1] * len(KEYS)
    view.close()
    page.close()


def test_write_results_are_not_predicted_while_a_restore_is_pending(tmp_path: Path) -> None:
    """This includes restores committed by another leader. Later predictions use the data index."""
    leader = Leader(tmp_path)
    put = KvPut(b"a", b"1")
    restore = [commands.RestoreBegin("r"), commands.RestoreCommit("r", 0, 1, 1, last_index=500)]
    told, answer = leader.commit([*restore, put])[-1]
    assert (told, results.decode(answer).index) == (None, 502)
    ((told, answer),) = leader.commit([put])
    assert results.decode(told or b"").index == results.decode(answer).index == 503
    assert leader.foresight([written(7, codec.encode(put))]) == [None]
    leader.close()


bindings = st.builds(
    commands.SetSchema, st.sampled_from([b"a/", b"b/"]), st.sampled_from([None, b"{}", b"{ }"])
)
checked = st.builds(commands.IfSchemaUnchanged, indexes, plain_puts)


@settings(max_examples=60, deadline=None, derandomize=True, print_blob=True)
@given(
    log=st.lists(st.one_of(plain_puts, permitted, bindings, checked), min_size=8, max_size=30),
    step=st.sampled_from([1, 3, 30]),
)
def test_put_refused_by_a_schema_is_not_predicted_to_succeed(log: list[Command], step: int) -> None:
    """Schemas are added and removed, sometimes in the same batch as the put."""
    with TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else None) as directory:
        leader = Leader(Path(directory))
        for begin in range(0, len(log), step):
            for told, answer in leader.commit(log[begin : begin + step]):
                assert told is None or answer != results.SCHEMA_CHECK_STALE
        leader.close()


def test_a_write_below_a_protected_prefix_is_not_acknowledged_early(tmp_path: Path) -> None:
    """A protection rule takes effect from the next entry, even within a batch."""
    leader = Leader(tmp_path)
    put = KvPut(b"a/b", b"1")
    inside = [
        put,
        commands.KvDelete(b"a/b"),
        commands.KvDeleteTree(b""),
        commands.IfAclUnchanged(0, put),
    ]
    pairs = leader.commit([put, SetProtection(b"a/", RolloutPolicy(["1"], 1000, 1000)), *inside])[
        2:
    ]
    for told, answer in pairs + leader.commit(inside):
        assert (told, answer.startswith(results.PROTECTED)) == (None, True)
    assert leader.commit([KvPut(b"ab", b"1")])[0][0] is not None
    leader.close()


def test_result_of_a_put_is_predicted_only_if_no_schema_can_apply_to_its_key(
    tmp_path: Path,
) -> None:
    """Once the schema is applied, puts outside its prefix are predicted again."""
    leader = Leader(tmp_path)
    inside = KvPut(b"a/b", b"1")
    outside = KvPut(b"ab", b"1")
    pairs = leader.commit([inside, commands.SetSchema(b"a/", b"{}"), inside, outside])
    pairs += leader.commit([inside, outside])
    assert [told is not None for told, _ in pairs] == [True, False, False, False, False, True]
    leader.close()


@pytest.mark.parametrize("kind", get_args(Command), ids=lambda kind: kind.__name__)
def test_every_command_has_only_its_declared_effects(tmp_path: Path, kind: type) -> None:
    """Checks random commands against ``effects``, each followed by a put in the same batch."""
    rng = Random(1)
    make = maker_of(msgspec.inspect.type_info(kind))
    leader = Leader(tmp_path)
    tried = 0
    leader.commit([KvPut(key, b"old") for key in DRAWN_KEYS if key])
    while tried < 15:
        data = bytes([FEATURE_LEVEL]) + msgspec.msgpack.encode(make(rng))
        try:
            command = codec.decode(codec.stamp(data, 1))[1]
        except CommandInvalid:
            continue
        tried += 1
        found = effects(command)
        before = leader.rows()
        acl_index = leader.reader.versions()[1]
        pairs = leader.commit([command, IfAclUnchanged(acl_index, KvDelete(b"no such key"))])
        after = leader.rows()
        changed = {key for key in before | after if before.get(key) != after.get(key)}
        assert found.keys is None or changed <= set(found.keys), command
        assert found.changes_acl or leader.reader.versions()[1] == acl_index, command
        for told, answer in pairs:
            assert told is None or not results.is_acl_check_stale(answer), command
            assert told is None or results.decode(answer).ok, command
    leader.close()
