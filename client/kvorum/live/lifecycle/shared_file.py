"""Records that related processes share without threads, connections, or locks."""

import os
import struct
import tempfile
import weakref
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Self

_HEADER = struct.Struct("<QI")
"""A record's length and checksum."""


class SharedFile:
    """An open file of checksummed records. It stays open until this object is collected.

    Nobody takes a lock, so a process that's suspended or killed can't block another. Instead, a
    record that's only partly written reads as missing. So does one whose file has failed.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._status = os.fstat(descriptor)
        weakref.finalize(self, _close, descriptor, self._status).atexit = False

    @classmethod
    def create(cls, name: str) -> Self | None:
        """Return a private file that disappears with the last process that has it open."""
        with suppress(OSError):
            if hasattr(os, "memfd_create"):
                descriptor = os.memfd_create(f"kvorum-{name}")
                os.fchmod(descriptor, 0o600)
                return cls(descriptor)
            if os.name == "posix":
                descriptor, path = tempfile.mkstemp(prefix=f"kvorum-{name}")
                Path(path).unlink()
                return cls(descriptor)
        return None

    @classmethod
    def find(cls, name: str, pid: int) -> Self | None:
        """Open the file that another of this user's processes has created. This requires Linux."""
        for link in Path(f"/proc/{pid}/fd").glob("*"):
            with suppress(OSError):  # the process may close any of its files in the meantime
                target = link.readlink().name
                if f"kvorum-{name}" in target and target.endswith(" (deleted)"):
                    file = cls(os.open(link, os.O_RDONLY))
                    if file._status.st_uid == os.geteuid():
                        return file
        return None

    def write(self, offset: int, content: bytes) -> bool:
        """Replace the record at ``offset``, and return whether that succeeded."""
        record = _HEADER.pack(len(content), zlib.crc32(content)) + content
        with suppress(OSError):
            is_open = _is_open(self._descriptor, self._status)
            return is_open and os.pwrite(self._descriptor, record, offset) == len(record)
        return False

    def version(self, offset: int) -> bytes:
        """Return a few bytes that change whenever the record at ``offset`` does."""
        return self._read(offset, _HEADER.size)

    def end(self, offset: int) -> int:
        """Return the offset that follows the record at ``offset``."""
        length: int = _HEADER.unpack(self.version(offset).ljust(_HEADER.size, b"\0"))[0]
        return offset + _HEADER.size + length

    def read(self, offset: int) -> bytes | None:
        """Return the record at ``offset``, or None if it's missing."""
        if len(header := self.version(offset)) < _HEADER.size:
            return None
        length, checksum = _HEADER.unpack(header)
        content = self._read(offset + _HEADER.size, length)
        return content if content and zlib.crc32(content) == checksum else None

    def _read(self, offset: int, length: int) -> bytes:
        with suppress(OSError):
            if _is_open(self._descriptor, self._status):
                size = os.fstat(self._descriptor).st_size  # a damaged length can be anything
                return os.pread(self._descriptor, min(length, size), min(offset, size))
        return b""


def _is_open(descriptor: int, status: os.stat_result) -> bool:
    """Return False if the program has closed the descriptor, as a daemon does, or reused it."""
    with suppress(OSError):
        return os.path.samestat(os.fstat(descriptor), status)
    return False


def _close(descriptor: int, status: os.stat_result) -> None:
    if _is_open(descriptor, status):
        os.close(descriptor)
