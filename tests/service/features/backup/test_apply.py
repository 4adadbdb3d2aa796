"""Snapshot restore in the state machine: parts are staged, then committed by one log entry."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from service.domain.catalog.autopilot import AutopilotConfiguration
from service.domain.codec import encode, stamp
from service.domain.commands import (
    KvDelete,
    KvLock,
    KvPut,
    ReapTombstones,
    RestoreAbandon,
    RestoreBegin,
    RestoreCommit,
    RestorePart,
    SessionCreate,
    SessionDestroy,
    SetAutopilot,
    TxnOperation,
)
from service.domain.entries import Row, Session
from service.domain.results import decode
from service.domain.stored_texts.failures import text_of
from service.features.backup import record_kinds
from service.features.backup.apply import ABANDONED_AFTER_MS, SUPERSEDED
from service.features.catalog import rows as catalog_rows
from service.store.changes import REPLACED, Timer, TimerKind

if TYPE_CHECKING:
    from collections.abc import Callable

    from service.domain.commands import Command
    from tests.support.state_node import Node

OLD = "11111111-aaaa-4aaa-8aaa-111111111111"
NEW = "22222222-bbbb-4bbb-8bbb-222222222222"
TTL_NS = 10 * 10**9
ONE = "restore-1"
TWO = "restore-2"


def session(id_: str, ttl_ns: int = TTL_NS) -> Session:
    return Session(id_, "n", "node", 0, "release", "10s", ttl_ns, ["serfHealth"], None, 3, 3)


ROWS = [
    Row(b"a", b"archived", (1 << 64) - 1, 0, None, 2, 5),
    Row(b"lock", b"held", 0, 4, NEW.upper(), 3, 4),
    Row(b"lost", b"held", 0, 2, OLD, 3, 4),
    Row(b"z", b"", 7, 0, None, 1_000_000, 2_000_000),  # from an older cluster
]
RECORDS = [
    (record_kinds.SESSION, record_kinds.encode(session(NEW))),
    (record_kinds.TOMBSTONES, record_kinds.encode([(b"gone", 4), (b"late", 3_000_000)])),
    (
        record_kinds.AUTOPILOT,
        record_kinds.encode((AutopilotConfiguration(max_trailing_logs=9), 2, 4)),
    ),
]
PARTS: list[Command] = [RestorePart(ONE, 0, ROWS[:2]), RestorePart(ONE, 1, ROWS[2:], RECORDS)]
COMMIT = RestoreCommit(ONE, 2, 5, 3)


def fill(node: Node) -> None:
    """Populate every table, ending at index 8."""
    old = KvPut(b"a", b"old")
    node.apply(
        old,
        KvPut(b"mine", b"1"),
        KvPut(b"dead", b"1"),
        KvDelete(b"dead"),
        SessionCreate(session(OLD)),
    )
    node.apply(
        SetAutopilot(AutopilotConfiguration(max_trailing_logs=1)), KvPut(b"a", b"older"), None
    )
    node.machine.take_changes()


def texts(node: Node, *commands: Command) -> list[str]:
    """Apply commands one at a time, and return their rejection reasons."""
    found = []
    for command in commands:
        index = node.machine.applied()[0] + 1
        found.append(
            decode(node.machine.apply([(index, node.term, stamp(encode(command), 1_000))])[0]).error
        )
    return [text_of(error) for error in found]


def test_restore_replaces_the_state_atomically(node: Node) -> None:
    """Keys, sessions, tombstones, locks, and autopilot settings all change at the last command."""
    fill(node)
    before = node.reader.list(b"")
    assert node.apply(RestoreBegin(ONE), *PARTS) == [True, True, True]
    assert node.reader.list(b"").rows == before.rows
    assert node.machine.take_changes().nothing
    assert node.apply(COMMIT) == [True]
    found = node.reader.list(b"")
    index = 12
    assert found.rows == [
        ROWS[0],
        ROWS[1],
        ROWS[2]._replace(session=None),
        ROWS[3]._replace(create_index=index, modify_index=index),
    ]
    assert node.reader.get(b"none").index == 5
    assert node.reader.list(b"gone").index == 4
    assert node.reader.list(b"late").index == index
    assert node.reader.list(b"dead").index == 5
    sessions = node.reader.sessions()
    assert ([session.id for session in sessions.sessions], sessions.index) == ([NEW], 3)
    stored, applied = node.reader.tables(catalog_rows.read_autopilot)
    assert stored is not None
    assert (
        stored.configuration.max_trailing_logs,
        stored.create_index,
        stored.modify_index,
        applied,
    ) == (9, 2, 4, index)
    assert node.machine.applied() == (index, 1)


def test_restore_notifies_blocking_queries_and_timers(node: Node) -> None:
    """Any key may have changed and indexes may have decreased. Session timers are restarted."""
    fill(node)
    node.apply(RestoreBegin(ONE), *PARTS, COMMIT, KvPut(b"after", b"1"))
    changes = node.machine.take_changes()
    assert changes.everything
    assert changes.tables == [REPLACED]
    assert changes.timers == (
        Timer(TimerKind.SESSION, OLD.encode(), 12, 0),
        Timer(TimerKind.SESSION, NEW.encode(), 12, TTL_NS),
    )
    assert node.machine.timers() == [Timer(TimerKind.SESSION, NEW.encode(), 12, TTL_NS)]
    node.apply(KvPut(b"a", b"2"))
    assert not node.machine.take_changes().everything


def test_deletion_before_a_restore_leaves_no_tombstone(node: Node) -> None:
    """Deletions in the replaced state don't affect the restored state's index."""
    fill(node)
    node.apply(RestoreBegin(ONE), *PARTS)
    node.apply(KvDelete(b"mine"), COMMIT)
    assert node.reader.get(b"none").index == 5


def test_restore_clears_lock_delays(node: Node) -> None:
    node.apply(SessionCreate(session(OLD)._replace(lock_delay_ns=TTL_NS)))
    node.apply(
        KvLock(TxnOperation("lock", b"a", session=OLD)),
        SessionDestroy(OLD),
        RestoreBegin(ONE),
        *PARTS,
    )
    assert [timer.kind for timer in node.machine.timers()] == [TimerKind.LOCK_DELAY]
    node.machine.take_changes()
    node.apply(COMMIT)
    assert node.machine.timers() == [Timer(TimerKind.SESSION, NEW.encode(), 7, TTL_NS)]
    assert node.machine.take_changes().timers == (
        Timer(TimerKind.LOCK_DELAY, b"", 7, 0),
        Timer(TimerKind.SESSION, NEW.encode(), 7, TTL_NS),
    )


def test_repeated_restore_commands_apply_once(node: Node) -> None:
    """Commands can be retried after a lost response, even if later writes have been applied."""
    fill(node)
    twice = [command for command in (RestoreBegin(ONE), *PARTS, COMMIT) for _ in range(2)]
    assert texts(node, *twice[:-1]) == [""] * 7
    node.apply(KvPut(b"after", b"1"))
    assert texts(node, COMMIT, RestoreBegin(ONE)) == ["", ""]
    assert node.reader.get(b"after").row is not None
    assert len(node.reader.list(b"").rows) == 5


@pytest.mark.parametrize(
    "commands",
    [
        (COMMIT,),
        (PARTS[0], PARTS[1], COMMIT),
        (RestoreBegin(ONE), PARTS[1], COMMIT),
        (RestoreBegin(ONE), PARTS[0], COMMIT),
        (RestoreBegin(ONE), *PARTS, RestoreBegin(TWO), PARTS[1], COMMIT),
        (RestoreBegin(ONE), *PARTS, RestoreAbandon(ONE), COMMIT),
        (RestoreBegin(ONE), PARTS[0], RestoreBegin(TWO), PARTS[1], RestoreCommit(TWO, 1, 0, 0)),
    ],
)
def test_incomplete_or_mixed_up_restore_is_refused(
    node: Node, commands: tuple[Command, ...]
) -> None:
    """The commit has no effect if a part is missing or the restore was superseded or abandoned."""
    fill(node)
    before = node.reader.list(b""), node.reader.sessions().sessions
    assert texts(node, *commands)[-1] == text_of(SUPERSEDED)
    after = node.reader.list(b""), node.reader.sessions().sessions
    assert (after[0].rows, after[0].index, after[1]) == (before[0].rows, before[0].index, before[1])


def test_superseded_restore_leaves_no_data(node: Node) -> None:
    assert (
        texts(
            node,
            RestoreBegin(ONE),
            *PARTS,
            RestoreBegin(TWO),
            RestorePart(TWO, 0, [ROWS[0]]),
            RestoreCommit(TWO, 1, 0, 0),
        )[-1]
        == ""
    )
    assert node.reader.list(b"").rows == [ROWS[0]]
    assert node.reader.sessions().sessions == []


def test_empty_archive_empties_the_state(node: Node) -> None:
    """Indexes are still at least 1."""
    fill(node)
    assert texts(node, RestoreBegin(ONE), RestoreCommit(ONE, 0, 0, 0)) == ["", ""]
    assert (node.reader.list(b"").rows, node.reader.list(b"").index) == ([], 1)


def test_abandoned_restore_is_dropped_after_an_hour(node: Node) -> None:
    """The hour is measured by the leader's clock."""
    start = 5_000
    for at, command in (
        (start, RestoreBegin(ONE)),
        (start + 10, PARTS[0]),
        (start + 10 + ABANDONED_AFTER_MS, ReapTombstones(0)),
        (start + 10 + ABANDONED_AFTER_MS, PARTS[1]),
    ):
        assert decode(
            node.machine.apply([(node.machine.applied_index + 1, 1, stamp(encode(command), at))])[0]
        ).ok
    late = stamp(encode(ReapTombstones(0)), start + 11 + 2 * ABANDONED_AFTER_MS)
    node.machine.apply([(node.machine.applied_index + 1, 1, late)])
    assert texts(node, COMMIT) == [text_of(SUPERSEDED)]


