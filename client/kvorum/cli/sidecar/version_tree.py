"""Symlink-safe file operations confined to the sidecar's ``DIR/.versions``.

The application's user may have write access to ``DIR`` and could swap ``.versions`` for a symlink
at any time, so every path is resolved relative to an open directory descriptor.
"""

import os
import shutil
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kvorum.cli.sidecar.files import Access
from kvorum.formats.values import Keys, with_ancestors
from kvorum.live.errors import Invalid

_TEMP_FILE = "next"


@contextmanager
def open_fd(path: Path | str, flags: int = os.O_RDONLY, parent: int | None = None) -> Iterator[int]:
    """Open a file descriptor without following a final symlink or blocking on a FIFO.

    :param parent: the directory descriptor that ``path`` is relative to.
    """
    descriptor = os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


class VersionTree:
    """The version directories under ``root_fd``. Any method can raise :class:`OSError`."""

    def __init__(self, root_fd: int, access: Access) -> None:
        self._root_fd = root_fd
        self._access = access

    def names(self) -> list[str]:
        """List the top-level entries."""
        return os.listdir(self._root_fd)  # noqa: PTH208 - a descriptor

    def take_ownership(self) -> None:
        """Take ownership of all directories and delete any symlinks or special files in them."""
        self._set_permissions(self._root_fd, self._access.directory_mode)
        for name, is_dir in self._walk("."):
            if is_dir:
                self._ensure_directory(name)
            elif not stat.S_ISREG(os.lstat(name, dir_fd=self._root_fd).st_mode):
                os.unlink(name, dir_fd=self._root_fd)

    def contains(self, directory: str, files: Keys) -> bool:
        """Return whether a directory contains these files, ignoring any extra ones."""
        return all(self._has_content(directory, name, content) for name, content in files.items())

    def fill(self, directory: str, files: Keys, previous: str) -> None:
        """Create any missing or modified files durably, and reset permissions on the rest.

        :param previous: a directory whose identical files are linked instead of written, or "".
        :raises Invalid: if a file can't be written.
        """
        self._ensure_directory(directory)
        changed_directories: set[str] = set()
        for name, content in files.items():
            if self._has_content(directory, name, content):
                if not name.endswith("/"):
                    self._reset_permissions(directory, name)
                continue
            *parents, path = with_ancestors([f"{directory}/{name}"])
            try:
                for parent in parents:
                    if parent not in changed_directories:
                        self._ensure_directory(parent)
                        changed_directories.add(parent)
                if name.endswith("/"):
                    continue
                if previous and self._has_content(previous, name, content):
                    self._link(f"{previous}/{name}", path, self._access.file_mode(name))
                    self._reset_permissions(directory, name)
                else:
                    self._write(path, content, self._access.file_mode(name))
            except OSError as error:
                raise Invalid(name, f"can't be written as a file: {error.strerror}") from error
        self._sync(*changed_directories)

    def mirror(self, source: str, target: str) -> None:
        """Sync ``target`` to ``source``, reusing directories and replacing each file atomically."""
        source_entries = dict(self._walk(source))
        self._ensure_directory(target)
        for name, is_dir in list(self._walk(target)):
            if source_entries.get(name) != is_dir:
                self.remove(f"{target}/{name}")
        for name, is_dir in source_entries.items():
            if is_dir:
                self._ensure_directory(f"{target}/{name}")
            else:
                self._link(f"{source}/{name}", f"{target}/{name}", self._access.file_mode(name))
        self._sync(
            ".", target, *(f"{target}/{name}" for name in source_entries if source_entries[name])
        )

    def remove_files(self, directory: str) -> None:
        """Recursively delete files, leaving the directories in place."""
        for name, is_dir in self._walk(directory):
            if not is_dir:
                self.remove(f"{directory}/{name}")

    def remove(self, path: str) -> None:
        """Delete a file or directory tree if it exists."""
        with suppress(FileNotFoundError):
            if stat.S_ISDIR(os.lstat(path, dir_fd=self._root_fd).st_mode):
                shutil.rmtree(path, dir_fd=self._root_fd)
            else:
                os.unlink(path, dir_fd=self._root_fd)

    def rename(self, old: str, new: str) -> None:
        os.rename(old, new, src_dir_fd=self._root_fd, dst_dir_fd=self._root_fd)

    def _walk(self, directory: str) -> Iterator[tuple[str, bool]]:
        """Yield ``(relative path, is directory)`` for each entry, parents first."""
        with (
            open_fd(directory, parent=self._root_fd) as descriptor,
            os.scandir(descriptor) as entries,
        ):
            children = [(entry.name, entry.is_dir(follow_symlinks=False)) for entry in entries]
        for name, is_dir in children:
            yield name, is_dir
            if is_dir:
                for inner, is_inner_dir in self._walk(f"{directory}/{name}"):
                    yield f"{name}/{inner}", is_inner_dir

    def _has_content(self, directory: str, name: str, content: bytes) -> bool:
        with suppress(OSError), open_fd(f"{directory}/{name}", parent=self._root_fd) as descriptor:
            # Read one extra byte to detect a file that has been appended to.
            return name.endswith("/") or os.read(descriptor, len(content) + 1) == content
        return False

    def _ensure_directory(self, path: str) -> None:
        with suppress(FileExistsError):
            os.mkdir(path, self._access.directory_mode, dir_fd=self._root_fd)
        with open_fd(path, os.O_DIRECTORY, self._root_fd) as descriptor:
            self._set_permissions(descriptor, self._access.directory_mode)

    def _write(self, path: str, content: bytes, mode: int) -> None:
        self.remove(path)
        with open_fd(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, self._root_fd) as descriptor:
            with open(descriptor, "wb", closefd=False) as file:
                file.write(content)
            self._set_permissions(descriptor, mode)
            os.fsync(descriptor)

    def _link(self, source: str, target: str, mode: int) -> None:
        """Atomically make ``target`` a hard link to ``source`` unless it already is one."""
        with suppress(FileNotFoundError):
            if os.path.samestat(
                *(os.lstat(path, dir_fd=self._root_fd) for path in (source, target))
            ):
                return
        self.remove(_TEMP_FILE)
        try:
            os.link(source, _TEMP_FILE, src_dir_fd=self._root_fd, dst_dir_fd=self._root_fd)
        except OSError:  # some volumes have no hard links
            with open_fd(source, parent=self._root_fd) as descriptor:
                self._write(_TEMP_FILE, os.read(descriptor, os.fstat(descriptor).st_size), mode)
        self.rename(_TEMP_FILE, target)

    def _reset_permissions(self, directory: str, name: str) -> None:
        with open_fd(f"{directory}/{name}", parent=self._root_fd) as descriptor:
            self._set_permissions(descriptor, self._access.file_mode(name))

    def _set_permissions(self, descriptor: int, mode: int) -> None:
        status = os.fstat(descriptor)
        if status.st_uid != os.geteuid() or self._access.group_id not in {-1, status.st_gid}:
            os.fchown(descriptor, os.geteuid(), self._access.group_id)
        if status.st_mode & 0o777 != mode:
            os.fchmod(descriptor, status.st_mode & stat.S_ISGID | mode)

    def _sync(self, *paths: str) -> None:
        for path in paths:
            with open_fd(path, parent=self._root_fd) as descriptor:
                os.fsync(descriptor)
