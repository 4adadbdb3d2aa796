"""``kvorum data recover`` for a cluster that's stuck on a bad entry or an out-of-range number."""

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from raft.core.model import Boundary, Entry, EntryKind, HardState
from raft.ports import WriteBatch
from raft.runtime.recovery import recover as start
from raft.storage import rows, schema, witness
from raft.storage.snapshots import FileSnapshots
from raft.storage.sqlite import SqliteLog
from service.domain.codec import encode, stamp
from service.domain.commands import KvPut
from service.features.state import REGISTRY
from service.store.dbapi import dbapi2
from service.store.disk.page_checksums import seal
from service.store.machine import KvMachine
from tests.service.offline.test_data_recover import peer, recover, unchanged
from tests.support.closed_port import CLOSED_ADDRESS
from tests.support.data_directories import STAMP_MS, contents, data_directory, make_cluster

POISON = stamp(b"\xff\xff", STAMP_MS)
INVALID = stamp(b"\x01\xff", STAMP_MS)
"""An invalid entry that counts as a failed command and doesn't block the node."""
SECRET = b"a secret of 24 characters"


def append(directory: Path, *data: bytes, state: HardState | None = None, term: int = 2) -> None:
    """Append commands to the log."""
    log = SqliteLog(directory)
    last = log.load().entries[-1].index
    entries = (
        Entry(last + number, term, EntryKind.COMMAND, command)
        for number, command in enumerate(data, 1)
    )
    log.write(WriteBatch(state, tuple(entries)))
    log.close()


def put(key: bytes, value: bytes = b"1") -> bytes:
    """An entry that sets a key."""
    return stamp(encode(KvPut(key, value)), STAMP_MS)


def keys_after_start(directory: Path) -> dict[str, int]:
    """Open a directory, apply its log, and return each key with the index that created it."""
    log = SqliteLog(directory)
    machine = KvMachine(directory, REGISTRY)
    found = start(
        log_store=log,
        stable_store=log,
        snapshot_store=FileSnapshots(directory / "snapshots"),
        machine=machine,
    )
    rest = [entry for entry in found.log.entries if entry.index > found.applied]
    machine.apply(
        [
            (entry.index, entry.term, entry.data if entry.kind is EntryKind.COMMAND else None)
            for entry in rest
        ]
    )
    log.close()
    machine.close()
    connection = dbapi2.connect(directory / (directory / "CURRENT").read_text().strip())
    try:
        return {
            key.decode(): index
            for key, index in connection.execute("SELECT key, modify_index FROM kv")
        }
    finally:
        connection.close()


