"""Converts errors of the operating system into errors of this library, with hints for the
operator.
"""

import errno
import os
from pathlib import Path

from raft.errors import StorageFailed, StorageFull

RESTORE_HINT = (
    "the node must not use these data, or an older copy of them: if the other nodes have a leader,"
    " move the directory away and let the node join again with an empty one"
)
DISK_HINT = "look for disk errors in the system log"


class SyncFailed(OSError):
    """A sync failed, so the content of the disk is unknown. Even if the disk was full, it does not
    help to free space and to try again.
    """


def sync(descriptor: int) -> None:
    """Sync a file or a directory, so that its bytes or names survive a power loss.

    :raises SyncFailed: when the sync fails. It is then unknown what is on the disk.
    """
    try:
        os.fsync(descriptor)
    except OSError as error:
        raise SyncFailed(error.errno, f"the sync failed: {error.strerror}") from error


def from_os(operation: str, error: OSError, path: Path) -> StorageFailed:
    """Convert an error of the operating system into an error of this library. ``path`` is the file
    that the failed operation used.
    """
    cause = f"{error.filename or path}: {error.strerror or error}"
    if isinstance(error, SyncFailed):
        return StorageFailed(operation, cause, DISK_HINT)
    if error.errno in {errno.ENOSPC, errno.EDQUOT}:
        return StorageFull(operation, cause, space_hint(path))
    if error.errno in {
        errno.EACCES,
        errno.EPERM,
        errno.EROFS,
        errno.ENOENT,
        errno.ENOTDIR,
        errno.EISDIR,
    }:
        return StorageFailed(operation, cause, access_hint(path))
    return StorageFailed(operation, cause, DISK_HINT)


def space_hint(path: Path) -> str:
    """A hint for the operator of a full disk."""
    return f"free some space on the file system of {path.parent}, or raise its quota"


def access_hint(path: Path) -> str:
    """A hint for the operator when a file can't be created or written."""
    return f"check that {path.parent} exists and that this user may write to it"
