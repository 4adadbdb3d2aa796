"""Creates the data directory, locks it for one process, and makes changes of file names durable."""

import fcntl
import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Self

from raft.errors import DirectoryLocked
from raft.storage.failures import from_os, sync

FILE_NAME = "LOCK"


class DirectoryLock:
    """Locks a directory until :meth:`release` is called, or until the process ends for any reason.

    The lock belongs to an open file, ``LOCK``, and not to the process. So a second lock in the same
    process is refused, too. The file is never removed. Otherwise, one process could hold the lock
    of a removed file while another process locks a new file. The file contains the id of the
    process that holds the lock, so that error messages can name this process.

    :param path: the directory. If it does not exist, it is created, and only its owner can read it.
    :raises DirectoryLocked: when the directory is already locked. The error names the process that
        holds the lock.
    :raises StorageFailed: when the directory can't be created or written to.
    """

    def __init__(self, path: Path) -> None:
        self._file: int | None = None
        try:
            make_directory(path)
            file = os.open(path / FILE_NAME, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                self._acquire(file, path)
            except BaseException:
                os.close(file)
                raise
        except OSError as error:
            raise from_os("locking the data directory", error, path / FILE_NAME) from error
        self._file = file

    def release(self) -> None:
        """Release the lock. Idempotent."""
        if self._file is not None:
            os.close(self._file)
            self._file = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.release()

    @staticmethod
    def _acquire(file: int, path: Path) -> None:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            holder = (
                os.pread(file, 256, 0).decode(errors="replace").strip()
                or "a process that has just started"
            )
            raise DirectoryLocked(
                "locking the data directory",
                f"{path} is in use by {holder}",
                "stop it first, or name another directory",
            ) from error
        text = f"process {os.getpid()} on {socket.gethostname()}\n".encode()
        os.ftruncate(file, 0)
        os.pwrite(file, text, 0)


def make_directory(path: Path) -> None:
    """Create a directory and its missing parents. The new directories survive a power loss.

    :raises OSError: when a directory can't be created or synced.
    """
    if path.is_dir():
        return
    if path.parent != path:
        make_directory(path.parent)
    with suppress(FileExistsError):
        path.mkdir(mode=0o700)
    if not path.is_dir():
        raise NotADirectoryError(20, "Not a directory", str(path))
    sync_directory(path.parent)


def sync_directory(path: Path) -> None:
    """Make the file names in a directory durable, after files were created, renamed or removed.

    :raises OSError: when the directory can't be synced.
    """
    file = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync(file)
    finally:
        os.close(file)
