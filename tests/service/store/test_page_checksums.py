"""Page checksums survive checkpoints and crashes, and are verified on open and at runtime."""

from __future__ import annotations

import io
import json
import os
import shutil
from contextlib import closing
from typing import TYPE_CHECKING
from unittest.mock import patch

import msgspec
import pytest

from service.domain.commands import KvDeleteTree, KvPut
from service.errors import StateFileCorrupt, StateUnreadable
from service.features.state import REGISTRY
from service.store.disk import page_checksums, wal
from service.store.disk.page_checksums import PageChecksums
from service.store.machine import KvMachine
from service.store.reader import Reader

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from tests.support.state_node import Node

PAGE = wal.PAGE_BYTES


def fill(node: Node, count: int = 100, size: int = 300) -> None:
    """Write enough keys to fill several pages."""
    node.apply(
        *(KvPut(b"key/%03d" % number, bytes([number % 251]) * size) for number in range(count))
    )


def turn(path: Path, page: int, at: int = 2_000) -> None:
    """Flip a bit of a page on disk."""
    with path.open("r+b") as file:
        file.seek((page - 1) * PAGE + at)
        byte = file.read(1)[0]
        file.seek(-1, os.SEEK_CUR)
        file.write(bytes([byte ^ 4]))


def image(directory: Path, target: Path) -> Path:
    """Copy the files as a crash would leave them."""
    return shutil.copytree(directory, target, ignore=shutil.ignore_patterns("*-shm"))


def test_checksums_are_updated_at_every_checkpoint(node: Node) -> None:
    path = node.directory / "state-1.db"
    for turn_number in range(12):
        fill(node, 20 * turn_number, 50 * turn_number)
        if turn_number % 4 == 3:
            node.apply(KvDeleteTree(b"key/0"))
        assert node.machine.checkpoint() == node.machine.applied_index
        fill(node, 3, turn_number)
        kept, index = page_checksums._load(path)
        content = path.read_bytes()
        assert kept == page_checksums._compute_checksums(content)
        assert index <= node.machine.applied_index
        assert len(content) == len(kept) * PAGE
        node.machine.scrub_all()


def test_close_keeps_the_wal_if_a_reader_blocks_the_checkpoint(node: Node) -> None:
    """Otherwise, SQLite would checkpoint on close without updating the checksums."""
    fill(node)
    node.machine.checkpoint()
    held = node.machine.pin_state()
    fill(node, size=299)
    digest = node.machine.digest()
    node.close()
    held.close()
    assert (node.directory / "state-1.db-wal").stat().st_size
    again = KvMachine(node.directory, REGISTRY)
    assert (again.digest(), again.checkpoint()) == (digest, 200)
    again.scrub_all()
    again.close()
    assert not (node.directory / "state-1.db-wal").exists()


def test_close_keeps_the_wal_if_the_disk_is_full(node: Node) -> None:
    """The checksums couldn't be saved, so the next start needs the WAL to recompute them."""
    fill(node)
    node.machine.checkpoint()
    fill(node, size=299)
    digest = node.machine.digest()
    node.reader.close()
    with patch.object(page_checksums, "_store", side_effect=StateUnreadable("no space left")):
        node.machine.close()
    assert (node.directory / "state-1.db-wal").stat().st_size
    with closing(KvMachine(node.directory, REGISTRY)) as again:
        assert again.digest() == digest


def test_wal_is_not_reset_before_checksums_are_saved(node: Node) -> None:
    fill(node)
    node.machine.checkpoint()
    fill(node, size=299)
    keep = PageChecksums.record

    def late(pages: PageChecksums, index: int) -> None:
        fill(node, 30, 900)
        keep(pages, index)

    with patch.object(PageChecksums, "record", late):
        assert node.machine.checkpoint() == 200
    kept, index = page_checksums._load(node.directory / "state-1.db")
    assert (kept, index) == (
        page_checksums._compute_checksums((node.directory / "state-1.db").read_bytes()),
        200,
    )


def test_kill_before_checksums_are_saved_is_recovered(node: Node, tmp_path: Path) -> None:
    """The WAL still contains the checkpointed pages, so their checksums can be recomputed."""
    fill(node)
    node.machine.checkpoint()
    fill(node, size=298)
    digest = node.machine.digest()
    with patch.object(PageChecksums, "record"):
        node.machine.checkpoint()
    killed = image(node.directory, tmp_path / "killed")
    (killed / "state-1.db-wal").rename(killed / "aside")
    with (
        closing(PageChecksums(killed / "state-1.db")) as pages,
        pytest.raises(StateFileCorrupt, match="failed its checksum"),
    ):
        pages.check()
    (killed / "aside").rename(killed / "state-1.db-wal")
    again = KvMachine(killed, REGISTRY)
    assert again.digest() == digest
    again._file.pages.check()
    assert page_checksums._load(killed / "state-1.db")[0] == page_checksums._compute_checksums(
        (killed / "state-1.db").read_bytes()
    )
    again.close()


