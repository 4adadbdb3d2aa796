"""A node with the real state machine is crashed at any call that changes its files: `state.db`, its
generations, CURRENT, the log, the snapshots.
"""

from pathlib import Path

import pytest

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
IMAGES = 60


@pytest.fixture(scope="module")
def library(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The recorder; where it can't be built the tests say why they are skipped."""
    try:
        return build(tmp_path_factory.mktemp("recorder"))
    except NoRecorder as error:
        pytest.skip(str(error))


def around(library: Path, role: str, kind: type[Operation], mutant: str = "") -> list[str]:
    """What is wrong with images of the calls that belong to operations of this kind alone: killed,
    torn, without power.
    """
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
    """Crashed around applying, the state is exactly what the entries up to its applied index make
    of it, and the log can bring it up.
    """
    assert around(library, FOLLOWER, Apply) == []


def test_crash_in_checkpoint_or_compaction_loses_nothing(library: Path) -> None:
    """With readers that hold checkpoints up: indexes never go back, nothing compacted returns,
    nothing kept vanishes.
    """
    assert around(library, LEADER, Compact) == []


def test_crash_during_snapshot_install_leaves_a_whole_state(library: Path) -> None:
    """The old generation with the old log or the new one with the new, in full, however far the
    files had come.
    """
    assert around(library, RECEIVER, Arrive) == []


@pytest.mark.parametrize(
    ("mutant", "role", "kind"),
    [("M25", FOLLOWER, Apply), ("unsynced", RECEIVER, Arrive), ("believes", LEADER, Compact)],
)
@pytest.mark.full_form
def test_crash_tests_detect_deliberately_injected_bugs(
    library: Path, mutant: str, role: str, kind: type[Operation]
) -> None:
    """Effects and index that part, files published unsynced, a checkpoint believed that a reader
    held up: each fails one of the tests above.
    """
    assert around(library, role, kind, mutant)
