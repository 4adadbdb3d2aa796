"""Changes that some instances can't test or won't get."""

from typing import Any

import pytest

from tests.support.simulated_fleet import Fleet

FAILING = {"Check": {"Failing": True, "Problem": "the pool is empty"}}
WORKER = {"Group": "Worker"}


def refusal(fleet: Fleet, keys: Any = None) -> str:
    """Return why a rollout of ``keys`` is refused, or an empty string if it would start."""
    status, answer = fleet.request(keys, Steps=["1"], DryRun=True)
    assert status == 200 or answer["groups"] == ["Worker"]
    return answer.get("detail", "")


@pytest.mark.gate
def test_a_failing_group_stops_a_rollout_unless_it_is_a_repair(fleet: Fleet) -> None:
    """Drills and direct writes aren't affected."""
    fleet.start("web")
    fleet.start("worker", fields=WORKER | FAILING)
    fleet.advance(2)
    assert "--repair" in refusal(fleet)
    assert fleet.request(Steps=["1"])[0] == 409
    assert fleet.request(DryRun=True)[0] == 200
    assert "skipped group Worker" in fleet.until(fleet.begin(Repair=True))["Reason"]


@pytest.mark.gate
def test_a_group_that_turns_out_to_be_failing_is_not_skipped(fleet: Fleet) -> None:
    """Its check hasn't finished when the rollout starts."""
    fleet.start("web")
    worker = fleet.start("worker", fields=WORKER | {"Check": {}})
    id_ = fleet.begin()
    worker.fields |= FAILING
    rollout = fleet.until(id_)
    assert (rollout["State"], fleet.value()) == ("withdrawn", b"20")
    assert "a healthy instance in group Worker" in rollout["Reason"]


@pytest.mark.parametrize("returns_as", [("worker-2", "Worker"), ("worker", "NewModel")])
def test_a_crashed_canary_only_blocks_rollouts_of_the_same_keys(
    fleet: Fleet, returns_as: tuple[str, str]
) -> None:
    """The refusal doesn't suggest forcing the value that crashed it, and ends when it's back."""
    fleet.start("web")
    worker = fleet.start("worker", fields=dict(WORKER), on_candidate={"Crash": "ZeroDivisionError"})
    assert fleet.until(fleet.begin())["Failed"] == ["worker"]
    worker.is_silent = True
    fleet.advance(1)
    assert "Only add --repair if a new release has replaced" in (retry := refusal(fleet))
    assert "restart" in retry
    assert "is the fix" in refusal(fleet, {"app/size": b"3"})
    assert not refusal(fleet, {"app/banner": b"hi"})
    fleet.start(returns_as[0], fields={"Group": returns_as[1]})
    assert not refusal(fleet)


def test_a_repair_retries_a_value_once_a_new_release_has_replaced_the_group(fleet: Fleet) -> None:
    """The new release has other fields and names, so nothing links it to the dead canary."""
    worker = fleet.start("worker", fields=dict(WORKER), on_candidate={"Crash": "ZeroDivisionError"})
    assert fleet.until(fleet.begin())["Failed"] == ["worker"]
    worker.is_silent = True
    fleet.start("worker-2", fields={"Group": "NewModel"})
    assert "--repair" in refusal(fleet)
    assert fleet.until(fleet.begin(Repair=True))["State"] == "done"


def test_a_corrected_value_can_start_while_the_last_canary_recovers(fleet: Fleet) -> None:
    """The canary's latest report predates the abort, so it still says that it's failing."""
    fleet.start("web")
    worker = fleet.start("worker", fields=dict(WORKER), on_candidate=FAILING)
    assert fleet.until(fleet.begin())["Failed"] == ["worker"]
    worker.fields |= FAILING
    fleet.advance(1)
    assert "same value" in refusal(fleet)
    assert not refusal(fleet, {"app/size": b"3"})


@pytest.mark.parametrize(
    ("changed", "is_held_back"),
    [("app/banner", True), ("app/db/portal", True), ("app/db/port", False), ("app/db", False)],
)
def test_a_plan_names_the_instances_that_reject_another_key(
    fleet: Fleet, changed: str, is_held_back: bool
) -> None:
    """Instances that don't read the changed key aren't named."""
    fleet.put("base/db/port", b"8O")
    rejected = {"Rejected": {"Index": 1, "Key": "db/port", "Rule": "must be an integer"}}
    fleet.start("web-1", "web-2", prefixes=("base/", "app/"), fields=rejected)
    fleet.start("other", prefixes=("base/",), fields=rejected)
    fleet.start("tolerant")
    held = {"Key": "base/db/port", "Rule": "must be an integer", "Instances": ["web-1", "web-2"]}
    plan = fleet.request({changed: b"1"}, DryRun=True)[1]
    assert plan.get("HeldBack") == ([held] if is_held_back else None)


def test_a_group_that_died_after_promotion_only_blocks_the_same_keys(fleet: Fleet) -> None:
    """A reverted rollout's values are in the history, rather than stored with the rollout."""
    fleet.start("web")
    worker = fleet.start("worker", fields=dict(WORKER))
    id_ = fleet.begin()
    assert fleet.until(id_, "confirming")["State"] == "confirming"
    worker.fields["Crash"] = "ZeroDivisionError"
    rollout = fleet.until(id_)
    assert (rollout["State"], rollout["Failed"], fleet.value()) == ("withdrawn", ["worker"], b"20")
    worker.is_silent = True
    fleet.advance(1)
    assert "same value" in refusal(fleet)
    assert "--repair" in refusal(fleet, {"app/size": b"3"})
    assert not refusal(fleet, {"app/banner": b"hi"})
