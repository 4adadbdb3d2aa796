"""Atomic updates to the sidecar's ``DIR/current`` that file watchers can detect.

``current`` is a symlink to ``.versions/live``. To switch versions, we point it at a complete copy
in ``.versions/spare``, update ``live`` in place, and then point it back.
"""

import fcntl
import logging
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kvorum.cli.sidecar.files import Access, digest
from kvorum.cli.sidecar.version_tree import VersionTree, open_fd
from kvorum.errors import KvorumError
from kvorum.formats.values import Keys
from kvorum.live.errors import Invalid

_VERSIONS = ".versions"
_DRAFT = "draft"
_LIVE = "live"
"""The usual target of ``current``. It's never recreated, since file watches follow the inode."""
_SPARE = "spare"
"""The temporary target of ``current`` while the live directory is being updated."""
_ROOT_MODE = 0o755
"""``.versions`` controls access to the files, so ``DIR`` doesn't have to change with ``--mode``."""

log = logging.getLogger("kvorum")


class Directory:
    """The ``--dir`` directory, locked for the lifetime of this process.

    Each version is written as a draft, validated, and then renamed to its content hash.

    :param validate: checks a directory's files, raising :class:`Invalid` to reject them.
    :raises KvorumError: if the directory isn't writable or another sidecar is using it.
    """

    def __init__(
        self, root: Path, access: Access, validate: Callable[[Path], None] | None = None
    ) -> None:
        self._root = root = root.resolve()
        self._access = access
        self._validate = validate
        self._current = root / "current"
        self._rollback_link = root / ".back"
        self._validated_versions: set[str] = set()
        os.umask(0o777 & ~access.directory_mode)
        with self._wrap_os_errors():
            self._make_root()
            self._lock()
            self._grant_group_access()
            self._warn_if_unreachable()
            self._roll_back()

    def prepare(self, files: Keys) -> None:
        """Write and validate a version's directory if it doesn't already exist.

        :raises Invalid: if the files can't be written or fail validation.
        """
        with self._open_versions() as tree:
            if (version := digest(files)) not in tree.names():
                tree.fill(_DRAFT, files, self._current_target())
                if self._validate:
                    self._validate(self._root / _VERSIONS / _DRAFT)
                tree.rename(_DRAFT, version)

    def shows(self, files: Keys) -> bool:
        """Return whether ``current`` contains all of these files, unmodified."""
        with suppress(OSError), open_fd(self._root / _VERSIONS, os.O_DIRECTORY) as root_fd:
            target = self._current_target()
            return bool(target) and VersionTree(root_fd, self._access).contains(target, files)
        return False

    def switch(self, files: Keys) -> None:
        """Atomically switch ``current`` to these files.

        :raises Invalid: if they can't be written or fail validation at their final path.
        """
        version = digest(files)
        with self._open_versions() as tree:
            # Repair any edits made through hard links in "current".
            tree.fill(version, files, self._current_target())
            for target in (_SPARE, _LIVE) if self._current_target() == _LIVE else (_LIVE,):
                tree.mirror(version, target)
                if (
                    self._validate
                    and self._current_target()
                    and version not in self._validated_versions
                ):
                    self._validate_in_place(target, self._validate)
                else:
                    self._set_symlink(self._current, target)
                self._validated_versions.add(version)
            if _SPARE in tree.names():
                tree.remove_files(_SPARE)  # wakes watchers that attached to the spare

    def keep_only(self, *kept: Keys) -> None:
        """Delete all versions except the given ones."""
        versions = set(map(digest, kept))
        self._validated_versions &= versions
        with suppress(Invalid), self._open_versions() as tree:
            for name in set(tree.names()) - versions - {_LIVE, _SPARE, self._current_target()}:
                tree.rename(name, _DRAFT)
                tree.remove(_DRAFT)
            if _SPARE in tree.names() and self._current_target() != _SPARE:
                tree.remove_files(_SPARE)  # left by a rejected or interrupted switch

    def _validate_in_place(self, target: str, validate: Callable[[Path], None]) -> None:
        """Revalidate under ``current``, since files can include each other by absolute path."""
        self._set_symlink(self._rollback_link, self._current_target())
        try:
            self._set_symlink(self._current, target)
            validate(self._current)
            self._rollback_link.unlink()
        finally:
            self._roll_back()

    def _roll_back(self) -> None:
        """Roll back a switch whose validation failed or was interrupted by a crash."""
        with suppress(FileNotFoundError):
            self._rollback_link.replace(self._current)

    def _current_target(self) -> str:
        """Return the name of the directory ``current`` points to, or "" if it isn't one of ours."""
        with suppress(OSError):
            if (target := self._current.readlink()).parent == Path(_VERSIONS):
                return target.name
        return ""

    def _set_symlink(self, link: Path, directory: str) -> None:
        temp_link = self._root / ".next"
        temp_link.unlink(missing_ok=True)
        temp_link.symlink_to(f"{_VERSIONS}/{directory}")  # relative, since mount points vary
        temp_link.replace(link)
        with open_fd(self._root) as descriptor:
            os.fsync(descriptor)

    def _make_root(self) -> None:
        """Create ``DIR`` and any missing parents, regardless of the umask."""
        for directory in (*reversed(self._root.parents), self._root):
            if not directory.exists():
                directory.mkdir(exist_ok=True)
                with open_fd(directory, os.O_DIRECTORY) as descriptor:
                    os.fchmod(descriptor, os.fstat(descriptor).st_mode | _ROOT_MODE)

    def _grant_group_access(self) -> None:
        """Let the group from ``--file-group`` enter a private ``DIR`` that this user owns."""
        if self._access.group_id < 0:
            return
        with open_fd(self._root) as descriptor:
            status = os.fstat(descriptor)
            if status.st_uid == os.geteuid() and not status.st_mode & stat.S_IXOTH:
                os.fchown(descriptor, -1, self._access.group_id)
                os.fchmod(descriptor, status.st_mode | stat.S_IRGRP | stat.S_IXGRP)

    def _warn_if_unreachable(self) -> None:
        """Log each directory that blocks the files' readers. It may be private on purpose."""
        for directory in (self._root, *self._root.parents):
            status = directory.stat()
            if self._access.is_blocked_by(status):
                log.warning(
                    "%s has mode %o, which blocks users that --mode or --file-group allows; if"
                    " your application can't read its files, run: chmod a+x %s",
                    directory,
                    stat.S_IMODE(status.st_mode),
                    directory,
                )

    def _lock(self) -> None:
        lock = os.open(self._root / "sidecar.pid", os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        if os.fstat(lock).st_nlink > 1:
            raise KvorumError(f"{self._root}/sidecar.pid is a link; delete it")
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            problem = f"another sidecar is using {self._root}; give each its own --dir"
            raise KvorumError(problem) from None
        os.ftruncate(lock, os.write(lock, b"%d\n" % os.getpid()))

    @contextmanager
    def _open_versions(self) -> Iterator[VersionTree]:
        versions = self._root / _VERSIONS
        with self._wrap_os_errors():
            if versions.is_symlink():
                versions.unlink()
            self._make_root()
            versions.mkdir(exist_ok=True)
            with open_fd(versions, os.O_DIRECTORY) as root_fd:
                tree = VersionTree(root_fd, self._access)
                tree.take_ownership()
                tree.remove(_DRAFT)  # a killed sidecar may have left it
                try:
                    yield tree
                finally:
                    tree.remove(_DRAFT)

    @contextmanager
    def _wrap_os_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise Invalid("", f"{self._root} can't be changed: {error.strerror}") from error
