"""Directory traversal for ``kvorum kv import``.

Kubernetes mounts ConfigMaps and Secrets as symlinks into an internal directory whose name starts
with ``..``. We import those files under the symlinks' names.
"""

import os
from collections.abc import Iterator
from pathlib import Path, PurePath
from typing import NamedTuple

from kvorum.formats.limits import VALUE_BYTES_MAX, read_file

_VERSION_CONTROL = frozenset({".git", ".hg", ".svn", ".bzr", ".jj"})


class DirectoryEntry(NamedTuple):
    """A file, symlink, or subdirectory in the directory being imported.

    :ivar key: the relative path, with a trailing slash for an empty directory.
    :ivar path: the path with symlinks resolved.
    :ivar left_out: why the entry is skipped, or an empty string if it's imported.
    """

    key: str
    path: Path
    left_out: str

    def read(self) -> bytes:
        """Return the file's contents, or empty bytes for a directory."""
        return b"" if self.key.endswith("/") else read_file(self.path, VALUE_BYTES_MAX)


def find_files(root: Path, everything: bool) -> Iterator[DirectoryEntry]:
    """Yield every file and empty directory under ``root``, including skipped entries.

    :param everything: also import version control and Kubernetes internal files.
    :raises OSError: if a directory can't be read.
    """
    root = root.resolve()
    pending = [("", root)]
    while pending:
        prefix, directory = pending.pop()
        entries = sorted(directory.iterdir())
        if prefix and not entries:
            yield DirectoryEntry(prefix, directory, "")
        for entry in entries:
            resolved = Path(os.path.realpath(entry)) if entry.is_symlink() else entry
            reason = _skip_reason(entry, resolved, root, everything)
            if not reason and resolved.is_dir():
                pending.append((f"{prefix}{entry.name}/", resolved))
            else:
                yield DirectoryEntry(prefix + entry.name, resolved, reason)


def is_internal(file: PurePath) -> bool:
    """Return whether importing this relative path requires ``--all``."""
    return _is_vcs_path(file) or _is_kubernetes_path(file.parent)


def _skip_reason(entry: Path, resolved: Path, root: Path, everything: bool) -> str:
    if not resolved.is_relative_to(root):
        return "the symlink points outside the directory"
    target = resolved.relative_to(root)
    if not everything and _is_vcs_path(target / entry.name):
        return "it is version control metadata; use --all to include it"
    if not resolved.is_dir():
        problem = "it is not a regular file" if resolved.exists() else "the symlink is broken"
        return "" if resolved.is_file() else problem
    if not everything and _is_kubernetes_path(PurePath(entry.name)):
        return "it is an internal directory of a Kubernetes volume"
    # Only follow directory symlinks that point into a Kubernetes internal directory from outside,
    # since those can't form a loop.
    enters_internal_directory = _is_kubernetes_path(target) and not _is_kubernetes_path(
        entry.relative_to(root)
    )
    return (
        ""
        if resolved == entry or enters_internal_directory
        else "the symlink points to a directory"
    )


def _is_vcs_path(path: PurePath) -> bool:
    return not _VERSION_CONTROL.isdisjoint(path.parts)


def _is_kubernetes_path(directory: PurePath) -> bool:
    return any(name.startswith("..") for name in directory.parts)
