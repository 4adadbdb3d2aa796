"""Writes keys as files, so that a program always finds one complete version in ``DIR/current``."""

import fcntl
import hashlib
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from kvorum.errors import KvorumError
from kvorum.formats.errors import ExportInvalid
from kvorum.formats.targets import document, is_file_path
from kvorum.formats.values import Keys, check_tree
from kvorum.live.errors import Invalid

RENDERED = {".yaml": "yaml", ".yml": "yaml", ".json": "json", ".properties": "properties"}


def files_of(keys: Keys, rendered: Sequence[str]) -> Keys:
    """Return the content of each file: one for each key, and the documents in ``rendered``.

    :raises Invalid: when a key can't be a file, or a part of a document.
    """
    files = {key: bytes(value) for key, value in keys.items()}
    for key in keys:
        if not is_file_path(key):
            raise Invalid(
                key, "can't be a file name: it has a zero byte, or a part '', '.' or '..'"
            )
        if key in rendered:
            raise Invalid(key, "is also the name of the file of --render")
    try:
        files |= {name: document(keys, RENDERED[Path(name).suffix]) for name in rendered}
        check_tree(files)
    except (ExportInvalid, ValueError) as error:
        # The advice after the semicolon names options of "kv export".
        raise Invalid("", str(error).rsplit("; ", 1)[0]) from error
    return files


def digest(*contents: Keys) -> str:
    """Return a name that differs for different keys or files."""
    text = ascii([sorted(content.items()) for content in contents])
    return hashlib.sha256(text.encode()).hexdigest()[:24]


class Directory:
    """The folder of ``--dir``, which this process locks until it ends. Each version is a folder
    that is named after its content. It has this name only while it is complete and valid.

    :param mode: the permissions of the files. Their readers may also enter the folders.
    :raises KvorumError: when another sidecar uses the folder.
    """

    def __init__(self, root: Path, mode: int) -> None:
        self._root = root
        self._mode = mode
        self._versions = root / ".versions"
        self._draft = self._versions / "draft"
        folder_mode = 0o700 | mode | (mode & 0o444) >> 2
        os.umask(0o777 & ~folder_mode)
        self._versions.mkdir(parents=True, exist_ok=True)
        lock = os.open(root / "sidecar.pid", os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise KvorumError(f"another sidecar uses {root}; give each its own --dir") from None
        os.ftruncate(lock, os.write(lock, b"%d\n" % os.getpid()))
        self._versions.chmod(self._versions.stat().st_mode & 0o7000 | folder_mode)

    def prepare(self, files: Keys, validate: Callable[[Path], None] | None = None) -> Path:
        """Write and validate the folder of a version, unless it exists. Return the folder.

        :raises Invalid: when the files can't be written, or ``validate`` refuses them.
        """
        if not (folder := self._folder(files)).exists():
            with self._writing():
                self._write_draft(files)
                if validate:
                    validate(self._draft)
                self._draft.rename(folder)
                _sync(self._versions)
        return folder

    def switch(self, files: Keys) -> None:
        """Point ``current`` to a valid version by one rename, or raise :class:`Invalid`."""
        folder = self.prepare(files)
        link = self._root / ".next"
        with self._writing():
            link.unlink(missing_ok=True)
            link.symlink_to(folder.relative_to(self._root))  # containers mount DIR anywhere
            link.replace(self._root / "current")
            _sync(self._root)

    def keep_only(self, *versions: Keys) -> None:
        """Delete the folders of all other versions."""
        with suppress(Invalid), self._writing():
            for folder in set(self._versions.iterdir()) - set(map(self._folder, versions)):
                shutil.rmtree(folder.rename(self._draft))

    def _folder(self, files: Keys) -> Path:
        return self._versions / f"{digest(files)}-{self._mode:o}"

    def _write_draft(self, files: Keys) -> None:
        self._draft.mkdir(parents=True)
        for name, content in files.items():
            path = self._draft / name
            try:
                path.parent.mkdir(parents=True, exist_ok=True)
                with path.open("xb") as file:
                    file.write(content)
                path.chmod(self._mode)
            except OSError as error:
                raise Invalid(name, f"can't be written as a file: {error.strerror}") from error
        for path in (*self._draft.rglob("*"), self._draft):
            _sync(path)

    @contextmanager
    def _writing(self) -> Iterator[None]:
        shutil.rmtree(self._draft, ignore_errors=True)  # a killed sidecar may have left it
        try:
            yield
        except OSError as error:
            raise Invalid("", f"{self._root} can't be changed: {error.strerror}") from error
        finally:
            shutil.rmtree(self._draft, ignore_errors=True)


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
