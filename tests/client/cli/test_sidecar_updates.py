"""The sidecar only touches the files that a change affects."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum.cli.sidecar.directory import Directory
from kvorum.cli.sidecar.files import Access

FILES = {"db/size": b"1", "db/host": b"db", "tls/key": b"secret"}
CHANGED = FILES | {"db/size": b"2"}


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[Directory]:
    umask = os.umask(0o077)
    directory = Directory(tmp_path, Access())
    directory.switch(FILES)
    yield directory
    os.umask(umask)


def test_unchanged_files_keep_their_inodes_through_a_change_and_its_rollback(
    directory: Directory, tmp_path: Path
) -> None:
    def inodes() -> dict[str, int]:
        return {name: (tmp_path / "current" / name).stat().st_ino for name in FILES}

    for files in (CHANGED, FILES):
        before = inodes()
        directory.prepare(files)
        assert inodes() == before
        directory.switch(files)
        assert directory.shows(files)
        assert [name for name, inode in inodes().items() if inode != before[name]] == ["db/size"]


@pytest.mark.parametrize("is_prepared", [True, False])
def test_edit_to_a_shared_file_reaches_no_later_version(
    directory: Directory, tmp_path: Path, is_prepared: bool
) -> None:
    """The edit also changes the retained versions, since they link to the same file."""
    if is_prepared:
        directory.prepare(CHANGED)
    (tmp_path / "current/db/host").write_text("edited")
    for files in (CHANGED, FILES):
        directory.prepare(files)
        directory.switch(files)
        assert directory.shows(files)
