"""Stores the number of the last acknowledged write in a separate file, which is called the witness.
If the last writes are missing in the log, the witness reveals this.

If a bit of the last transaction in the write-ahead log is wrong, SQLite ignores this transaction.
That is right if a power loss has interrupted the transaction. But if the transaction was complete
and was damaged later, the node loses a vote or entries that it has already confirmed. The log alone
does not show which of the two has happened. So the store numbers its writes, and stores the number
of each write in the witness as soon as the write is durable. If the number of the last write in the
log is lower than the number in the witness, the log has lost data or is an older copy.

The file is mapped into memory, so storing a number needs no system call and takes a microsecond.
The number survives a crash of the process. The operating system writes it to the disk later, so
after a power loss the number can be too low. The number is never too high, because the log is
synced first. If the witness is missing or has a wrong checksum, it is ignored.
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
    """A small file next to the log that holds the sequence number of the log's last durable write,
    so that lost writes can be detected. A missing file is created durably.

    :param number: the number of the last acknowledged write, or 0 if it is unknown.
    :raises OSError: when the file can't be created, read or mapped.
    """

    def __init__(self, directory: Path) -> None:
        self.path = directory / FILE_NAME
        if not self.path.exists() or self.path.stat().st_size != _BYTES:
            _make(self.path)
        file = os.open(self.path, os.O_RDWR | os.O_CLOEXEC)
        try:
            self._memory = mmap.mmap(file, _BYTES)
        finally:
            os.close(file)
        number, checksum = _RECORD.unpack_from(self._memory)
        self.number: int = number if checksum == _checksum(number) else 0

    def acknowledge(self, number: int) -> None:
        """Store the sequence number of the log's last durable write, without syncing this file."""
        self.number = number
        self._memory[: _RECORD.size] = encode(number)

    def close(self) -> None:
        """Release the file. Idempotent."""
        self._memory.close()


def read_number(directory: Path) -> int:
    """Read the sequence number of the log's last durable write, which is kept in a separate file
    (the witness); 0 if it is unknown. Call this function only while no node uses the directory.

    :raises OSError: when the file exists and can't be read.
    """
    path = directory / FILE_NAME
    content = path.read_bytes() if path.exists() else b""
    number = int.from_bytes(content[: _NUMBER.size], "big")
    return number if content.startswith(encode(number)) else 0


def encode(number: int) -> bytes:
    """Encode the sequence number of a log write, followed by its checksum."""
    return _RECORD.pack(number, _checksum(number))


def _make(path: Path) -> None:
    """Create the file and write all its bytes before it is mapped into memory, because a write to
    mapped memory can't report a full disk.
    """
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        os.write(file, bytes(_BYTES))
        sync(file)
    finally:
        os.close(file)
    sync_directory(path.parent)


def _checksum(number: int) -> int:
    return crc32(_NUMBER.pack(number), 1)
