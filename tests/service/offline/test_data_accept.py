"""``kvorum data accept`` overrides the page checksums, but no other check."""

from contextlib import closing
from pathlib import Path

import pytest

from kvorum.cli.main import run
from raft.storage.directory import DirectoryLock
from service.features.state import REGISTRY
from service.offline.directory import inspect
from service.store.dbapi import dbapi2
from service.store.machine import KvMachine
from tests.support.data_directories import contents


def run_sql(directory: Path, script: str) -> None:
    """Change the state file without updating its checksums."""
    with closing(dbapi2.connect(str(directory / "state-1.db"))) as connection:
        connection.executescript(script)


@pytest.mark.gate
@pytest.mark.parametrize("checksums", ["outdated", "missing"])
def test_intact_state_is_accepted_only_after_confirmation(directory: Path, checksums: str) -> None:
    """The node can then open the same data again."""
    original = inspect(directory).state
    assert original is not None
    run_sql(directory, "VACUUM")
    if checksums == "missing":
        (directory / "state-1.db-sums").unlink()
    assert run(["data", "accept", str(directory)]) == 3
    with DirectoryLock(directory):
        assert run(["data", "accept", str(directory), "--yes"]) == 3
    assert inspect(directory).corruptions
    assert run(["data", "accept", str(directory), "--yes"]) == 0
    with closing(KvMachine(directory, REGISTRY)) as machine:
        assert machine.digest() == original.digest


@pytest.mark.parametrize(
    "script",
    [
        "UPDATE meta SET applied_index = 99",
        "UPDATE meta SET applied_index = applied_index - 1",
        (
            "CREATE INDEX broken ON meta (id); PRAGMA writable_schema = ON; UPDATE sqlite_schema"
            " SET sql = 'CREATE INDEX broken ON meta (applied_index)' WHERE name = 'broken'"
        ),
    ],
    ids=["ahead of the log", "behind the last checkpoint", "corrupt index"],
)
def test_other_damage_is_rejected(
    directory: Path, capsys: pytest.CaptureFixture[str], script: str
) -> None:
    """No file changes."""
    run_sql(directory, script)
    before = contents(directory)
    assert run(["data", "accept", str(directory), "--yes"]) == 3
    assert "failed the integrity check" in capsys.readouterr().err
    (directory / "LOCK").unlink()
    assert contents(directory) == before


def test_outvoted_state_is_only_recovered_once_it_is_accepted(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A recovery would make its wrong data the whole cluster's."""
    with closing(KvMachine(directory, REGISTRY)) as machine:
        machine.record_verdict(machine.generation, is_correct=False)
    recover = ["data", "recover", str(directory), "--assume-fenced", "--yes"]
    assert run(recover) == 3
    error = capsys.readouterr().err
    assert "differs from the majority's" in error
    assert "kvorum data accept" in error
    assert run(["data", "accept", str(directory), "--yes"]) == 0
    assert run(recover) == 0
    with closing(KvMachine(directory, REGISTRY)) as machine:
        assert not machine.is_outvoted
