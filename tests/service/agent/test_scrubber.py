"""The scrubber detects state corruption in the background, or on demand after a worker's report."""

from __future__ import annotations

import asyncio
from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from raft.errors import StorageCorrupt
from service.agent.integrity.scrubber import Scrubber
from service.agent.machine import ObservedMachine
from service.domain.codec import encode, stamp
from service.domain.commands import KvPut
from tests.support.state_node import open_machine

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

PAGE = 4096
SECONDS = 20.0


def entry(index: int, value: bytes) -> tuple[int, int, bytes]:
    """Build an entry that writes a unique key."""
    return index, 1, stamp(encode(KvPut(b"key/%05d" % index, value)), index)


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[ObservedMachine]:
    """Return a fully checkpointed state of a few MiB."""
    made = ObservedMachine(open_machine(tmp_path), tmp_path)
    made.apply([entry(index, b"v" * 2_000) for index in range(1, 2_001)])
    assert made.checkpoint() == 2_000
    yield made
    made.store.close()


def damage(machine: ObservedMachine, page: int) -> None:
    """Flip a bit of a page on disk."""
    path = machine.store._data_dir / "state-1.db"
    with path.open("r+b") as file:
        file.seek(page * PAGE - 100)
        byte = file.read(1)[0]
        file.seek(page * PAGE - 100)
        file.write(bytes([byte ^ 1]))


@pytest.mark.gate
@pytest.mark.parametrize("rate", [100, 0])
async def test_scrubber_finds_a_damaged_page(machine: ObservedMachine, rate: int) -> None:
    """If background scrubbing is disabled, a corruption report triggers the scan."""
    damage(machine, 700)
    scrubber = Scrubber(machine, rate)
    running = asyncio.create_task(scrubber.run())
    if not rate:
        await asyncio.sleep(0)
        assert not running.done()
        scrubber.suspect()
    with pytest.raises(
        StorageCorrupt,
        match=(
            r"verify the state checksums: .*page 700 of \d+ failed its"
            r" checksum"
        ),
    ):
        await asyncio.wait_for(running, SECONDS)


@pytest.mark.gate
async def test_false_damage_report_does_not_stop_the_scrubber(machine: ObservedMachine) -> None:
    check = machine.store.scrub_all
    loop = asyncio.get_running_loop()
    done = asyncio.Event()

    def checked() -> None:
        check()
        loop.call_soon_threadsafe(done.set)

    machine.store.scrub_all = checked
    scrubber = Scrubber(machine, 0)
    running = asyncio.create_task(scrubber.run())
    for _ in range(2):
        scrubber.suspect()
        await asyncio.wait_for(done.wait(), SECONDS)
        done.clear()
    assert not running.done()
    running.cancel()


def test_state_damage_reaches_raft_as_storage_corrupt(machine: ObservedMachine) -> None:
    """Covers snapshots, checkpoints, and applying entries. Corrupt data never leaves the node."""
    damage(machine, 650)
    pieces: list[bytes] = []
    with closing(machine.capture()) as capture:
        assert (capture.index, capture.term) == (2_000, 1)
        with pytest.raises(StorageCorrupt, match=r"copy the state: .*page 650 of"):
            capture.write(pieces.append)
    assert pieces == []


def test_damage_found_while_applying_stops_the_node(tmp_path: Path) -> None:
    first = ObservedMachine(open_machine(tmp_path), tmp_path)
    first.apply([entry(index, b"v" * 2_000) for index in range(1, 2_001)])
    assert first.checkpoint() == 2_000
    path = tmp_path / "state-1.db"
    content = bytearray(path.read_bytes())
    for page in range(2, len(content) // PAGE):
        content[page * PAGE : page * PAGE + 64] = b"\xa5" * 64
    path.write_bytes(content)
    first.store._connection.execute("PRAGMA shrink_memory")
    with pytest.raises(
        StorageCorrupt,
        match=r"apply from index 2001: .*state-1\.db is corrupt: database disk image is malformed",
    ):
        first.apply([entry(index, b"w" * 3_000) for index in range(2_001, 2_101)])
    assert first.applied() == (2_000, 1)
    first.store.close()
