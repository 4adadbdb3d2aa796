"""Atomic and durable file writes."""

import errno
import os
from pathlib import Path


def replace_file(path: Path, content: bytes, *, durable: bool = True) -> None:
    """Atomically create or replace a file, making it readable only by its owner.

    A crash may leave behind a temporary file with a ``.new`` suffix.

    :param durable: whether to fsync, so that the new content survives a power loss.
    :raises OSError: if the write fails. See also :func:`sync`.
    """
    temporary = path.with_name(f"{path.name}.new")
    with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(content)
    if durable:
        sync(temporary)
    temporary.replace(path)
    if durable:
        sync(path.parent)


def sync(path: Path) -> None:
    """Fsync a file or directory.

    :raises OSError: with EIO on any fsync failure, even a full disk. ENOSPC would make the node
        wait for free space and continue, which is unsafe because the data on disk is unknown after
        a failed fsync (see docs/design/storage.md).
    """
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    except OSError as error:
        raise OSError(errno.EIO, f"fsync failed: {error.strerror}", str(path)) from error
    finally:
        os.close(descriptor)
