"""Drills, tested with a real web worker, state machine, and rollout driver."""

from typing import Any

import pytest
from msgspec.structs import replace

from service.domain.commands import KvExpiring, KvPut
from service.domain.origin import Origin
from service.domain.rollouts import (
    Blame,
    CanaryRole,
    Instance,
    InstanceRecord,
    NewValue,
    Progress,
    PromoteRollout,
    StartRollout,
    UpdateRollout,
    WriteRollout,
)
from service.features.history import past
from service.features.rollouts import rows
from service.features.rollouts.tasks import read_metrics
from service.features.schemas import rows as schema_rows
from tests.support.simulated_fleet import BAKE_SECONDS, Fleet, Process

ILL = {"Check": {"Failing": True, "Problem": "no pool"}}
RECORD = InstanceRecord(b"other", "b", b"group", b"process", CanaryRole.FIRST, Blame.COUNTS)


def begin(fleet: Fleet, **more: Any) -> str:
    """Start a drill, and return its ID."""
    status, found = fleet.request(Drill=True, **more)
    assert (status, found.get("State")) == (200, "trying"), found
    return str(found["ID"])


def outcome(fleet: Fleet, id_: str) -> tuple[str, str]:
    """Wait for a drill to finish, check its invariants, and return its verdict and cause."""
    found = fleet.until(id_)
    assert (found["State"], fleet.value(), len(fleet.canaries()) <= 1) == ("withdrawn", b"20", True)
    assert not any(fleet.read(read_metrics).values()), "an alert would fire"
    return found["Drill"]["Verdict"], found["Cause"]["Kind"]


@pytest.mark.gate
@pytest.mark.parametrize("failure", ["unhealthy", "rejected"])
def test_a_failed_check_is_a_catch_but_a_rejection_is_not(fleet: Fleet, failure: str) -> None:
    """Both phases survive a failover. After a rejection, the outcome says what wasn't tested."""
    harm = ILL if failure == "unhealthy" else {"Rejects": {"Key": "size", "Rule": "is small"}}
    fleet.start("a", "b", on_candidate=harm)
    assert fleet.request(Drill=True, DryRun=True)[1]["Hurts"] == "a"
    id_ = begin(fleet)
    for _ in range(3):
        fleet.term += 1
        fleet.advance(1)
    verdict = "caught" if failure == "unhealthy" else "inconclusive"
    assert outcome(fleet, id_) == (verdict, "recovered")
    drill = fleet.get_rollout(id_)["Drill"]
    assert (drill["Finding"]["Instance"], drill["Finding"]["Failure"]) == ("a", failure)
    assert drill["Seconds"] is not None
    assert ("passes validation" in str(drill["Advice"])) == (failure == "rejected")


@pytest.mark.gate
@pytest.mark.parametrize("case", ["silence", "ill without the change", "another instance"])
def test_other_failures_prove_nothing(fleet: Fleet, case: str) -> None:
    """They still end the drill."""
    chosen = fleet.start("a", takes_candidates=case != "ill without the change")
    other = fleet.start("b")
    id_ = begin(fleet)
    fleet.advance(2)
    chosen.is_silent = case == "silence"
    (other if case == "another instance" else chosen).fields = ILL
    assert outcome(fleet, id_) == ("inconclusive", "instance-failed")


@pytest.mark.gate
@pytest.mark.parametrize("end", [ILL, {"Crash": "exit code 1"}, {"Goodbye": True}])
def test_no_replacement_stands_in_for_the_instance(fleet: Fleet, end: dict[str, Any]) -> None:
    """A replacement neither receives the change nor counts as a recovery."""
    chosen = fleet.start("a")
    id_ = begin(fleet)
    fleet.advance(2)
    chosen.fields = end
    fleet.send_report(chosen)
    chosen.is_silent = end != ILL
    fleet.start("b")
    assert outcome(fleet, id_) == ("inconclusive", "overdue")


@pytest.mark.gate
def test_a_rejection_due_to_a_crash_is_a_catch(fleet: Fleet) -> None:
    """This is how ``kvorum exec`` reports a program that exits with the change."""
    chosen = fleet.start("a")
    id_ = begin(fleet)
    trial = {"Rollout": id_, "Rejected": {"Rule": "exit code 1"}, "Crashed": True}
    chosen.on_candidate = {"Trial": trial}
    assert outcome(fleet, id_) == ("caught", "recovered")
    assert fleet.get_rollout(id_)["Drill"]["Finding"]["Failure"] == "crashed"


