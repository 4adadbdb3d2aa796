"""Tests for fsync failures. A later successful fsync doesn't bring back the lost writes."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.tools.crashes.main import Recording, Summary, crash, record_script
from tests.tools.crashes.plan import FOLLOWER, RECEIVER
from tests.tools.crashes.recording import Event, Marked, Opened, Synced

pytestmark = pytest.mark.processes


def failed_sync(events: Sequence[Event]) -> tuple[str, bool, int]:
    """Return the file that failed to sync, whether an acknowledgment followed, and the position."""
    names: dict[int, str] = {}
    for number, event in enumerate(events):
        if isinstance(event, Opened):
            names[event.descriptor] = event.path
        elif isinstance(event, Synced) and event.failed:
            return (
                names[event.descriptor],
                any(isinstance(later, Marked) for later in events[number:]),
                number,
            )
    raise AssertionError("no sync has failed")


def holds(recording: Recording, workspace: Path) -> None:
    """Assert that acknowledged data survives a power loss, given that the failed sync lost data."""
    if not any(isinstance(event, Marked) for event in recording.events):
        return  # nothing was acknowledged, so there is nothing to lose
    summary = Summary()
    crash(recording, workspace, summary, count=40, seed=1, failures_max=1, only=["power"])
    assert summary.failures == []


@pytest.mark.parametrize("number", range(1, 11))
def test_a_failed_sync_during_the_start_stops_the_node(
    library: Path, workspace: Path, number: int
) -> None:
    """Fail each of the first ten syncs in turn.

    SQLite ignores a failed directory sync, so the node keeps running in that case. That's safe
    because the store syncs the directory itself before relying on it.
    """
    recording = record_script(library, workspace, FOLLOWER, fail_sync=number)
    path, acknowledged, _ = failed_sync(recording.events)
    if path:
        assert "raft.errors.StorageFailed" in recording.complaint
        assert not acknowledged
    holds(recording, workspace)


@pytest.mark.slow
@pytest.mark.parametrize("number", [11, 17, 23, 41, 47, 53, 59, 65])
def test_a_failed_sync_during_later_operations_stops_the_node(
    library: Path, workspace: Path, number: int
) -> None:
    recording = record_script(library, workspace, RECEIVER, fail_sync=number)
    path, acknowledged, _ = failed_sync(recording.events)
    if path:  # as above
        assert recording.complaint
        assert not acknowledged, f"after the failed sync of {path}"
    holds(recording, workspace)


def test_a_failed_sync_of_a_checkpoint_stops_the_node(library: Path, workspace: Path) -> None:
    """The log runs its own checkpoints because SQLite's automatic ones ignore failed syncs."""
    whole = record_script(library, workspace, FOLLOWER)
    names: dict[int, str] = {}
    syncs = 0
    seen = 0
    of_log = 0
    for event in whole.events:
        seen += isinstance(event, Marked)
        if isinstance(event, Opened):
            names[event.descriptor] = event.path
        elif isinstance(event, Synced):
            syncs += 1
            if names[event.descriptor] == "log.db" and seen > 5:
                of_log = syncs
                break
    assert of_log, "the script checkpoints its log"
    recording = record_script(library, workspace, FOLLOWER, fail_sync=of_log)
    path, acknowledged, _ = failed_sync(recording.events)
    assert path == "log.db"
    assert "raft.errors.StorageFailed" in recording.complaint
    assert not acknowledged


def test_a_planted_bug_that_keeps_writing_after_a_failed_sync_is_detected(
    library: Path, workspace: Path
) -> None:
    recording = record_script(library, workspace, FOLLOWER, mutant="M27", fail_sync=40)
    _, acknowledged, _ = failed_sync(recording.events)
    assert acknowledged