def test_checksums_are_repaired_from_the_wal(node: Node) -> None:
    """A page that matches neither its checksum nor the WAL gets the WAL copy's checksum.

    An open reader may prevent the page from being checkpointed again.
    """
    fill(node)
    node.machine.checkpoint()
    fill(node, size=298)
    node.machine.checkpoint()
    page = min(wal.committed_contents(node.directory / "state-1.db-wal"))
    with closing(Reader(node.directory)) as survivor:
        survivor.get(b"k")
        turn(node.directory / "state-1.db", page)
        with closing(PageChecksums(node.directory / "state-1.db")) as pages:
            pages.check()
        kept, _ = page_checksums._load(node.directory / "state-1.db")
        now = page_checksums._compute_checksums((node.directory / "state-1.db").read_bytes())
        assert [
            number
            for number, pair in enumerate(zip(kept, now, strict=True), 1)
            if pair[0] != pair[1]
        ] == [page]
    turn(node.directory / "state-1.db", page)


def test_damage_outside_the_wal_is_found_after_a_crash(node: Node, tmp_path: Path) -> None:
    """A page from a torn transaction doesn't count as being in the WAL."""
    fill(node)
    node.machine.checkpoint()
    node.apply(KvPut(b"key/000", b"changed"))
    with patch.object(PageChecksums, "record"):
        node.machine.checkpoint()
    killed = image(node.directory, tmp_path / "killed")
    logged = wal.committed_contents(killed / "state-1.db-wal")
    assert logged
    free = next(page for page in range(1, 99) if page not in logged)
    turn(killed / "state-1.db", free)
    with pytest.raises(
        StateFileCorrupt, match=rf"state-1\.db: page {free} of \d+ failed its checksum"
    ):
        KvMachine(killed, REGISTRY)
    turn(killed / "state-1.db", free)
    content = (killed / "state-1.db-wal").read_bytes()
    (killed / "state-1.db-wal").write_bytes(
        content[:1_000] + bytes([content[1_000] ^ 1]) + content[1_001:]
    )
    assert wal.committed_contents(killed / "state-1.db-wal") == {}
    with pytest.raises(StateFileCorrupt, match="failed its checksum"):
        KvMachine(killed, REGISTRY)


@pytest.mark.parametrize("lost", ["log", "half of the log"])
def test_wal_older_than_the_file_is_refused(node: Node, tmp_path: Path, lost: str) -> None:
    """Mixing old WAL pages with a newer file would produce a state that never existed."""
    node.apply(KvPut(b"a", b"1"))
    fill(node)
    node.machine.checkpoint()
    node.apply(KvPut(b"b", b"1"))
    fill(node, size=297)
    fill(node, size=296)
    node.machine.checkpoint()
    killed = image(node.directory, tmp_path / "killed")
    log = killed / "state-1.db-wal"
    assert KvMachine(image(killed, tmp_path / "sound"), REGISTRY).applied() == (302, 1)
    if lost == "log":
        log.unlink()
        assert KvMachine(killed, REGISTRY).applied() == (302, 1)
        return
    content = log.read_bytes()
    # Drop the last transaction. Bytes 4 to 7 of a frame are nonzero only if it's a commit.
    frame_bytes = 24 + PAGE
    frames = range(32, len(content), frame_bytes)
    commits = [start for start in frames if any(content[start + 4 : start + 8])]
    log.write_bytes(content[: commits[-2] + frame_bytes])
    with pytest.raises(
        StateFileCorrupt,
        match=(
            r"state-1\.db went back from index 302 to \d+: state-1\.db-wal is corrupt, missing,"
            r" or belongs to another file"
        ),
    ):
        KvMachine(killed, REGISTRY)


@pytest.mark.gate
def test_damage_is_found_while_the_node_runs(node: Node) -> None:
    fill(node, 5_000)
    node.machine.checkpoint()
    assert not node.machine.scrub_step()
    while not node.machine.scrub_step():
        pass
    turn(node.directory / "state-1.db", 280)
    assert not node.machine.scrub_step()
    with pytest.raises(StateFileCorrupt, match="page 280 of"):
        node.machine.scrub_step()
    turn(node.directory / "state-1.db", 280)
    with pytest.raises(StateFileCorrupt, match="page 280 of"):
        node.machine.scrub_step()