@pytest.mark.parametrize(("healthy_seconds", "verdict"), [(0, "inconclusive"), (3, "caught")])
def test_a_failure_that_only_a_restart_reveals_is_inconclusive(
    fleet: Fleet, healthy_seconds: int, verdict: str
) -> None:
    """A later failure isn't attributed to the restart."""
    chosen = fleet.start("a")
    id_ = begin(fleet)
    chosen.on_candidate = {"Trial": {"Rollout": id_, "Restarted": True}}
    fleet.advance(healthy_seconds)
    chosen.on_candidate |= ILL
    assert outcome(fleet, id_) == (verdict, "recovered")
    advice = str(fleet.get_rollout(id_)["Drill"]["Advice"])
    assert ("Only the restart revealed" in advice) == (verdict == "inconclusive")


@pytest.mark.gate
@pytest.mark.parametrize(
    ("seconds", "expected"),
    [(12, ("caught", "recovered")), (20, ("inconclusive", "control-failed"))],
)
def test_recovery_must_not_outlast_the_start_period(
    fleet: Fleet, seconds: int, expected: tuple[str, str]
) -> None:
    """Otherwise, the health check would have failed after any change."""
    chosen = fleet.start("a", fields={"StartPeriod": 10}, on_candidate=ILL)
    id_ = begin(fleet)
    fleet.advance(2)
    chosen.fields |= ILL
    fleet.advance(seconds)
    del chosen.fields["Check"]
    assert outcome(fleet, id_) == expected
    assert ("--start-period" in str(fleet.get_rollout(id_)["Drill"]["Advice"])) == (seconds == 20)


def test_a_shared_outage_is_inconclusive_even_if_the_canary_fails_first(fleet: Fleet) -> None:
    """The other instance only reports its failure after the finding."""
    fleet.start("a", on_candidate=ILL)
    other = fleet.start("b")
    id_ = begin(fleet)
    fleet.advance(9, lambda: fleet.get_rollout(id_)["Drill"]["Finding"])
    other.fields = ILL
    assert outcome(fleet, id_) == ("inconclusive", "instance-failed")


def judge(fleet: Fleet, gate: Process, trial: dict[str, Any], control: dict[str, Any]) -> bool:
    """Report a gate's verdict for its pending steps, and return whether there were none."""
    steps = fleet.call("GET", "/v1/gates/errors?prefix=app/")[1]
    gate.fields["Verdicts"] = [
        {"Rollout": step["Rollout"], **(control if step["Control"] else trial)}
        for step in steps
        if step["Trying"] == ["a"]
    ]
    return not steps


@pytest.mark.gate
@pytest.mark.parametrize(
    ("trial", "control", "expected"),
    [
        ({"Failed": True}, {"Passed": 0, "Control": True}, ("caught", "recovered")),
        ({"Failed": True}, {"Failed": True, "Control": True}, ("inconclusive", "control-failed")),
        ({"Failed": True}, {"Passed": 0}, ("inconclusive", "overdue")),  # not a control run
        ({"Passed": 0}, {}, ("missed", "unnoticed")),
        ({}, {}, ("inconclusive", "overdue")),
    ],
)
def test_a_gate_must_fail_with_the_change_and_pass_without_it(
    fleet: Fleet, trial: dict[str, Any], control: dict[str, Any], expected: tuple[str, str]
) -> None:
    """The drill inherits the protection rule's gate and bake time, but not its steps."""
    rule = {"Steps": ["2", "100%"], "Bake": f"{BAKE_SECONDS}s", "Gates": ["errors"]}
    assert fleet.call("PUT", "/v1/protection/app/", rule)[0] == 200
    fleet.start("a", "b")
    gate = fleet.start("errors", fields={"Gate": True})
    id_ = begin(fleet, Bake=None)
    fleet.apply(PromoteRollout(int(id_), Origin(reason="this is no emergency")))
    seconds = fleet.advance(200, lambda: judge(fleet, gate, trial, control))
    assert outcome(fleet, id_) == expected
    assert (seconds > BAKE_SECONDS) == (expected[1] != "control-failed")


