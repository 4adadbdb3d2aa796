"""Rollouts and the emergency alert survive the migration from feature level 6."""

import msgspec
import pytest

from service.features.rollouts import documents, level6, rows
from tests.support.api_worker import Worker
from tests.support.simulated_fleet import Fleet


@pytest.fixture
def initial_level() -> int:
    """Start at the level of release 1.3."""
    return 6


@pytest.mark.gate
@pytest.mark.parametrize("state", ["trying", "confirming"])
@pytest.mark.parametrize("is_good", [False, True])
@pytest.mark.parametrize("elects", [False, True])
def test_active_rollout_continues(worker: Worker, state: str, is_good: bool, elects: bool) -> None:
    """A good change is confirmed and a bad one is aborted, under the same leader or a new one."""
    fleet = Fleet(worker)
    fleet.start("a", "b")
    id_ = fleet.begin(Bake="3s")
    assert fleet.until(id_, state)["State"] == state
    before = fleet.get_rollout(id_, "?keys")

    worker.raise_level()
    assert fleet.get_rollout(id_, "?keys") == before
    if elects:
        fleet.term += 1
    if not is_good:
        fleet.processes[0].fields["Check"] = {"Failing": True}
    expected = ("done", b"2") if is_good else ("withdrawn", b"20")
    assert (fleet.until(id_)["State"], fleet.value()) == expected


def test_time_of_the_last_emergency_survives_migration_and_restore(worker: Worker) -> None:
    """Restoring a backup from before the emergency doesn't silence the alert."""
    fleet = Fleet(worker)
    backup = worker.call("GET", "/v1/snapshot?format=kvorum").body
    assert fleet.call("PUT", "/v1/protection/app/", {"Steps": ["1"]})[0] == 200
    assert fleet.request(Emergency=True, X_Change_Reason="fire")[0] == 200
    at_ms = fleet.read(rows.last_emergency_ms)
    assert at_ms > 0

    worker.raise_level()
    assert fleet.read(rows.last_emergency_ms) == at_ms
    assert fleet.read(level6.last_emergency_ms) == 0
    assert worker.call("PUT", "/v1/snapshot", backup).status == 200
    assert fleet.read(rows.last_emergency_ms) == at_ms


@pytest.mark.parametrize(
    "later_fields", [[], [[1000, 2, 0, 2, "a to report", [], False], 3]], ids=["1.1", "1.2"]
)
def test_finished_rollout_from_before_1_3_is_readable(later_fields: list[object]) -> None:
    """These records are shorter, and have sentences instead of codes."""
    start = [7, b"app/", ["1"], 1000, 1, ["", "", "", "ada", ""], 5000]
    outcome = ["withdrawn", 1, 5000, [["a", []]], 2, [], False, 0, "a crashed", ["a"], 9000]
    record = msgspec.msgpack.encode([*start, *outcome, *later_fields])
    rollout = msgspec.msgpack.decode(record, type=rows.Rollout)
    shown = documents.describe(rollout)
    assert shown["Summary"] == "a crashed. The other instance never received the change."
    assert (shown["State"], shown["Author"], shown["Cause"]) == ("withdrawn", "ada", None)
    encoded = level6.encode(rollout, has_progress=bool(later_fields), is_repair_or_drill=False)
    assert encoded == record
