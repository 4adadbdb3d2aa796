"""File handling and option validation in ``kvorum sidecar``."""

import errno
import os
import shlex
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from kvorum.cli.sidecar.command import sidecar
from kvorum.cli.sidecar.directory import Directory
from kvorum.cli.sidecar.files import Access, build_files
from kvorum.cli.sidecar.shell import Shell
from kvorum.errors import KvorumError
from kvorum.formats.limits import Limits
from kvorum.formats.properties_file import read_properties
from kvorum.live.errors import Invalid

ACCESS = Access([("*", 0o640)])


@pytest.fixture(autouse=True)
def _same_umask() -> Iterator[None]:
    umask = os.umask(0o077)
    yield
    os.umask(umask)


@pytest.fixture
def directory(tmp_path: Path) -> Directory:
    """A sidecar directory with file mode 640 and ``db/size`` set to 1."""
    made = Directory(tmp_path, ACCESS)
    made.switch({"db/size": b"1"})
    return made


@pytest.mark.parametrize(
    "key", ["../x", "/x", "a//b", "a/.", "a\0", "x" * 300, "size/x", "all.json", "a/" * 200 + "a"]
)
def test_key_that_cannot_be_a_file_is_rejected(
    directory: Directory, tmp_path: Path, key: str
) -> None:
    """Nothing is left of the rejected version."""
    before = set(tmp_path.rglob("*"))
    with pytest.raises(Invalid) as caught:
        directory.prepare(build_files({"size": b"2", key: b"x"}, ["all.json"]))
    assert set(tmp_path.rglob("*")) == before
    assert "--format" not in str(caught.value)


