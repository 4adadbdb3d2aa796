"""A bit that flips in the write-ahead log (WAL) of an open state never gets a valid checksum."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from service.domain.commands import KvPut
from service.errors import StateFileCorrupt, StateWalCorrupt
from service.features.state import REGISTRY
from service.store.disk import wal
from service.store.disk.wal_checksums import FRAMES_PER_STEP
from service.store.machine import KvMachine
from service.store.rewrite import Rewrite
from tests.support.state_node import Node, entry

WRITE = KvPut(b"limit", b"limit=1000")
OPERATIONS: dict[str, Callable[[Node], object]] = {
    "checkpoint": lambda node: node.machine.checkpoint(),
    "scrub": lambda node: [node.machine.scrub_step() for _ in range(8)],
    "rewrite": lambda node: Rewrite(node.machine, node.directory).prepare(),
}


def flip(directory: Path) -> None:
    """Flip a bit of the value wherever the WAL has it."""
    path = directory / "state-1.db-wal"
    content = path.read_bytes()
    assert WRITE.value in content
    with path.open("r+b") as file:
        file.write(content.replace(WRITE.value, b"limit=9000"))


@pytest.mark.parametrize("operation", OPERATIONS)
@pytest.mark.parametrize("is_reset", [False, True], ids=["new WAL", "reset WAL"])
def test_a_flip_is_detected_and_a_replay_repairs_it(
    node: Node, operation: str, is_reset: bool
) -> None:
    node.fill(b"old")
    if is_reset:
        node.machine.checkpoint()
    node.apply(KvPut(b"big", bytes(FRAMES_PER_STEP * wal.PAGE_BYTES)))
    node.apply(WRITE)
    index, digest = node.machine.applied_index, node.machine.digest()
    flip(node.directory)
    with pytest.raises(StateWalCorrupt, match="failed their checksum"):
        OPERATIONS[operation](node)
    node.close()
    with closing(KvMachine(node.directory, REGISTRY)) as machine:
        assert machine.applied_index == index - 1
        machine.apply([(index, node.term, entry(WRITE))])
        assert machine.digest() == digest


def test_closing_does_not_checkpoint_a_flip(node: Node) -> None:
    node.apply(WRITE)
    flip(node.directory)
    node.close()
    with closing(KvMachine(node.directory, REGISTRY)) as machine:
        assert machine.applied_index == 0


def test_a_flip_while_a_reader_delays_the_checkpoint_gets_no_page_checksum(node: Node) -> None:
    node.fill(b"old")
    with closing(node.machine.pin_state()):
        node.apply(WRITE)
        assert node.machine.checkpoint() == 0
        flip(node.directory)
    with pytest.raises(StateFileCorrupt):
        node.machine.checkpoint()
    assert node.machine._file.pages.index == 0


def test_a_flip_that_sqlite_notices_first_is_blamed_on_the_wal(node: Node) -> None:
    node.fill(b"old")
    path = node.directory / "state-1.db-wal"
    with path.open("r+b") as file:
        for frame in range(path.stat().st_size // wal.size_of(1) + 1):
            file.seek(wal.size_of(frame + 1) - wal.PAGE_BYTES)
            file.write(b"\xff")  # the page's type
    with pytest.raises(StateWalCorrupt):
        node.machine.check_in_place()


def test_a_flip_in_a_checkpointed_frame_is_harmless(node: Node) -> None:
    node.apply(WRITE)
    digest = node.machine.digest()
    node.machine.checkpoint()
    flip(node.directory)
    for operation in "scrub", "checkpoint":
        OPERATIONS[operation](node)
    assert node.machine.digest() == digest
