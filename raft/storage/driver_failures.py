"""Converts errors of the database driver into errors of this library."""

import os
from pathlib import Path

from sqlalchemy.exc import DBAPIError

from raft.errors import DirectoryLocked, StorageCorrupt, StorageError, StorageFailed, StorageFull
from raft.storage.dbapi import dbapi2
from raft.storage.failures import DISK_HINT, RESTORE_HINT, access_hint, from_os, space_hint

_ERROR, _PERM, _BUSY, _LOCKED, _READONLY, _CORRUPT, _FULL, _CANTOPEN, _NOTADB = (
    1,
    3,
    5,
    6,
    8,
    11,
    13,
    14,
    26,
)
"""Primary result codes of SQLite (https://www.sqlite.org/rescode.html). SQLite reports FULL when
there is no space for a write. A failed sync always has the code IOERR, which is not listed here.
"""
_CODES = {
    "database or disk is full": _FULL,
    "database disk image is malformed": _CORRUPT,
    "file is not a database": _NOTADB,
}
"""The result codes for some error texts of SQLite. Errors of an online backup have only a text and
no code.
"""
_SHARED_MEMORY_SIZE = 4874
"""The extended result code for a -shm file that can't grow. The code does not say whether the disk
is full.
"""
_ROOM_BYTES = 1024 * 1024
"""If less space than this is free, the disk counts as full."""

DRIVER_ERRORS: tuple[type[Exception], ...] = (DBAPIError, dbapi2.Error, OSError, UnicodeDecodeError)
"""The exceptions that a database call can raise if the disk fails or the file is damaged.
UnicodeDecodeError comes from damaged text, in a row or in an error message.
"""


def from_driver(operation: str, error: Exception, path: Path, *, opening: bool) -> StorageError:
    """Convert one of :data:`DRIVER_ERRORS` into an error of this library.

    :param operation: a description of the operation that failed.
    :param path: the database file.
    :param opening: whether the failed operation was part of opening or loading the store. If True,
        a missing table counts as damage, and a lock of another process is reported as
        :class:`~raft.errors.DirectoryLocked`. If False, both problems are reported as
        :class:`~raft.errors.StorageFailed`.
    """
    if isinstance(error, OSError):
        return from_os(operation, error, path)
    original = error.orig if isinstance(error, DBAPIError) and error.orig is not None else error
    extended_code = getattr(original, "sqlite_errorcode", None) or _CODES.get(str(original), 0)
    code = extended_code & 0xFF
    name = getattr(original, "sqlite_errorname", "")
    cause = f"{path}: {original}" + (f" [{name}]" if name else "")
    if code in {_CORRUPT, _NOTADB} or (
        opening and (code == _ERROR or isinstance(error, UnicodeDecodeError))
    ):
        return StorageCorrupt(operation, cause, RESTORE_HINT)
    if opening and code in {_BUSY, _LOCKED}:
        return DirectoryLocked(operation, cause, "another process has the file open; stop it first")
    if code == _FULL or (extended_code == _SHARED_MEMORY_SIZE and _is_full(path.parent)):
        return StorageFull(operation, cause, space_hint(path))
    if code in {_PERM, _READONLY, _CANTOPEN}:
        return StorageFailed(operation, cause, access_hint(path))
    return StorageFailed(operation, cause, DISK_HINT)


def _is_full(directory: Path) -> bool:
    """Whether the disk has almost no free space."""
    found = os.statvfs(directory)
    return found.f_bavail * found.f_frsize < _ROOM_BYTES