@pytest.mark.gate
def test_recovery_can_skip_entries_that_cannot_be_applied(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The output shows only the type and size of each skipped entry."""
    append(directory, POISON, put(b"behind", SECRET), POISON, put(b"last"), INVALID)
    before = contents(directory)
    assert recover(directory, "--yes") == 3
    told = capsys.readouterr().err
    assert "would not get past entry 6: a command of feature level 255" in told
    assert "--skip-entry 6 --skip-entry 8\n" in told
    assert recover(directory, "--yes", "--skip-entry", "6") == 3
    assert "--skip-entry 8\n" in capsys.readouterr().err
    assert unchanged(before, directory)
    assert (
        recover(directory, "--yes", "--skip-entry", "6", "--skip-entry", "7", "--skip-entry", "8")
        == 0
    )
    told = capsys.readouterr().err
    assert f"entry 6 of term 2: unknown command, {len(POISON)} bytes" in told
    assert f"entry 7 of term 2: KvPut, {len(put(b'behind', SECRET))} bytes" in told
    assert not re.search("secret|behind", told)
    assert keys_after_start(directory) == {"k1": 1, "k2": 2, "k3": 3, "k4": 4, "k5": 5, "last": 9}


@pytest.mark.gate
@pytest.mark.parametrize(
    ("index", "code", "due"),
    [
        (3, 3, "entry 3 can't be skipped: this node has already applied all entries up to 3"),
        (6, 3, "entry 6 can't be skipped: the log ends with entry 5"),
        (2**63, 3, f"entry {2**63} can't be skipped: the log ends with entry 5"),
        (2**64, 3, f"entry {2**64} can't be skipped: the log ends with entry 5"),
        (0, 2, "0 is not in the range"),
        (-1, 2, "-1 is not in the range"),
    ],
)
def test_missing_or_applied_entry_cannot_be_skipped(
    directory: Path, capsys: pytest.CaptureFixture[str], index: int, code: int, due: str
) -> None:
    before = contents(directory)
    assert recover(directory, "--yes", f"--skip-entry={index}") == code
    assert due in capsys.readouterr().err
    assert contents(directory) == before if code == 2 else unchanged(before, directory)


@pytest.mark.gate
def test_single_node_cluster_is_recovered_by_skipping_the_entry_that_blocks_it(
    tmp_path: Path,
) -> None:
    """Recovery is allowed here even though a single node already has a quorum."""
    path = data_directory(tmp_path / "n1", cluster=make_cluster(("n1",)))
    append(path, POISON)
    assert recover(path, "--yes", "--skip-entry", "6") == 0
    assert len(keys_after_start(path)) == 5


@pytest.mark.gate
def test_skipping_entries_requires_stopping_the_other_nodes(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The logs of running nodes can't be compared."""
    with peer("n2", make_cluster()) as address:
        path = data_directory(
            tmp_path / "n1", cluster=make_cluster(addresses=(CLOSED_ADDRESS, address))
        )
        append(path, state=HardState(2**63 - 1, None, 3))
        assert recover(path, "--yes") == 3
        told = capsys.readouterr().err
    assert "Stop them, and pass their directories with --compare" in told
    assert "Start this node normally" not in told


@pytest.mark.gate
@pytest.mark.parametrize("term", [2**62, 2**63 - 1])
def test_recovery_resets_a_huge_current_term(
    directory: Path, capsys: pytest.CaptureFixture[str], term: int
) -> None:
    """The node resumes in the term after its last entry, without losing data."""
    append(directory, state=HardState(term, "id-of-n2", 3))
    assert recover(directory, "--yes") == 0
    assert (
        f"term       {term} is out of range. The new cluster starts at term 3."
        in capsys.readouterr().err
    )
    log = SqliteLog(directory)
    assert log.hard_state() == HardState(3, None, 3)
    log.close()
    assert len(keys_after_start(directory)) == 5


@pytest.mark.gate
@pytest.mark.parametrize("applied", [0, 3, 7])
@pytest.mark.parametrize("term", [2**62, 2**63 - 1])
def test_recovery_drops_log_entries_with_a_huge_term(
    tmp_path: Path, term: int, applied: int
) -> None:
    """The entries are applied to the state first, and the node resumes in a lower term."""
    path = data_directory(tmp_path / "n1", terms=(1, 1, *(term,) * 6), commit=applied)
    append(path, POISON, put(b"last"), term=term)
    assert recover(path, "--yes", "--skip-entry", "9") == 0
    log = SqliteLog(path)
    assert (log.hard_state(), log.load().boundary.index, log.load().boundary.term) == (
        HardState(1, None, 11),
        11,
        1,
    )
    log.close()
    assert keys_after_start(path) == {**{f"k{index}": index for index in range(1, 9)}, "last": 10}


@pytest.mark.gate
def test_recovery_handles_a_received_but_uninstalled_snapshot(tmp_path: Path) -> None:
    """The node crashed before installing the snapshot, which counts as the end of its log."""
    ahead = data_directory(tmp_path / "n2", "n2", terms=(1,) * 8, commit=8)
    path = data_directory(tmp_path / "n1")
    other = data_directory(tmp_path / "n3", "n3", terms=(1, 1, 1, 2, 2, 2))
    machine = KvMachine(ahead, REGISTRY)
    capture = machine.capture()
    sink = FileSnapshots(path / "snapshots").create(Boundary(8, 1, make_cluster().configuration()))
    capture.write(sink.write)
    sink.commit()
    capture.close()
    machine.close()
    assert recover(other, "--dry-run", "--compare", path) == 3
    assert recover(path, "--yes", "--compare", other, "--skip-entry", "5") == 3
    assert recover(path, "--yes", "--compare", other) == 0
    assert keys_after_start(path) == {f"k{index}": index for index in range(1, 9)}


def _row(values: tuple[object, ...]) -> Callable[[Path], None]:
    """Replace a log row, keeping its checksum valid."""

    def change(directory: Path) -> None:
        connection = dbapi2.connect(directory / "log.db", isolation_level=None)
        connection.execute(schema.insert_rows(1), values)
        connection.close()

    return change


def _boundary(boundary: Boundary) -> Callable[[Path], None]:
    def change(directory: Path) -> None:
        connection = dbapi2.connect(directory / "log.db", isolation_level=None)
        columns = rows.boundary_values(boundary)
        connection.execute(
            f"UPDATE boundary SET {', '.join(f'{name} = ?' for name in columns)}",
            tuple(columns.values()),
        )
        connection.close()

    return change


def _record(name: str, value: object) -> Callable[[Path], None]:
    def change(directory: Path) -> None:
        log = SqliteLog(directory)
        log.put(name, json.dumps({**json.loads(log.get(name) or b"{}"), **value}).encode())
        log.close()

    return change


def _state(column: str, number: int) -> Callable[[Path], None]:
    def change(directory: Path) -> None:
        connection = dbapi2.connect(directory / "state-1.db", isolation_level=None)
        connection.execute(f"UPDATE meta SET {column} = ?", (number,))
        connection.close()
        seal(directory / "state-1.db", 3)

    return change


def _snapshot(index: int, term: int) -> Callable[[Path], None]:
    def change(directory: Path) -> None:
        FileSnapshots(directory / "snapshots").create(Boundary(index, term)).commit()

    return change


NUMBERS = {
    "commit": _row(rows.hard_state_values(HardState(2, None, 2**63 - 1))),
    "term of the first entry": _row(
        rows.batch_values(None, (Entry(1, 2**63 - 1, EntryKind.COMMAND, put(b"x")),))
    ),
    "number of the last write": _row(rows.tail_values(2**63 - 1, 5)),
    "last index": _row(rows.tail_values(9, 2**63 - 1)),
    "index of an entry": _row(
        rows.batch_values(None, (Entry(2**63 - 1, 2, EntryKind.COMMAND, put(b"x")),))
    ),
    "boundary": _boundary(Boundary(2**63 - 1, 2)),
    "term of the boundary": _boundary(Boundary(0, 2**63 - 1)),
    "witness": lambda directory: (
        (directory / witness.FILE_NAME).write_bytes(witness.encode(2**64 - 1).ljust(4096, b"\0"))
        and None
    ),
    "format of the identity": _record("identity", {"format": 2**64}),
    "mark": _record(
        "recovery",
        {"format": 1, "at": "", "from_cluster": "", "index": 2**64, "term": 2**64, "left_out": []},
    ),
    "applied index": _state("applied_index", 2**63 - 1),
    "applied term": _state("applied_term", 2**63 - 1),
    "index of the sums": lambda directory: seal(directory / "state-1.db", 2**64 - 1),
    "generation": lambda directory: (
        (directory / "CURRENT").write_text(f"state-{2**64}.db\n") and None
    ),
    "index of a snapshot": _snapshot(2**64, 2),
    "term of a snapshot": _snapshot(2, 2**64),
}
REPAIRED = {"commit", "mark"}


@pytest.mark.slow
@pytest.mark.parametrize("name", NUMBERS)
def test_recovery_repairs_or_refuses_files_with_numbers_near_the_64_bit_limit(
    directory: Path, capsys: pytest.CaptureFixture[str], name: str
) -> None:
    NUMBERS[name](directory)
    before = contents(directory)
    assert recover(directory, "--yes") == (0 if name in REPAIRED else 3)
    told = capsys.readouterr().err
    if name in REPAIRED:
        assert len(keys_after_start(directory)) == 5
    else:
        assert re.search(
            r"kvorum: error: .*(damaged|corrupt|sound|CURRENT|can't be stored|format)", told
        ), told
        assert unchanged(before, directory)
