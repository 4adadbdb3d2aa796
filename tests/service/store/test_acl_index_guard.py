"""An authorized command only applies if the ACL index hasn't changed since its authorization."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from service.domain import results
from service.domain.acl.records import Policy
from service.domain.codec import encode, stamp
from service.domain.commands import (
    AclChange,
    Idempotent,
    IfAclUnchanged,
    KvDelete,
    KvDeleteTree,
    KvPut,
    Txn,
    TxnOperation,
)
from service.domain.results import WriteResult
from service.store.machine import KvMachine
from tests.support.state_node import open_machine

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from service.domain.commands import Command

MEMORY = Path("/dev/shm")
MANY = 10**9


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[KvMachine]:
    opened = open_machine(tmp_path)
    yield opened
    opened.close()


def apply(machine: KvMachine, *batch: Command) -> list[bytes]:
    """Apply a batch of entries."""
    first = machine.applied_index + 1
    return list(
        machine.apply(
            [
                (first + number, 1, stamp(encode(command), 1_000))
                for number, command in enumerate(batch)
            ]
        )
    )


def change(number: int, seen_index: int) -> AclChange:
    """Build an ACL change that adds a policy."""
    return AclChange(seen_index, [Policy(f"{number:036}", str(number), "", "")])


def row(machine: KvMachine, key: bytes) -> Any:
    """Return a key's value and ModifyIndex."""
    return machine._connection.execute(
        "SELECT value, modify_index FROM kv WHERE key = ?", (key,)
    ).fetchone()


def test_authorized_write_is_refused_if_the_acl_changes_before_it_is_applied(
    machine: KvMachine,
) -> None:
    done, _, late, again = apply(
        machine,
        IfAclUnchanged(0, KvPut(b"a", b"1")),
        change(1, 0),
        IfAclUnchanged(0, KvPut(b"a", b"2")),
        IfAclUnchanged(2, KvPut(b"b", b"3")),
    )
    assert results.decode(done) == WriteResult(ok=True, index=1, modify_index=1)
    assert results.is_acl_check_stale(late)
    assert results.decode(again) == WriteResult(ok=True, index=4, modify_index=4)
    assert (row(machine, b"a"), row(machine, b"b")) == ((b"1", 1), (b"3", 4))
    (late,) = apply(machine, IfAclUnchanged(1, KvDeleteTree(b"")))
    assert results.is_acl_check_stale(late)
    assert machine.applied_index == 5
    assert row(machine, b"a") == (b"1", 1)


def test_cas_condition_is_checked_in_a_write_authorized_by_the_acl(machine: KvMachine) -> None:
    """The batch's CAS lookup must include commands inside the authorization wrapper."""
    apply(machine, KvPut(b"a", b"1"))
    failed, done = apply(
        machine,
        IfAclUnchanged(0, KvPut(b"a", b"2", cas=7)),
        IfAclUnchanged(0, KvPut(b"a", b"3", cas=1)),
    )
    assert results.decode(failed) == WriteResult(ok=False, index=2, modify_index=1)
    assert results.decode(done) == WriteResult(ok=True, index=3, modify_index=3)


def test_write_refused_after_an_acl_change_leaves_its_idempotency_key_unused(
    machine: KvMachine,
) -> None:
    once = Idempotent("key", b"digest", KvPut(b"a", b"1"), b"", None, MANY, MANY)
    late, first, second = apply(machine, IfAclUnchanged(9, once), IfAclUnchanged(0, once), once)
    assert results.is_acl_check_stale(late)
    assert [results.decode_idempotent(answer).verdict for answer in (first, second)] == [
        results.IdempotencyStatus.FIRST,
        results.IdempotencyStatus.REPLAYED,
    ]


@pytest.mark.parametrize(
    "result",
    [
        WriteResult(ok=False, index=0),
        results.SessionResult(0),
        results.TxnResult(0),
        results.IdempotentResult(0, results.IdempotencyStatus.FIRST),
        results.AclResult(ok=False, index=0, stamp_ms=0),
    ],
)
def test_only_a_refusal_due_to_an_acl_change_is_recognized_as_one(
    result: results.Result,
) -> None:
    """The worker recognizes it from the encoded result, regardless of the command."""
    assert results.is_acl_check_stale(results.encode(results.AclCheckStale()))
    assert not results.is_acl_check_stale(results.encode(result))


keys = st.sampled_from([b"a", b"b", b"a/b"])
values = st.sampled_from([b"x", b"y"])
writes = st.one_of(
    st.builds(KvPut, keys, values, st.just(0), st.none() | st.integers(0, 9)),
    st.builds(KvDelete, keys, st.none()),
    st.builds(
        lambda key, value: Txn([TxnOperation("set", key, value), TxnOperation("get", key)]),
        keys,
        values,
    ),
)
steps = st.lists(
    st.tuples(
        st.sampled_from(["write", "permitted", "permitted", "change"]), st.booleans(), writes
    ),
    min_size=8,
    max_size=30,
)


@pytest.mark.slow
@settings(max_examples=60, deadline=None, derandomize=True, print_blob=True)
@given(steps=steps, cuts=st.sets(st.integers(1, 29)))
def test_writes_authorized_by_an_outdated_acl_are_skipped_regardless_of_batch_size(
    steps: list[tuple[str, bool, Any]], cuts: set[int]
) -> None:
    acl_index = 0
    log = []
    late = set()
    for index, (kind, knows, command) in enumerate(steps, 1):
        seen = acl_index if knows else max(acl_index - 1, 0)
        log.append(
            command
            if kind == "write"
            else IfAclUnchanged(seen, command)
            if kind == "permitted"
            else change(index, seen)
        )
        if seen != acl_index and kind == "permitted":
            late.add(index)
        if seen == acl_index and kind == "change":
            acl_index = index
    without = [
        KvDelete(b"none") if index in late else command for index, command in enumerate(log, 1)
    ]
    plain = [
        command.command if isinstance(command, IfAclUnchanged) else command for command in without
    ]
    size = len(log)
    ends = [*sorted(cut for cut in cuts if cut < size), size]
    with TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else None) as directory:
        runs = [
            _run(Path(directory) / str(number), chosen, where)
            for number, (chosen, where) in enumerate(
                [(log, [size]), (log, ends), (log, range(1, size + 1)), (plain, ends)]
            )
        ]
    assert runs[0] == runs[1] == runs[2]
    assert runs[0][0] == late
    assert runs[3][1] == runs[0][1]


def _run(directory: Path, log: Sequence[Command], ends: Sequence[int]) -> tuple[set[int], Any]:
    """Return the entries rejected for an outdated ACL index, and the final state."""
    directory.mkdir()
    machine = open_machine(directory)
    answers: list[bytes] = []
    for start, end in zip([0, *ends], ends, strict=False):
        answers += apply(machine, *log[start:end])
    digest = machine.digest()
    machine.close()
    return {
        index for index, answer in enumerate(answers, 1) if results.is_acl_check_stale(answer)
    }, digest
