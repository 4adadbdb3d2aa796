"""Creating and installing Raft snapshots, with concurrent readers and crashes."""

from __future__ import annotations

import io
import os
import shutil
import threading
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from service.domain.commands import KvDelete, KvPut
from service.errors import StateUnreadable
from service.features.state import REGISTRY
from service.store import reader as reading
from service.store import statements
from service.store.changes import Changes
from service.store.disk import engine, files
from service.store.machine import KvMachine
from service.store.reader import Reader

if TYPE_CHECKING:
    from collections.abc import Callable

    from service.store.disk.snapshots import FileCapture
    from tests.support.state_node import Node

    MakeNode = Callable[[str], Node]

PIECE_BYTES = 1024 * 1024


def image_of(capture: FileCapture) -> bytes:
    """Return the bytes of a snapshot."""
    pieces: list[bytes] = []
    capture.write(pieces.append)
    assert all(0 < len(piece) <= PIECE_BYTES for piece in pieces)
    return b"".join(pieces)


def names_in(directory: Path) -> set[str]:
    """List filenames, excluding SQLite's auxiliary files."""
    return {path.name for path in directory.iterdir() if not path.name.endswith(("-wal", "-shm"))}


def test_snapshot_excludes_later_writes(node: Node, make_node: MakeNode) -> None:
    node.fill(b"a")
    node.term = 3
    node.apply(None)
    expected = node.machine.digest()
    capture = node.machine.capture()
    node.fill(b"b")
    other = make_node("other")
    other.machine.restore(capture.index, capture.term, io.BytesIO(image_of(capture)).read)
    capture.close()
    assert (capture.index, capture.term) == (56, 3) == other.machine.applied()
    assert other.machine.digest() == expected
    assert other.machine.take_changes() == Changes(56, [], [], everything=True)


def test_closed_snapshot_leaves_no_files(node: Node) -> None:
    """Closing also ends the read transaction and is idempotent."""
    node.fill(b"a")
    capture = node.machine.capture()
    assert image_of(capture) == image_of(capture)
    node.apply(KvPut(b"k", b"v"))
    assert node.machine.checkpoint() == 56
    capture.close()
    capture.close()
    assert names_in(node.directory) == {"CURRENT", "state-1.db", "state-1.db-sums"}
    with pytest.raises(StateUnreadable, match="closed"):
        capture.write(len)


@pytest.mark.gate
def test_restore_replaces_everything(node: Node, make_node: MakeNode) -> None:
    node.fill(b"new")
    capture = node.machine.capture()
    other = make_node("other")
    other.fill(b"old", 20)
    other.machine.restore(55, 1, io.BytesIO(image_of(capture)).read)
    capture.close()
    assert other.machine.generation == 2
    assert names_in(other.directory) == {
        "CURRENT",
        "state-2.db",
        "state-2.db-sums",
        "state-lineage",
    }
    with other.reader._replace(None).borrow() as connection:
        connection.execute(statements.META).fetchone()
        for made in (node, other):
            made.apply(None)
        assert other.machine.checkpoint() == 55
    for made in (node, other):
        made.apply(KvPut(b"k", b"v"), KvDelete(b"new/0001"))
    assert other.machine.digest() == node.machine.digest()
    other.close()
    again = KvMachine(other.directory, REGISTRY)
    assert (again.digest(), again.generation) == (node.machine.digest(), 2)
    again.close()


