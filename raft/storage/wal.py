"""Finds damage in SQLite's write-ahead log that SQLite itself ignores.

The write-ahead log consists of frames, one for each written page. The last frame of a transaction
is marked as its commit frame. SQLite reads the log up to the first frame with a wrong checksum, and
ignores the rest. After a power loss, this is right, because nothing after the last sync was
acknowledged. But if a bit on the disk has changed later, SQLite also ignores transactions that the
node has already acknowledged.

This module distinguishes a power loss from later damage. Each checksum is computed from the content
of the frame and from the checksum of the frame before it. Each commit is synced before the next
transaction writes its first frame. So if the checksum of a frame correctly continues the checksum
of a commit frame, all frames up to this commit frame were complete on the disk. If one of these
frames is wrong now, it was damaged later.

After a checkpoint, SQLite overwrites the log from the beginning. If a power loss interrupts this,
some disk sectors may still contain old bytes. The mark of a commit frame may then be old, too. So
this module accepts the mark only if the checksum of the frame is correct, or if the disk sector
with the mark is certainly new. The sector is certainly new if it also contains the checksum that
the next frame continues, or if it contains the current salts. The salts are two numbers that change
each time SQLite begins to overwrite the log.

If the last transaction in the log is incomplete, this module can't find out the reason.
:mod:`raft.storage.witness` detects whether this transaction was acknowledged.

The format of the log: https://www.sqlite.org/fileformat2.html#the_write_ahead_log
"""

from pathlib import Path
from struct import Struct, unpack
from typing import NamedTuple

from raft.errors import StorageCorrupt
from raft.storage.failures import RESTORE_HINT

_HEADER = Struct(">8I")
_FRAME = Struct(">6I")
_MAGIC_LITTLE = 0x377F0682
_MAGIC_BIG = 0x377F0683
_MASK = 0xFFFFFFFF
_SECTOR_BYTES = 512
_COMMITS_AT = 4
_SALTS_AT = 8
_STORED_AT = 16


class _Header(NamedTuple):
    order: str
    page_bytes: int
    salts: tuple[int, int]
    checksum: tuple[int, int]


class _Frame(NamedTuple):
    commits: bool
    salts: tuple[int, int]
    stored: tuple[int, int]
    offset: int


def check_wal(path: Path) -> None:
    """Refuse a write-ahead log that has lost acknowledged transactions. Call this before SQLite
    opens the database.

    :param path: the ``-wal`` file. It may be missing.
    :raises StorageCorrupt: when a transaction was lost. The error names the damaged frame.
    :raises OSError: when the file can't be read.
    """
    if not path.exists():
        return
    content = path.read_bytes()
    header = _header(content)
    if header is None:
        # The header is synced before the first frame is written, so a log without a header has no
        # frames.
        if content.strip(b"\x00"):
            raise StorageCorrupt(
                "opening the log", f"the header of {path} is damaged", RESTORE_HINT
            )
        return
    frames = _frames(content, header)
    bad = _first_bad(content, header, frames)
    for number in range(bad, len(frames) - 1):
        if _is_commit(content, header, frames, number) and _continues(
            content, header, frames[number].stored, frames[number + 1]
        ):
            raise StorageCorrupt(
                "opening the log",
                f"frame {bad + 1} of {path} is damaged, so acknowledged writes are lost",
                RESTORE_HINT,
            )


def _header(content: bytes) -> _Header | None:
    if len(content) < _HEADER.size:
        return None
    magic, _, page_bytes, _, salt_1, salt_2, *stored = _HEADER.unpack_from(content)
    if magic not in {_MAGIC_LITTLE, _MAGIC_BIG}:
        return None
    order = ">" if magic == _MAGIC_BIG else "<"
    checksum = _checksum(order, (0, 0), content[: _HEADER.size - 8])
    if checksum != tuple(stored):
        return None
    return _Header(order, page_bytes, (salt_1, salt_2), checksum)


def _frames(content: bytes, header: _Header) -> list[_Frame]:
    frames = []
    for offset in range(
        _HEADER.size,
        len(content) - _FRAME.size - header.page_bytes + 1,
        _FRAME.size + header.page_bytes,
    ):
        _, pages_after, salt_1, salt_2, sum_1, sum_2 = _FRAME.unpack_from(content, offset)
        frames.append(_Frame(pages_after != 0, (salt_1, salt_2), (sum_1, sum_2), offset))
    return frames


def _first_bad(content: bytes, header: _Header, frames: list[_Frame]) -> int:
    previous = header.checksum
    for number, frame in enumerate(frames):
        if not _continues(content, header, previous, frame):
            return number
        previous = frame.stored
    return len(frames)


def _is_commit(content: bytes, header: _Header, frames: list[_Frame], number: int) -> bool:
    frame = frames[number]
    if not frame.commits:
        return False
    if _sector(frame, _COMMITS_AT) == _sector(frame, _STORED_AT):
        return True  # the next frame continues this checksum, so the whole sector is new
    if _sector(frame, _COMMITS_AT) == _sector(frame, _SALTS_AT) and frame.salts == header.salts:
        return True
    return number > 0 and _continues(content, header, frames[number - 1].stored, frame)


def _sector(frame: _Frame, position: int) -> int:
    return (frame.offset + position) // _SECTOR_BYTES


def _continues(content: bytes, header: _Header, previous: tuple[int, int], frame: _Frame) -> bool:
    if frame.salts != header.salts:
        return False
    body = frame.offset + _FRAME.size
    checksum = _checksum(header.order, previous, content[frame.offset : frame.offset + 8])
    return (
        _checksum(header.order, checksum, content[body : body + header.page_bytes]) == frame.stored
    )


def _checksum(order: str, start: tuple[int, int], content: bytes) -> tuple[int, int]:
    """Continue SQLite's running checksum. It consists of two sums over the 32-bit words of the
    content, and each sum also includes the other one.
    """
    first, second = start
    words = iter(unpack(f"{order}{len(content) // 4}I", content))
    for even, odd in zip(words, words, strict=True):
        first = (first + even + second) & _MASK
        second = (second + odd + first) & _MASK
    return first, second
