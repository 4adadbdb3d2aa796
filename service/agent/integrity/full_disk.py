"""Waits until a full disk has free space again."""

import asyncio
import errno
import os
import tempfile
from pathlib import Path

from raft.storage.failures import from_os

MIB = 1024 * 1024
ROOM_BYTES = 16 * MIB
"""The free space, in bytes, that the node needs to continue. The write-ahead logs of ``log.db`` and
of the state, and the writes of the first seconds, fit into this space. With less free space, the
disk would be full again immediately.
"""
POLL_SECONDS = 0.5
PAUSE_SECONDS_MAX = 8.0
LASTING_SECONDS = 60.0


class DiskSpace:
    """Waits for free space in one file system, and counts how often the disk was full.

    :param directory: the data directory.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._times = 0
        self._went_on = 0.0

    async def wait(self) -> None:
        """Return when the disk has enough free space.

        If the disk is full again soon after the last wait, :data:`ROOM_BYTES` was not enough for
        the node. In this case, the method pauses before it checks the disk. Each pause is twice as
        long as the previous one, up to :data:`PAUSE_SECONDS_MAX`.

        :raises StorageFailed: when a disk operation fails for another reason.
        """
        loop = asyncio.get_running_loop()
        self._times = (
            self._times + 1
            if loop.time() - self._went_on < LASTING_SECONDS and self._went_on
            else 0
        )
        if self._times:
            await asyncio.sleep(min(POLL_SECONDS * 2 ** min(self._times, 16), PAUSE_SECONDS_MAX))
        while not await asyncio.to_thread(has_room, self._directory):  # noqa: ASYNC110 - there is no event for free disk space
            await asyncio.sleep(POLL_SECONDS)
        self._went_on = loop.time()


def has_room(directory: Path, needed: int = ROOM_BYTES) -> bool:
    """Whether the disk has ``needed`` free bytes. The function creates a temporary file of this
    size, because this also detects exhausted quotas and inodes.

    :raises StorageFailed: when a disk operation fails for another reason.
    """
    try:
        found = os.statvfs(directory)
        if found.f_bavail * found.f_frsize < needed:
            return False
        with tempfile.TemporaryFile(dir=directory) as probe:
            os.posix_fallocate(probe.fileno(), 0, needed)
    except OSError as error:
        if error.errno in {errno.ENOSPC, errno.EDQUOT}:
            return False
        raise from_os("check the free disk space", error, directory / "probe") from error
    return True