def test_full_disk_leaves_the_old_files(
    directory: Directory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rejection names the cause."""
    monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError(errno.ENOSPC, "No space left")))
    with pytest.raises(Invalid, match="No space left"):
        directory.switch({"db/size": b"2"})
    assert (tmp_path / "current/db/size").read_text() == "1"


@pytest.mark.usefixtures("directory")
def test_file_readers_can_traverse_the_directories(tmp_path: Path) -> None:
    """Other users may not."""
    paths = [tmp_path / name for name in (".versions", "current", "current/db", "current/db/size")]
    assert [path.stat().st_mode & 0o777 for path in paths] == [0o750, 0o750, 0o750, 0o640]


@pytest.mark.usefixtures("directory")
def test_second_sidecar_in_one_directory_is_refused(tmp_path: Path) -> None:
    """They would delete each other's versions."""
    with pytest.raises(KvorumError, match="another sidecar"):
        Directory(tmp_path, ACCESS)


@pytest.mark.parametrize("has_hard_links", [True, False])
def test_updates_are_atomic_and_preserve_directories(
    directory: Directory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_hard_links: bool
) -> None:
    """File watchers need stable directories, and a read or a kill can follow any rename."""
    current = tmp_path / "current"
    versions = [{"db/size": b"1"}, {"db/size/max": b"2", "a": b"2"}, {"db/size": b"3"}]
    rename = os.rename

    def shown() -> dict[str, bytes]:
        files = filter(Path.is_file, current.rglob("*"))
        return {str(file.relative_to(current)): file.read_bytes() for file in files}

    def rename_and_read(old: str, new: str, **folders: int) -> None:
        rename(old, new, **folders)
        assert shown() in versions

    monkeypatch.setattr(os, "rename", rename_and_read)
    if not has_hard_links:
        monkeypatch.setattr(os, "link", Mock(side_effect=PermissionError))
    watched = (current / "db").stat().st_ino
    for files in versions:
        directory.switch(files)
        assert (shown(), (current / "db").stat().st_ino) == (files, watched)


def test_tree_keeps_its_group_modes_and_empty_folders(tmp_path: Path) -> None:
    """A placeholder key that isn't a valid directory is ignored."""
    group_id = os.getegid() or 33
    (tmp_path / "out").mkdir(mode=0o700)
    files = build_files({"a": b"", "hooks/up": b""}, [], ["conf.d/", "a/", "a/b/", "../", ""])
    Directory(tmp_path / "out", Access([("*", 0o640), ("hooks/*", 0o750)], group_id)).switch(files)
    paths = [tmp_path / "out", *(tmp_path / "out/current").rglob("*")]
    modes = {path.name: path.stat().st_mode & 0o777 for path in paths}
    assert modes == {"out": 0o750, "a": 0o640, "hooks": 0o750, "up": 0o750, "conf.d": 0o750}
    assert {path.stat().st_gid for path in paths} == {group_id}


@pytest.mark.parametrize(("before", "after"), [(0o600, 0o644), (0o644, 0o600)])
def test_restart_applies_a_new_mode(tmp_path: Path, before: int, after: int) -> None:
    """The directories that an earlier sidecar created don't get in the way."""
    root = tmp_path / "parent/out"
    for mode in before, after:
        access = Access([("*", mode)])
        Directory(root, access).switch({"size": b"1"})
        (root / "sidecar.pid").unlink()  # stands in for the exit that releases the lock
    paths = root.parent, root, root / ".versions", root / "current", root / "current/size"
    modes = [path.stat().st_mode & 0o777 for path in paths]
    assert modes == [0o755, 0o755, access.directory_mode, access.directory_mode, after]


def test_deleted_directory_is_recreated_for_its_readers(tmp_path: Path) -> None:
    """The files' group can still reach them."""
    root = tmp_path / "out"
    directory = Directory(root, ACCESS)
    shutil.rmtree(root)
    directory.switch({"size": b"1"})
    assert root.stat().st_mode & 0o777 == 0o755


@pytest.mark.parametrize("root", [".", "out"])
@pytest.mark.parametrize(
    ("existing", "mode", "warns"),
    [
        (0o700, 0o600, False),
        (0o700, 0o640, True),
        (0o750, 0o640, False),
        (0o750, 0o644, True),
        (0o711, 0o644, False),
    ],
)
def test_private_directory_is_reported_and_stays_private(
    *,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    root: str,
    existing: int,
    mode: int,
    warns: bool,
) -> None:
    """The warning covers both ``--dir`` and its parents, and includes the fix."""
    tmp_path.chmod(existing)
    Directory(tmp_path / root, Access([("*", mode)]))
    assert (f"chmod a+x {tmp_path}\n" in caplog.text) == warns
    assert tmp_path.stat().st_mode & 0o777 == existing


def test_typo_behind_an_absolute_path_is_refused(tmp_path: Path) -> None:
    """The old files are restored so that a fix can pass, and the rejected ones are deleted."""
    command = f"! grep -s typo {tmp_path}/current/list"
    directory = Directory(tmp_path, ACCESS, lambda folder: Shell(60).validate(command, folder))
    directory.switch({"list": b"old"})
    with pytest.raises(Invalid, match="--validate"):
        directory.switch({"list": b"typo"})
    assert directory.shows({"list": b"old"})
    directory.keep_only({"list": b"old"})
    assert {file.read_text() for file in tmp_path.glob(".versions/*/list")} == {"old"}
    directory.prepare({"list": b"repair"})
    directory.switch({"list": b"repair"})


def test_validator_imports_no_key(tmp_path: Path) -> None:
    """Python would otherwise import modules from its working directory first."""
    (tmp_path / "json.py").write_text("raise SystemExit(1)")
    Shell(60).validate(shlex.join([sys.executable, "-c", "import json"]), tmp_path)


@pytest.mark.parametrize(
    "name", ["current", ".next", ".back", ".versions", ".versions/draft", ".versions/live/db"]
)
def test_planted_link_is_not_followed(tmp_path: Path, name: str) -> None:
    """The symlink's target is untouched."""
    (other := tmp_path / "other").mkdir()
    (other / "size").write_text("precious")
    (link := tmp_path / "out" / name).parent.mkdir(parents=True)
    link.symlink_to(other)
    directory = Directory(tmp_path / "out", ACCESS)
    directory.switch({"db/size": b"1"})
    directory.keep_only()
    assert directory.shows({"db/size": b"1"})
    assert [file.read_text() for file in other.iterdir()] == ["precious"]


def test_rendered_documents_keep_lists_and_special_characters() -> None:
    """Properties have the names that Spring expects."""
    assert build_files({"db/ports/0": b"1"}, ["a.yaml"])["a.yaml"] == b"db:\n  ports:\n  - 1\n"
    value = ' \\b\b"\né😀'.encode()
    text = build_files({"#a b=/0/c": value}, ["a.properties"])["a.properties"].decode("ascii")
    assert list(read_properties(text, Limits())) == [("#a b=[0].c", value.decode())]


def test_command_that_hangs_counts_as_failed() -> None:
    """The error includes the timeout."""
    with pytest.raises(Invalid, match=r"--reload was killed after 0\.1 s"):
        Shell(0.1).run("--reload", "sleep 600")


@pytest.mark.parametrize(
    "option",
    [
        "--listen=0.0.0.0:8500",
        "--render=../a.json",
        "--render=a.ini",
        "--mode=999",
        "--file-group=no-such",
        "--process=",
    ],
)
def test_invalid_option_is_named(option: str) -> None:
    """The command exits before changing anything."""
    result = CliRunner().invoke(sidecar, ["--http-addr=a:1", "--prefix=a/", option])
    assert result.exit_code == 2
    assert all(part in result.output for part in option.split("="))
