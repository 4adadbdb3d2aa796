"""The witness file, a high-water mark that detects lost log writes.

SQLite discards the last transaction in its WAL if the checksum is bad. That's correct for a torn
write, but if the transaction was corrupted after it committed, the node loses a vote or entries
that it already acknowledged. The log alone can't distinguish these cases, so the store gives each
write a sequence number and copies it to ``log.witness`` once the write is durable. A log that's
behind the witness has lost data or been rolled back.

The file is memory-mapped, so an update takes a microsecond and no system call. It survives a
process crash but may lag after a power loss. It's never ahead of an intact log, which is fsynced
first. A missing or corrupt witness file is ignored.

The mapping also reveals when an older copy of the directory is written over the open files.
"""

import mmap
import os
from pathlib import Path
from struct import Struct
from zlib import crc32

from raft.storage.directory import sync_directory
from raft.storage.failures import sync

FILE_NAME = "log.witness"
_BYTES = 4096
_NUMBER = Struct(">Q")
_RECORD = Struct(">QI")


class Witness:
    """The file holding the last durable write's sequence number. It's created if missing.

    :ivar number: the last acknowledged sequence number, or 0 if unknown.
    :raises OSError: if the file can't be created, read, or mapped.
    """

    def __init__(self, directory: Path) -> None:
        self.path = directory / FILE_NAME
        if not self.path.exists() or self.path.stat().st_size != _BYTES:
            _create_file(self.path)
        file = os.open(self.path, os.O_RDWR | os.O_CLOEXEC)
        try:
            self._memory = mmap.mmap(file, _BYTES)
        finally:
            os.close(file)
        self.number = self._read()

    def was_rolled_back(self) -> bool:
        """Return whether another program has overwritten the file with an older copy."""
        return 0 < self._read() < self.number

    def acknowledge(self, number: int) -> None:
        """Store the sequence number of the log's last durable write, without syncing this file."""
        self.number = number
        self._memory[: _RECORD.size] = encode(number)

    def close(self) -> None:
        """Release the file. Idempotent."""
        # Touching the mapping of a file that was truncated would crash the process.
        if not self._memory.closed and self._memory.size() and self.was_rolled_back():
            self.acknowledge(self.number)  # so that the old log is rejected when it's reopened
        self._memory.close()

    def _read(self) -> int:
        number, checksum = _RECORD.unpack_from(self._memory)
        return int(number) if checksum == _checksum(number) else 0


def read_sequence(directory: Path) -> int:
    """Return the sequence number in a stopped node's witness file, or 0 if unknown.

    :raises OSError: if the file exists but can't be read.
    """
    path = directory / FILE_NAME
    content = path.read_bytes() if path.exists() else b""
    number = int.from_bytes(content[: _NUMBER.size], "big")
    return number if content.startswith(encode(number)) else 0


def encode(number: int) -> bytes:
    """Encode the sequence number of a log write, followed by its checksum."""
    return _RECORD.pack(number, _checksum(number))


def _create_file(path: Path) -> None:
    """Create and preallocate the file, since writes through mmap can't report a full disk."""
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        os.write(file, bytes(_BYTES))
        sync(file)
    finally:
        os.close(file)
    sync_directory(path.parent)


def _checksum(number: int) -> int:
    return crc32(_NUMBER.pack(number), 1)
