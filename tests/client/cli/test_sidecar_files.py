"""The files of ``kvorum sidecar``, and the checks of its options."""

import errno
import os
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from kvorum.cli.sidecar.command import sidecar
from kvorum.cli.sidecar.files import Directory, files_of
from kvorum.cli.sidecar.shell import Shell
from kvorum.errors import KvorumError
from kvorum.formats.properties_file import read_properties
from kvorum.live.errors import Invalid


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[Directory]:
    """A directory with the mode 640, whose file ``db/size`` is 1."""
    umask = os.umask(0o077)
    made = Directory(tmp_path, 0o640)
    made.switch({"db/size": b"1"})
    yield made
    os.umask(umask)


@pytest.mark.parametrize(
    "key", ["../x", "/x", "a//b", "a/.", "a\0", "x" * 300, "size/x", "all.json", "a/" * 200 + "a"]
)
def test_key_that_cannot_be_a_file_is_rejected(
    directory: Directory, tmp_path: Path, key: str
) -> None:
    """Nothing is left of the rejected version."""
    before = set(tmp_path.rglob("*"))
    with pytest.raises(Invalid):
        directory.switch(files_of({"size": b"2", key: b"x"}, ["all.json"]))
    assert set(tmp_path.rglob("*")) == before


def test_full_disk_leaves_the_old_files(
    directory: Directory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rejection names the cause."""
    monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError(errno.ENOSPC, "No space left")))
    with pytest.raises(Invalid, match="No space left"):
        directory.switch({"db/size": b"2"})
    assert (tmp_path / "current/db/size").read_text() == "1"


@pytest.mark.usefixtures("directory")
def test_readers_of_the_files_may_enter_the_folders(tmp_path: Path) -> None:
    """Other users may not."""
    paths = [tmp_path / name for name in (".versions", "current", "current/db", "current/db/size")]
    assert [path.stat().st_mode & 0o777 for path in paths] == [0o750, 0o750, 0o750, 0o640]


@pytest.mark.usefixtures("directory")
def test_second_sidecar_in_one_directory_is_refused(tmp_path: Path) -> None:
    """Each would delete the versions of the other."""
    with pytest.raises(KvorumError, match="another sidecar"):
        Directory(tmp_path, 0o640)


def test_rendered_documents_keep_lists_and_special_characters() -> None:
    """Properties have the names that Spring expects."""
    assert files_of({"db/ports/0": b"1"}, ["a.yaml"])["a.yaml"] == b"db:\n  ports:\n  - 1\n"
    value = ' \\b\b"\né😀'.encode()
    text = files_of({"#a b=/0/c": value}, ["a.properties"])["a.properties"].decode("ascii")
    assert list(read_properties(text, "")) == [("#a b=[0].c", value, 0)]


def test_command_that_hangs_counts_as_failed() -> None:
    """The reason names the limit."""
    with pytest.raises(Invalid, match=r"--reload was killed after 0\.1 s"):
        Shell(0.1).run("--reload", "sleep 600")


@pytest.mark.parametrize(
    "option", ["--listen=0.0.0.0:8500", "--render=../a.json", "--render=a.ini", "--mode=999"]
)
def test_invalid_option_is_named(option: str) -> None:
    """The command ends before it changes anything."""
    result = CliRunner().invoke(sidecar, ["--http-addr=a:1", "--prefix=a/", option])
    assert result.exit_code == 2
    assert all(part in result.output for part in option.split("="))
