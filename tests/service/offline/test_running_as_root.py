"""The ``kvorum data`` commands never leave root-owned files that the node needs to open."""

import os
from pathlib import Path

import pytest

from kvorum.cli.main import run
from tests.support.data_directories import contents

pytestmark = pytest.mark.gate


@pytest.fixture(autouse=True)
def _as_root(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the commands see root working on another user's data."""
    (directory / "LOCK").touch()
    if os.geteuid() == 0:
        for path in (directory, *directory.rglob("*")):
            os.chown(path, 10001, 10001)
    monkeypatch.setattr(os, "geteuid", lambda: 0)


@pytest.mark.parametrize("command", ["recover --assume-fenced --yes", "accept --yes"])
def test_root_cannot_rewrite_another_users_data(
    directory: Path, capsys: pytest.CaptureFixture[str], command: str
) -> None:
    before = contents(directory)
    assert run(["data", *command.split(), str(directory)]) == 3
    assert f"(UID {directory.stat().st_uid})" in capsys.readouterr().err
    assert contents(directory) == before


@pytest.mark.parametrize("command", ["inspect", "recover --dry-run", "set-aside"])
def test_root_can_run_commands_that_create_no_node_files(directory: Path, command: str) -> None:
    assert run(["data", *command.split(), str(directory)]) == 0


@pytest.mark.parametrize("command", ["recover --dry-run", "set-aside"])
def test_root_does_not_create_the_lock_file(directory: Path, command: str) -> None:
    (directory / "LOCK").unlink()
    before = contents(directory)
    assert run(["data", *command.split(), str(directory)]) == 3
    assert contents(directory) == before


def test_root_can_set_aside_a_new_disk(directory: Path) -> None:
    """A script that loops over all nodes must get past the ones that have nothing to move."""
    (empty := directory / "new").mkdir()
    os.chown(empty, directory.stat().st_uid, -1)
    assert run(["data", "set-aside", str(empty)]) == 0
    assert not any(empty.iterdir())