def test_snapshot_includes_an_unfinished_restore(make_node: Callable[[str], Node]) -> None:
    """A node that installs a Raft snapshot between two parts can continue the restore."""
    first, second = make_node("one"), make_node("two")
    first.apply(RestoreBegin(ONE), PARTS[0])
    capture = first.machine.capture()
    pieces: list[bytes] = []
    capture.write(pieces.append)
    capture.close()
    stream = iter(pieces)
    second.machine.restore(2, 1, lambda _: next(stream, b""))
    for node in (first, second):
        assert node.apply(PARTS[1], COMMIT) == [True, True]
    assert first.machine.digest() == second.machine.digest()
    assert len(second.reader.list(b"").rows) == 4


@pytest.mark.slow
def test_a_restore_needs_little_memory(node: Node) -> None:
    """Committing 48 MB of values grows the process by less than half that."""

    def peak_kib() -> int:
        return int(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0])

    node.apply(RestoreBegin(ONE))
    for part in range(120):
        rows = [Row(b"%03d/%d" % (part, n), bytes(100_000), 0, 0, None, 1, 1) for n in range(4)]
        node.apply(RestorePart(ONE, part, rows, []))
    Path("/proc/self/clear_refs").write_text("5")  # resets the peak; see proc(5)
    before = peak_kib()
    assert node.apply(RestoreCommit(ONE, 120, 1, 1)) == [True]
    assert peak_kib() - before < 24_000
    assert len(node.reader.keys(b"").keys) == 480


@pytest.mark.gate
def test_cached_sql_statements_do_not_retain_values(node: Node) -> None:
    """Each batch size has its own cached statement. Together they could retain 82 MB."""

    def resident_kib() -> int:
        return int(Path("/proc/self/status").read_text().split("RssAnon:")[1].split()[0])

    before = resident_kib()
    for count in range(40, 0, -1):
        node.apply(*(KvPut(b"k", bytes([count, number]) * 50_000) for number in range(count)))
    assert resident_kib() - before < 45_000
