"""Crash recovery at every system call that modifies the state, the Raft log, or snapshots."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from service.store.disk import wal
from tests.tools.crashes.images import CLASSES
from tests.tools.crashes.main import (
    Summary,
    crash,
    places_inside,
    record_script,
    workspace_directory,
)
from tests.tools.crashes.plan import FOLLOWER, LEADER, RECEIVER, Apply, Arrive, Compact, Operation
from tests.tools.crashes.recording import NoRecorder, build

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.timeout(900)]
SUBJECT = "tests.support.crash_subject:KvSubject"
IMAGES = 600
"""How many crash points to sample. Some of the injected bugs only show up at about 1% of them."""


@pytest.fixture(scope="module")
def library(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the system call recorder, or skip the test if that fails."""
    try:
        return build(tmp_path_factory.mktemp("recorder"))
    except NoRecorder as error:
        pytest.skip(str(error))


@pytest.fixture(autouse=True)
def _restore_wal_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Restore the WAL limit, which the subject lowers for the whole process."""
    monkeypatch.setattr(wal, "FRAMES_MAX", wal.FRAMES_MAX)


def around(library: Path, role: str, kind: type[Operation], mutant: str = "") -> list[str]:
    """Return the problems caused by kills, torn writes, and power loss during an operation."""
    with workspace_directory() as directory:
        workspace = Path(directory)
        recording = record_script(library, workspace, role, subject=SUBJECT, mutant=mutant)
        summary = Summary()
        crash(
            recording,
            workspace,
            summary,
            count=IMAGES,
            seed=1,
            failures_max=3,
            among=places_inside(recording, kind),
        )
    assert summary.failures or all(summary.checked[role, name] for name in CLASSES)
    return summary.failures


def test_data_match_the_applied_index_after_a_crash(library: Path) -> None:
    assert around(library, FOLLOWER, Apply) == []


def test_crash_in_checkpoint_or_compaction_loses_nothing(library: Path) -> None:
    """The workload includes readers that block checkpoints."""
    assert around(library, LEADER, Compact) == []


def test_crash_during_snapshot_install_leaves_a_whole_state(library: Path) -> None:
    """The state and the log must be either both old or both new."""
    assert around(library, RECEIVER, Arrive) == []


@pytest.mark.parametrize("operation", ["checkpoint", "save_snapshot", "install", "rewrite"])
def test_running_out_of_space_at_any_point_loses_nothing(library: Path, operation: str) -> None:
    """The state accepts more writes once there's space, and is intact after a restart."""
    with workspace_directory() as directory:
        recorder = {
            "LD_PRELOAD": str(library),
            "RECORD_DIRECTORY": directory,
            "RECORD_TO": os.devnull,
        }
        subprocess.run(
            [sys.executable, "-m", "tests.support.no_space", operation, directory],
            env=os.environ | recorder,
            cwd=Path(__file__).parents[3],
            check=True,
        )


@pytest.mark.parametrize(
    ("mutant", "role", "kind"),
    [
        ("M25", FOLLOWER, Apply),
        ("unsynced", RECEIVER, Arrive),
        ("partial-checkpoint", LEADER, Compact),
    ],
)
def test_crash_tests_detect_deliberately_injected_bugs(
    library: Path, mutant: str, role: str, kind: type[Operation]
) -> None:
    """The bugs are a nonatomic applied index, a missing fsync, and trusting a blocked
    checkpoint.
    """
    assert around(library, role, kind, mutant)