@pytest.mark.gate
def test_the_nodes_refuse_each_command_that_would_spread_a_drill(fleet: Fleet) -> None:
    """The limits hold even with a faulty leader. A drill can't even clear a TTL."""
    fleet.start("a", "b")
    fleet.apply(KvExpiring(KvPut(b"app/dated", b"1"), 3_600_000))
    id_ = begin(fleet, keys={"app/size": b"2", "app/dated": b"1"})
    before = fleet.get_rollout(id_)
    assert fleet.call("POST", f"/v1/rollouts/{id_}/promote")[1]["type"].endswith("drill-limit")
    for command in (
        PromoteRollout(int(id_)),
        WriteRollout(int(id_), 1, [], 0, fleet.read(schema_rows.checks).version),
        UpdateRollout(int(id_), 0, Progress(1000), [RECORD]),
    ):
        assert b"drill-limit" in fleet.apply(command)
        assert fleet.get_rollout(id_) == before
    assert outcome(fleet, id_) == ("missed", "unnoticed")

    keys = [NewValue(b"dated", b"1"), NewValue(b"size", b"2")]
    start = StartRollout(b"app/", keys, ["1"], chosen=[Instance("b", [])], first=RECORD, drill=True)
    for malformed in (replace(start, steps=[]), replace(start, first=None)):
        fleet.apply(malformed)
        assert (fleet.value(), fleet.read(rows.active)) == (b"20", [])
    fleet.apply(start)
    assert fleet.read(lambda connection: past.current(connection, b"app/dated").expires_ms)


def test_a_withdrawal_after_the_finding_is_inconclusive(fleet: Fleet) -> None:
    """The verdict also requires the instance to recover."""
    fleet.start("a", on_candidate=ILL)
    id_ = begin(fleet)
    fleet.advance(9, lambda: fleet.get_rollout(id_)["Drill"]["Finding"])
    assert fleet.call("POST", f"/v1/rollouts/{id_}/abort")[0] == 200
    assert outcome(fleet, id_) == ("inconclusive", "requested")


@pytest.mark.parametrize("name", ["shop/west", "west"])
def test_a_group_is_chosen_by_its_name_or_its_label(fleet: Fleet, name: str) -> None:
    """The error for an unknown group names the known ones."""
    fleet.start("a", fields={"Group": "shop/east"})
    fleet.start("b", fields={"Group": "shop/west"})
    assert "shop/east" in fleet.request(Drill=True, Group="est")[1]["detail"]
    assert fleet.get_rollout(begin(fleet, Group=name))["Instances"] == ["b"]


@pytest.mark.parametrize("group", [None, "west"])
def test_an_ambiguous_group_is_rejected(fleet: Fleet, group: str | None) -> None:
    """The error lists the running groups that match."""
    fleet.start("a", fields={"Group": "shop/west"})
    fleet.start("b", fields={"Group": "worker/west"})
    fleet.stop(fleet.start("c", fields={"Group": "job/west"}))
    status, problem = fleet.request(Drill=True, Group=group)
    assert (status, problem["groups"]) == (409, ["shop/west", "worker/west"])
    assert problem["detail"].endswith('--group: "shop/west", "worker/west"')


def test_invalid_drill_request_changes_nothing(fleet: Fleet) -> None:
    """A drill never aborts a real rollout either."""
    fleet.start("a", "b")
    options: dict[str, Any] = {"Steps": ["2"], "Confirm": "1s", "Emergency": True, "Repair": True}
    for field, value in options.items():
        assert fleet.request(Drill=True, **{field: value})[0] == 400
    assert fleet.request(Group="app/")[0] == 400
    assert fleet.request({"app/size": b"20"}, Drill=True)[1]["type"].endswith("empty-drill")
    id_ = fleet.begin()
    assert fleet.request({"app/size": b"20", "app/new": b""}, Drill=True)[0] == 409
    assert (fleet.get_rollout(id_)["State"], fleet.value()) == ("trying", b"20")


@pytest.mark.gate
def test_a_backup_keeps_verdicts_and_a_restore_ends_a_drill(fleet: Fleet) -> None:
    """A drill that was active in the snapshot doesn't resume as a drill or as a rollout."""
    fleet.start("a", on_candidate=ILL)
    ended = fleet.until(begin(fleet))["ID"]
    active = begin(fleet)
    archive = fleet.worker.call("GET", "/v1/snapshot?format=kvorum").body
    assert fleet.worker.call("PUT", "/v1/snapshot", archive).status == 200
    assert outcome(fleet, ended) == ("caught", "recovered")
    assert outcome(fleet, active) == ("inconclusive", "restored")