def test_half_checkpointed_pages_do_not_count_as_damage(node: Node) -> None:
    """A reader blocks the checkpoint partway, so some copied pages have no new checksum yet."""
    fill(node)
    node.machine.checkpoint()
    fill(node, size=295)
    held = node.machine.pin_state()
    node.apply(KvPut(b"later", b"v"))
    proven = node.machine.checkpoint()
    assert proven < node.machine.applied_index
    assert node.machine._file.pages._mismatched_pages(0, node.machine._file.pages._page_count())
    node.machine.scrub_all()
    held.close()
    assert node.machine.checkpoint() == node.machine.applied_index
    node.machine.scrub_all()


def test_restored_state_has_checksums(node: Node, make_node: Callable[[str], Node]) -> None:
    """The checksums are written before ``CURRENT`` points to the new file."""
    fill(node)
    pieces: list[bytes] = []
    with closing(node.machine.capture()) as capture:
        capture.write(pieces.append)
    other = make_node("other")
    other.machine.restore(100, 1, io.BytesIO(b"".join(pieces)).read)
    other.machine.scrub_all()
    other.close()
    assert sorted(path.name for path in other.directory.iterdir()) == [
        "CURRENT",
        "state-2.db",
        "state-2.db-sums",
        "state-lineage",
    ]
    turn(other.directory / "state-2.db", 3)
    with pytest.raises(StateFileCorrupt, match=r"state-2\.db: page 3 of"):
        KvMachine(other.directory, REGISTRY)


def test_missing_or_foreign_checksums_are_refused(node: Node) -> None:
    node.close()
    kept = node.directory / "state-1.db-sums"
    content = kept.read_bytes()
    for wrong in (b"", b"kvsums01", content[:-1], content + b"x", content[:-8] + content[-4:]):
        kept.write_bytes(wrong)
        with pytest.raises(StateFileCorrupt, match=r"state-1\.db-sums is corrupt"):
            KvMachine(node.directory, REGISTRY)
    kept.unlink()
    with pytest.raises(
        StateFileCorrupt, match=r"state-1\.db-sums is missing, so state-1\.db can't be verified"
    ):
        KvMachine(node.directory, REGISTRY)


def test_damaged_schema_text_raises_a_store_error(node: Node) -> None:
    node.close()
    path = node.directory / "state-1.db"
    path.write_bytes(path.read_bytes().replace(b"tablemetameta", b"table\xff\xfe\xfd\xfcmeta"))
    with pytest.raises(StateFileCorrupt, match=r"page 1(, and \d+ others)? of"):
        KvMachine(node.directory, REGISTRY)
    with pytest.raises(StateFileCorrupt, match="can't be read"):
        Reader(node.directory).get(b"k")
    page_checksums.seal(path, 0)
    with pytest.raises(StateUnreadable):
        KvMachine(node.directory, REGISTRY)


def corrupt(node: Node, old: bytes, new: bytes) -> None:
    """Replace bytes in the checkpointed state file, and make the writer read them again."""
    node.machine.checkpoint()
    with (node.directory / "state-1.db").open("r+b") as file:
        content = file.read()
        assert old in content
        file.seek(0)
        file.write(content.replace(old, new))
    node.machine._connection.execute("PRAGMA shrink_memory")


@pytest.mark.parametrize("step", ["checkpoint", "scrub_all"])
def test_write_to_a_neighboring_key_does_not_hide_corruption(node: Node, step: str) -> None:
    """The write copies the corrupt value to the WAL, along with the rest of its page."""
    node.apply(KvPut(b"limit", b"<1000>"), KvPut(b"neighbor", b"1"))
    corrupt(node, b"<1000>", b"<9000>")
    node.apply(KvPut(b"neighbor", b"2"))
    assert b"<9000>" in (node.directory / "state-1.db-wal").read_bytes()
    with pytest.raises(StateFileCorrupt, match="failed its checksum"):
        getattr(node.machine, step)()


@pytest.mark.parametrize("decode", [msgspec.json.decode, json.loads])
def test_command_is_not_skipped_because_of_a_corrupt_record(
    node: Node, monkeypatch: pytest.MonkeyPatch, decode: Callable[[bytes], object]
) -> None:
    """The other nodes will apply it, so this one must be repaired instead."""

    def read_record(*_: object) -> bool:
        return bool(decode(node.machine._connection.execute("SELECT value FROM kv").fetchone()[0]))

    node.apply(KvPut(b"record", b'{"intact": 1}'))
    corrupt(node, b'{"intact"', b'["intact"')
    monkeypatch.setitem(REGISTRY.commands, KvDeleteTree, read_record)
    with pytest.raises(StateFileCorrupt, match="failed its checksum"):
        node.apply(KvDeleteTree(b"record"))
    assert node.machine.applied_index == 1
