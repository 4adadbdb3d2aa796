"""Spooling of large responses to anonymous temporary files, to save memory."""

import errno
import os
import weakref
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryFile

CHUNK_BYTES = 64 * 1024
FREE_BYTES_MIN, FREE_SHARE_MIN = 64 * 1024 * 1024, 1 / 8
"""Disk space to leave free for the node's data, in bytes and as a fraction of the disk.

The smaller limit applies, so that spooling still works on small disks.
"""


class Spool:
    """A temporary file that multiple connections can send concurrently.

    The file is deleted when the object is garbage collected.

    :param directory: where to create the file, or None for the system temporary directory.
    :raises OSError: if the file can't be created.
    """

    def __init__(self, directory: Path | None) -> None:
        self._file = TemporaryFile(prefix="response-", suffix=".tmp", dir=directory)  # noqa: SIM115 - closed below
        self._bytes = 0
        weakref.finalize(self, self._file.raw.close)

    def write(self, data: bytes | memoryview) -> None:
        """Append data.

        :raises OSError: when the data can't be written, or when the disk is almost full.
        """
        disk = os.fstatvfs(self._file.fileno())
        reserve = min(FREE_BYTES_MIN, int(disk.f_blocks * disk.f_frsize * FREE_SHARE_MIN))
        if disk.f_bavail * disk.f_frsize < reserve + len(data):
            raise OSError(errno.ENOSPC, f"fewer than {reserve} bytes would remain free")
        self._bytes += self._file.write(data)
        self._file.flush()

    def read(self, offset: int) -> bytes:
        """Read up to :data:`CHUNK_BYTES` at ``offset``. Return ``b""`` at EOF."""
        return os.pread(self._file.fileno(), CHUNK_BYTES, offset)

    def fileno(self) -> int:
        """Return the file's descriptor."""
        return self._file.fileno()

    def __len__(self) -> int:
        return self._bytes

    def __iter__(self) -> Iterator[bytes]:
        return map(self.read, range(0, self._bytes, CHUNK_BYTES))
