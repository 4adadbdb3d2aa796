"""Tests that a bit flip in any storage file is either detected or harmless."""

import random
import shutil
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from raft.core.model import Boundary, HardState
from raft.errors import RaftError, StorageCorrupt
from raft.ports import WriteBatch
from raft.storage.sqlite import SqliteLog
from raft.storage.witness import Witness
from raft.testing.contracts.storage import CONFIGURATION, make_entries, raised
from tests.tools.crashes.main import workspace_directory

SEED = 20_261_226
FLIPS = 200
Files = dict[str, bytes]
LOG = "log.db"
WAL = "log.db-wal"


def held(directory: Path) -> object:
    """Return a log's entire contents."""
    log = SqliteLog(directory)
    try:
        return log.load(), log.hard_state(), log.get("identity")
    finally:
        log.close()


def written(live: Path) -> tuple[Files, Files]:
    """Return a log's files after a crash and after a clean shutdown."""
    log = SqliteLog(live)
    log.write(WriteBatch(HardState(3, "voted", 30), make_entries(1, 600, term=2)))
    log.compact(Boundary(100, 2, CONFIGURATION))
    log.put("identity", b"the identity")
    for first in range(601, 701, 10):
        log.write(WriteBatch(HardState(3, "voted", first), make_entries(first, first + 9, term=3)))
    log.write(WriteBatch(HardState(4, "last vote", 700)))
    crashed = {path.name: path.read_bytes() for path in live.iterdir()}
    log.close()
    return crashed, {path.name: path.read_bytes() for path in live.iterdir()}


def put_down(directory: Path, files: Files) -> Path:
    """Write the files to a new directory."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    for name, content in files.items():
        (directory / name).write_bytes(content)
    return directory


def flipped(files: Files, name: str, look: Callable[[Path], object]) -> Counter[str]:
    """Flip single bits in a file, and classify each result by error name or as ``harmless``."""
    chosen = random.Random(SEED)
    outcomes: Counter[str] = Counter()
    with workspace_directory() as workspace:
        image = Path(workspace) / "image"
        due = look(put_down(image, files))
        for bit in (chosen.randrange(8 * len(files[name])) for _ in range(FLIPS)):
            content = bytearray(files[name])
            content[bit // 8] ^= 1 << bit % 8
            try:
                found = look(put_down(image, {**files, name: bytes(content)}))
            except RaftError as error:
                outcomes[type(error).__name__] += 1
                continue
            assert found == due, f"bit {bit % 8} of byte {bit // 8} of {name} went unnoticed"
            outcomes["harmless"] += 1
    return outcomes


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "stopped"), [(LOG, True), (LOG, False), (WAL, False), ("log.witness", True)]
)
def test_a_flipped_bit_in_the_log_is_detected_or_harmless(
    tmp_path: Path, name: str, stopped: bool
) -> None:
    crashed, closed = written(tmp_path)
    outcomes = flipped(closed if stopped else crashed, name, held)
    assert sum(outcomes.values()) == FLIPS
    assert outcomes.keys() <= {
        "StorageCorrupt",
        "StorageFailed",
        "StorageVersion",
        "IdentityMismatch",
        "harmless",
    }
    if name == WAL:
        assert outcomes["StorageCorrupt"] == FLIPS
    if name == "log.witness":
        assert outcomes["harmless"] == FLIPS, "the witness alone condemns nobody"


def test_a_torn_last_write_is_reported_as_corruption_only_if_it_was_acknowledged(
    tmp_path: Path,
) -> None:
    live = tmp_path / "live"
    live.mkdir()
    crashed, _ = written(live)
    short = {**crashed, WAL: crashed[WAL][:-512]}
    error = raised(StorageCorrupt, lambda: held(put_down(tmp_path / "damaged", short)))
    assert "was acknowledged" in str(error)
    torn = put_down(tmp_path / "torn", short)
    witness = Witness(torn)
    witness.acknowledge(witness.number - 1)  # as if the last write hadn't returned yet
    witness.close()
    log = SqliteLog(torn)
    assert log.hard_state() == HardState(3, "voted", 691)
    log.close()


@pytest.mark.gate
def test_opening_an_outdated_or_missing_log_is_refused_as_corruption(tmp_path: Path) -> None:
    live = tmp_path / "live"
    live.mkdir()
    log = SqliteLog(live)
    older: list[Files] = []
    for number in range(1, 51):
        older.append(
            {path.name: path.read_bytes() for path in live.iterdir() if path.name in {LOG, WAL}}
        )
        log.write(
            WriteBatch(
                HardState(number, "a", number - 1), make_entries(number, number, term=number)
            )
        )
    witness = (live / "log.witness").read_bytes()
    newest = (live / LOG).read_bytes()
    log.close()
    for files in [*older, {LOG: newest}]:
        image = put_down(tmp_path / "image", {**files, "log.witness": witness})
        assert "older copy" in str(raised(StorageCorrupt, lambda image=image: SqliteLog(image)))  # type: ignore[misc]  # binds the loop variable


def test_missing_rows_at_the_end_of_the_log_are_detected(tmp_path: Path) -> None:
    """SQLite considers the file valid, but the log records where its last write ended."""
    log = SqliteLog(tmp_path)
    log.write(WriteBatch(HardState(1), make_entries(1, 9)))
    log._execute("DELETE FROM entries WHERE log_index > 7")
    log.close()
    error = raised(StorageCorrupt, lambda: SqliteLog(tmp_path))
    assert "ends with entry 7, but must end with entry 9" in str(error)
