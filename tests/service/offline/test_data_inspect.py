"""``kvorum data inspect`` reports a stopped node's data and any corruption without modifying it."""

import json
from pathlib import Path
from typing import Any

import pytest

from kvorum.cli.main import run
from raft.core.model import Boundary, Configuration
from raft.storage.directory import DirectoryLock
from raft.storage.snapshots import FileSnapshots
from service.features.state import REGISTRY
from service.store.dbapi import dbapi2
from service.store.disk.page_checksums import seal
from service.store.machine import KvMachine
from tests.support.closed_port import CLOSED_ADDRESS
from tests.support.data_directories import contents, data_directory


def inspect(capsys: pytest.CaptureFixture[str], *arguments: str | Path) -> tuple[int, Any]:
    """Run the command and return its exit code and JSON output."""
    code = run(["data", "inspect", *map(str, arguments), "-o", "json"])
    return code, json.loads(capsys.readouterr().out)


def _sql(path: Path, statement: str) -> None:
    connection = dbapi2.connect(path, isolation_level=None)
    connection.execute(statement)
    connection.close()


@pytest.mark.gate
def test_inspect_reports_identity_log_members_and_state(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    machine = KvMachine(directory, REGISTRY)
    digest = machine.digest()
    machine.close()
    before = contents(directory)
    code, found = inspect(capsys, directory)
    assert (code, found["whole"], found["damages"], found["notes"]) == (0, True, [], [])
    assert (
        found["node"]["name"],
        found["node"]["incarnation"],
        found["cluster"]["cluster_id"],
    ) == ("n1", "id-of-n1", "c1")
    assert found["hard_state"] == {"term": 2, "vote": None, "commit": 3}
    assert {
        name: found["log"][name] for name in ("first_index", "last_index", "last_term", "entries")
    } == {"first_index": 1, "last_index": 5, "last_term": 2, "entries": 5}
    assert [member["name"] for member in found["configurations"][0]["voters"]] == ["n1", "n2", "n3"]
    assert (found["state"]["applied_index"], found["state"]["keys"], found["state"]["sha256"]) == (
        3,
        3,
        digest.sha256,
    )
    assert found["known_commit"] == {"index": 3, "term": 1}
    assert contents(directory) == before


def test_default_output_is_text_with_a_verdict(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["data", "inspect", str(directory)]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[-1].split() == ["verdict", "intact"]
    assert any(
        f"voters n1={CLOSED_ADDRESS}, n2={CLOSED_ADDRESS}, n3={CLOSED_ADDRESS}" in line
        for line in lines
    )


def test_entries_are_listed_without_their_values(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    _, found = inspect(capsys, directory, "--entries", "4:")
    assert [
        (entry["index"], entry["term"], entry["kind"], entry["summary"]) for entry in found
    ] == [
        (4, 2, "command", "KvPut key=k4 value=7 bytes"),
        (5, 2, "command", "KvPut key=k5 value=7 bytes"),
    ]
    assert run(["data", "inspect", str(directory), "--entries", "2:3"]) == 0
    assert "KvPut key=k2" in capsys.readouterr().out


@pytest.mark.parametrize("text", ["5", "5:4", "a:b", "-1:2", "1:2:3", ":"])
def test_invalid_range_exits_with_2(
    directory: Path, capsys: pytest.CaptureFixture[str], text: str
) -> None:
    assert run(["data", "inspect", str(directory), f"--entries={text}"]) == 2
    assert repr(text) in capsys.readouterr().err


@pytest.mark.gate
@pytest.mark.parametrize(
    ("file", "statement", "due"),
    [
        ("log.db", "UPDATE entries SET data = x'00' WHERE log_index = 4", ("entry", 4)),
        (
            "log.db",
            "UPDATE records SET value = x'00' WHERE name = 'cluster'",
            ("record 'cluster'", 0),
        ),
        ("log.db", "DELETE FROM boundary", ("boundary", 0)),
        ("state-1.db", "UPDATE meta SET applied_term = 7", ("state", 3)),
        ("state-1.db", "UPDATE meta SET applied_index = 9", ("state", 9)),
        ("state-1.db", "DELETE FROM meta", ("state-1.db", 0)),
    ],
)
def test_inspect_reports_damage_and_exits_with_1(
    directory: Path,
    capsys: pytest.CaptureFixture[str],
    file: str,
    statement: str,
    due: tuple[str, int],
) -> None:
    _sql(directory / file, statement)
    if file.startswith("state"):
        seal(directory / file, 3)
    code, found = inspect(capsys, directory)
    assert code == 1
    assert due in [(damage["part"], damage["index"]) for damage in found["damages"]]
    assert run(["data", "inspect", str(directory)]) == 1
    assert "CORRUPT" in capsys.readouterr().out


def test_missing_state_file_is_reported(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Covers a missing state file and a missing or invalid ``CURRENT`` file."""
    (directory / "state-1.db").rename(directory / "state-2.db")
    assert inspect(capsys, directory)[1]["damages"][0]["problem"] == "state-1.db is missing"
    (directory / "CURRENT").write_text("nonsense")
    assert "nonsense" in inspect(capsys, directory)[1]["damages"][0]["problem"]
    (directory / "CURRENT").unlink()
    assert "CURRENT is missing" in inspect(capsys, directory)[1]["damages"][0]["problem"]


def test_damaged_snapshot_is_reported(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    sink = FileSnapshots(directory / "snapshots").create(Boundary(2, 1, Configuration()))
    sink.write(b"state")
    sink.commit()
    code, found = inspect(capsys, directory)
    assert (code, found["snapshots"][0]["index"], found["snapshots"][0]["problem"]) == (0, 2, "")
    next((directory / "snapshots").glob("*.state")).write_bytes(b"other")
    code, found = inspect(capsys, directory)
    assert (code, found["damages"][0]["index"]) == (1, 2)


def test_interrupted_snapshot_installation_is_not_reported_as_damage(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The next start finishes the installation, so no data is lost."""
    path = data_directory(tmp_path / "n1", terms=(), commit=0)
    sink = FileSnapshots(path / "snapshots").create(Boundary(7, 2, Configuration()))
    sink.commit()
    code, found = inspect(capsys, path)
    assert (code, found["notes"]) == (
        0,
        ["the snapshot at index 7 is not installed yet; it will be installed at startup"],
    )


def test_directory_of_a_running_node_is_refused(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with DirectoryLock(directory):
        assert run(["data", "inspect", str(directory)]) == 3
    assert "in use by process" in capsys.readouterr().err


def test_path_without_node_data_is_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for path in (tmp_path / "absent", tmp_path):
        assert run(["data", "inspect", str(path)]) == 3
        assert str(path) in capsys.readouterr().err
