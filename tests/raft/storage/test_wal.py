"""Tests for distinguishing torn writes from corruption in SQLite's write-ahead log (WAL).

The tests build WAL frames by hand so that they can control each sector.
"""

from collections.abc import Callable
from pathlib import Path
from struct import pack

import pytest

from raft.errors import StorageCorrupt
from raft.storage.wal import _MAGIC_LITTLE, _checksum, check_wal

Check = Callable[[bytes], None]

PAGE = 4096
FRAME = 24 + PAGE
SECTOR = 512
STRADDLING = 41
"""A frame whose header spans two sectors, with its commit field in the first."""


def log_of(commits: list[bool], salt: int) -> bytes:
    """Build a WAL with the given commit flags. Each salt simulates a different WAL generation."""
    head = pack(">6I", _MAGIC_LITTLE, 3007000, PAGE, 0, salt, salt + 1)
    sums = _checksum("<", (0, 0), head)
    content = head + pack(">2I", *sums)
    for number, commit in enumerate(commits):
        page = bytes((salt + number) % 256 for _ in range(PAGE))
        beginning = pack(">2I", salt + number, 50 if commit else 0)
        sums = _checksum("<", _checksum("<", sums, beginning), page)
        content += beginning + pack(">2I", salt, salt + 1) + pack(">2I", *sums) + page
    return content


def frame_at(number: int) -> int:
    """Return a frame's byte offset."""
    return 32 + number * FRAME


def mixed(new: bytes, old: bytes, sectors: set[int]) -> bytes:
    """Return the new content with some sectors reverted."""
    content = bytearray(new)
    for sector in sectors:
        content[sector * SECTOR : (sector + 1) * SECTOR] = old[
            sector * SECTOR : (sector + 1) * SECTOR
        ]
    return bytes(content)


@pytest.fixture
def check(tmp_path: Path) -> Check:
    """Return a function that checks a WAL with the given content."""

    def checked(content: bytes) -> None:
        path = tmp_path / "log.db-wal"
        path.write_bytes(content)
        check_wal(path)

    return checked


def test_every_64th_frame_header_crosses_a_disk_sector_boundary() -> None:
    across = [
        number
        for number in range(128)
        if (frame_at(number) + 4) // SECTOR != (frame_at(number) + 8) // SECTOR
    ]
    assert across == [STRADDLING, STRADDLING + 64]


@pytest.mark.gate
def test_lost_sectors_of_the_last_transaction_do_not_count_as_damage(check: Check) -> None:
    """The unsynced sectors still contain commit frames from an earlier WAL generation."""
    new = log_of([True] * 40 + [False] * 5 + [True], 7)
    old = log_of([True] * 46, 99)
    first = frame_at(40) // SECTOR + 1
    last = (len(new) - 1) // SECTOR
    for sector in range(first, last + 1):
        check(mixed(new, old, {sector}))
        check(mixed(new, old, {sector, frame_at(STRADDLING) // SECTOR}))
    check(new)


def test_a_stale_commit_frame_left_by_a_torn_write_does_not_count_as_damage(check: Check) -> None:
    """Frame 62's header also spans two sectors.

    The commit field and salts are in the first, and the checksum is in the second. Losing only the
    first leaves the checksum chain to the next frame intact.
    """
    split = 62
    assert (frame_at(split) + 8) // SECTOR != (frame_at(split) + 16) // SECTOR
    new = log_of([True] * 60 + [False] * 5 + [True], 7)
    old = log_of([True] * 66, 99)
    check(mixed(new, old, {frame_at(split) // SECTOR}))


@pytest.mark.gate
@pytest.mark.parametrize("damaged", [0, 17, 38, 39, STRADDLING - 1, STRADDLING, 43])
@pytest.mark.parametrize("at", [0, 5, 20, 24, 2000])
def test_a_flipped_bit_in_an_already_synced_frame_raises_a_corruption_error(
    check: Check, damaged: int, at: int
) -> None:
    """The presence of later transactions proves that the frame was synced."""
    content = bytearray(log_of([True] * 46, 7))
    content[frame_at(damaged) + at] ^= 16
    with pytest.raises(StorageCorrupt, match=f"frame {damaged + 1} .* is corrupt"):
        check(bytes(content))