@pytest.mark.gate
def test_restore_refuses_a_damaged_or_foreign_snapshot(node: Node, make_node: MakeNode) -> None:
    node.fill(b"a", 500)
    capture = node.machine.capture()
    image = image_of(capture)
    capture.close()
    node.machine._connection.execute("CREATE TABLE extra (x)")
    with closing(node.machine.capture()) as foreign_capture:
        foreign = image_of(foreign_capture)
    other = make_node("other")
    other.fill(b"old")
    before = (other.machine.digest(), names_in(other.directory))
    for index, term, bad, reason in (
        (551, 1, image, r"\(550, 1\), but should have \(551, 1\)"),
        (550, 2, image, r"\(550, 1\), but should have \(550, 2\)"),
        (550, 1, image[: len(image) // 2], "corrupt|malformed"),
        (550, 1, image[:5000], "corrupt|malformed|can't be opened"),
        (550, 1, b"", "not a kvorum state file"),
        (550, 1, b"not a database" * 1000, "can't be opened"),
        *(
            (550, 1, image[:at] + bytes(100) + image[at + 100 :], "corrupt|malformed")
            for at in range(4096, len(image), 4096)
        ),
        (550, 1, foreign, "the snapshot's schema doesn't match"),
    ):
        with pytest.raises(StateUnreadable, match=reason):
            other.machine.restore(index, term, io.BytesIO(bad).read)
        assert (other.machine.digest(), names_in(other.directory)) == before
    assert other.apply(KvPut(b"k", b"v")) == [True]
    assert other.machine.generation == 1


def test_read_error_during_a_restore_leaves_the_state_unchanged(make_node: MakeNode) -> None:
    other = make_node("other")
    other.fill(b"old")
    before = (other.machine.digest(), names_in(other.directory))

    def read(_length: int) -> bytes:
        raise ConnectionResetError("peer gone")

    with pytest.raises(ConnectionResetError, match="peer gone"):
        other.machine.restore(5, 1, read)
    assert (other.machine.digest(), names_in(other.directory)) == before


def test_open_reader_switches_to_the_new_state_file_after_a_restore(
    node: Node, make_node: MakeNode
) -> None:
    node.fill(b"new")
    other = make_node("other")
    other.fill(b"old", 10)
    second = Reader(other.directory)
    assert other.reader.get(b"old/0001").row is not None
    assert len(second.list(b"old").rows) == 9
    with closing(node.machine.capture()) as capture:
        other.machine.restore(55, 1, io.BytesIO(image_of(capture)).read)
    found = other.reader.get(b"old/0001")
    assert (found.row, found.applied, other.reader.generation()) == (None, 55, 2)
    assert (len(second.list(b"new").rows), second.generation()) == (45, 2)
    second.close()


@pytest.mark.gate
def test_reader_retries_if_a_restore_replaces_its_file(
    node: Node, make_node: MakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A reader that races with a restore must never read the old file without its WAL."""
    node.fill(b"new")
    with closing(node.machine.capture()) as capture:
        picture = image_of(capture)
    for place, name in ((files, "read_current"), (engine.dbapi2, "connect")):
        other = make_node(f"before-{name}")
        other.fill(b"old")
        second = Reader(other.directory)
        # An open connection prevents the writer from checkpointing the WAL on close.
        second.get(b"k")
        original = getattr(place, name)
        restored: list[int] = []

        def step(
            *arguments: object,
            original: Callable[..., object] = original,
            other: Node = other,
            restored: list[int] = restored,
            **named: object,
        ) -> object:
            result = original(*arguments, **named)
            if not restored:
                restored.append(1)
                other.machine.restore(55, 1, io.BytesIO(picture).read)
            return result

        with monkeypatch.context() as patched:
            patched.setattr(place, name, step)
            found = other.reader.get(b"new/0001")
        assert (found.applied, other.reader.generation()) == (55, 2)
        assert found.row is not None
        second.close()
        assert not (other.directory / "state-1.db-shm").exists()


@pytest.mark.gate
def test_reader_copes_with_many_restores_in_a_row(
    node: Node, make_node: MakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each new file is replaced before the reader can use it, so the reader keeps retrying."""
    node.fill(b"new")
    with closing(node.machine.capture()) as capture:
        picture = image_of(capture)
    other = make_node("other")
    position = reading._position
    waiting = list(range(12))

    def overtaken(*arguments: Any) -> tuple[int, int]:
        if waiting:
            waiting.pop()
            other.machine.restore(55, 1, io.BytesIO(picture).read)
        return position(*arguments)

    monkeypatch.setattr(reading, "_position", overtaken)
    assert other.reader.list(b"new/0001").applied == 55
    assert other.reader.generation() == 13


@pytest.mark.slow
def test_reads_during_restores_see_only_whole_states(node: Node, make_node: MakeNode) -> None:
    other = make_node("other")
    done = threading.Event()
    problems: list[object] = []

    def work() -> None:
        reader = Reader(other.directory)
        last = 0
        while not done.is_set():
            found = reader.get(b"k")
            listing = reader.list(b"k")
            if found.row is not None and found.row.value != b"%d" % found.applied:
                problems.append(found)
            if listing.rows and listing.rows[0].value != b"%d" % listing.applied:
                problems.append(listing)
            if not last <= found.applied <= listing.applied:
                problems.append((last, found.applied, listing.applied))
            last = listing.applied
        reader.close()

    threads = [threading.Thread(target=work) for _ in range(3)]
    for thread in threads:
        thread.start()
    for turn in range(25):
        node.apply(KvPut(b"k", b"%d" % (2 * turn + 1)))
        with closing(node.machine.capture()) as capture:
            other.machine.restore(capture.index, capture.term, io.BytesIO(image_of(capture)).read)
        for made in (node, other):
            made.apply(KvPut(b"k", b"%d" % (2 * turn + 2)))
    done.set()
    for thread in threads:
        thread.join()
    assert problems == []
    assert other.machine.generation == 26


@pytest.mark.gate
def test_crash_during_the_first_start_leaves_a_fresh_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = tmp_path / "first"
    directory.mkdir()
    images: list[Path] = []
    with monkeypatch.context() as patched:
        _take_images(patched, directory, tmp_path / "images", images)
        KvMachine(directory, REGISTRY).close()
    for image in images:
        machine = KvMachine(image, REGISTRY)
        assert (machine.applied(), machine.generation, names_in(image)) == (
            (0, 0),
            1,
            {"CURRENT", "state-1.db", "state-1.db-sums"},
        )
        machine.close()
    assert len(images) >= 10


def test_state_machine_stops_if_switching_to_the_restored_file_fails(
    node: Node, make_node: MakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``CURRENT`` could point to either generation, so applying more entries isn't safe."""
    node.fill(b"new")
    other = make_node("other")
    old = other.machine.digest()
    with closing(node.machine.capture()) as capture:
        picture = image_of(capture)
    with monkeypatch.context() as patched:
        patched.setattr(files, "write_current", _refuse)
        with pytest.raises(StateUnreadable, match="can't be updated to generation 2: no space"):
            other.machine.restore(55, 1, io.BytesIO(picture).read)
    with pytest.raises(Exception, match="closed"):
        other.apply(KvPut(b"k", b"v"))
    again = KvMachine(other.directory, REGISTRY)
    assert again.digest() == old
    again.close()


def _refuse(_directory: Path, _generation: int) -> None:
    raise OSError(28, "no space")


def _take_images(
    patched: pytest.MonkeyPatch, directory: Path, target: Path, images: list[Path]
) -> None:
    """Copy the directory before and after every sync, rename, replace and unlink."""

    def copy() -> None:
        image = target / f"{len(images):03d}"
        shutil.copytree(directory, image)
        images.append(image)

    def watched(original: Callable[..., object]) -> Callable[..., object]:
        def step(*arguments: object, **named: object) -> object:
            copy()
            try:
                return original(*arguments, **named)
            finally:
                copy()

        return step

    patched.setattr(os, "fsync", watched(os.fsync))
    for name in ("rename", "replace", "unlink"):
        patched.setattr(Path, name, watched(getattr(Path, name)))
