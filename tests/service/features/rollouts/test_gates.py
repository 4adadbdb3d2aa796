"""Gates, tested with a real web worker, state machine, and rollout driver."""

from typing import Any

import pytest

from service.domain.rollouts import Instance, NewValue, StartRollout
from tests.support.acl_admin import AclAdmin
from tests.support.simulated_fleet import Fleet, Process

STEPS = "/v1/gates/errors?prefix=app/"


def gated(fleet: Fleet, stage: int = 1) -> tuple[str, Process]:
    """Advance a gated rollout to step 1, step 2, or the confirmation period (3)."""
    fleet.start("a", "b", "c")
    gate = fleet.start("errors", fields={"Gate": True})
    id_ = fleet.begin("1", "2", Gates=["errors"], Bake="2s")
    says(gate, id_, Passed=0)
    fleet.advance(30, lambda: fleet.get_rollout(id_)["Step"] + (fleet.value() == b"2") == stage)
    return id_, gate


def says(gate: Process, id_: str, **verdict: Any) -> None:
    """Set the verdict in a gate's reports."""
    gate.fields["Verdicts"] = [{"Rollout": id_, "Output": "9\nerrors", **verdict}]


@pytest.mark.gate
def test_a_passing_gate_is_quoted_and_is_not_counted_as_an_instance(fleet: Fleet) -> None:
    """The gate gets no canary values and is listed separately."""
    found = fleet.until(gated(fleet)[0])
    assert (found["State"], found["Gates"], found["Total"]) == ("done", ["errors"], 3)
    assert found["Reason"] == 'gate errors passed: "9 errors"'
    assert (fleet.listed()["Gates"], list(fleet.states())) == (["errors"], ["a", "b", "c"])
    assert (fleet.canaries(), fleet.listed("prefix=other/")["Gates"]) == ({"a", "b"}, [])


@pytest.mark.parametrize("stage", [1, 2, 3])
def test_a_failing_gate_withdraws_at_once_in_each_stage(fleet: Fleet, stage: int) -> None:
    """The gate gets this stage's instances. A passing replica or a failover can't mask a
    failure.
    """
    id_, gate = gated(fleet, stage)
    says(gate, id_)
    fleet.advance(2)  # the instances load the change
    (step,) = fleet.call("GET", STEPS)[1]
    assert (step["Trying"], step["Others"]) == (list("abc"[:stage]), list("abc"[stage:]))
    assert fleet.call("GET", "/v1/gates/errors?prefix=app/db/") == (200, [])
    fleet.start("errors", fields=dict(gate.fields))
    says(gate, id_, Failed=True)
    fleet.term += 1
    found = fleet.until(id_)
    assert (found["State"], found["Seconds"], fleet.value()) == ("withdrawn", 1, b"20")
    assert found["Reason"] == 'gate errors failed: "9 errors"'


@pytest.mark.gate
@pytest.mark.parametrize("stage", [1, 2, 3])
@pytest.mark.parametrize("lack", ["silence", "goodbye", "data", "rollout"])
def test_a_stage_waits_for_a_pass_after_its_bake_time(fleet: Fleet, stage: int, lack: str) -> None:
    """An earlier pass doesn't count, but a pass from a second gate process does."""
    id_, gate = gated(fleet, stage)
    passing = dict(gate.fields)
    before = fleet.get_rollout(id_)
    gate.is_silent = lack == "silence"
    if lack == "goodbye":
        fleet.stop(gate)
    says(gate, "1", Passed=0) if lack == "rollout" else says(gate, id_)
    fleet.advance(6)
    found = fleet.get_rollout(id_)
    assert (found["State"], found["Step"]) == (before["State"], before["Step"])
    assert found["Waiting"].startswith("gate errors, which ")
    fleet.start("errors", fields=passing)
    assert fleet.until(id_)["State"] == "done"


@pytest.mark.parametrize("stage", [1, 2, 3])
def test_a_gate_does_not_judge_an_instance_that_is_starting(fleet: Fleet, stage: int) -> None:
    """It's neither a canary nor a baseline until its check passes with the change."""
    id_, gate = gated(fleet, stage)
    says(gate, id_)
    for passed, ready in ((None, stage - 1), (0, stage)):
        fleet.processes[stage - 1].fields["Check"] = {"Failing": False, "Passed": passed}
        fleet.advance(2)
        (step,) = fleet.call("GET", STEPS)[1]
        assert (step["Trying"], step["Others"]) == (list("abc"[:ready]), list("abc"[stage:]))


def test_a_rollout_is_refused_unless_its_gate_runs_for_the_whole_prefix(fleet: Fleet) -> None:
    """An ordinary instance with the gate's name doesn't count."""
    fleet.start("errors")
    fleet.start("errors", prefixes=("app/db/",), fields={"Gate": True})
    fleet.stop(fleet.start("errors", fields={"Gate": True}))
    status, problem = fleet.request(Steps=["1"], Gates=["errors"])
    assert (status, problem["type"].endswith("no-gate")) == (409, True)
    for steps, gates in (([], ["errors"]), (["1"], [""]), (["1"], ["a"] * 11)):
        assert fleet.request(Steps=steps, Gates=gates)[0] == 400


def test_a_protected_prefix_adds_its_gates_to_each_rollout(fleet: Fleet) -> None:
    """The state machine rejects a rollout that was planned without them before the rule was set."""
    rule = {"Steps": ["1"], "Bake": "1s", "Gates": ["errors"]}
    assert fleet.call("PUT", "/v1/protection/app/", rule)[0] == 200
    fleet.start("a")
    assert fleet.request(Gates=[])[1]["type"].endswith("no-gate")
    keys = [NewValue(b"size", b"2")]
    chosen = [Instance("a", [])]
    fleet.apply(StartRollout(b"app/", keys, ["1"], 1000, chosen=chosen))
    assert fleet.call("GET", "/v1/rollouts")[1] == {"Rollouts": []}
    fleet.start("errors", "orders", fields={"Gate": True})
    assert fleet.request(Gates=["orders"])[1]["Gates"] == ["errors", "orders"]


def test_a_token_that_may_only_read_cannot_be_a_gate(guarded: Fleet, acl: AclAdmin) -> None:
    """Both gate endpoints require write permission."""
    for policy, status in (("read", 403), ("write", 200)):
        rules = f'key_prefix "app/" {{ policy = "{policy}" }}'
        guarded.token = acl.token(rules, policy)["SecretID"]
        assert guarded.send("errors", Gate=True)[0] == guarded.call("GET", STEPS)[0] == status


@pytest.mark.gate
def test_a_retry_is_told_about_unpassed_gates_until_a_rollout_passes_them(fleet: Fleet) -> None:
    """Later rollouts don't count if they lack the gate, skip it, or are for another prefix."""
    id_, gate = gated(fleet, 3)
    says(gate, id_)
    assert fleet.until(id_)["State"] == "unconfirmed"
    requested: dict[str, bytes | None] = {"app/size": b"2"}

    def named() -> str | None:
        plan = fleet.request(requested, Steps=["1"], DryRun=True)[1]
        assert (plan["Count"], plan.get("Failing", [])) == (0, [])
        return plan.get("Unconfirmed")

    def roll_out(key: str, until: str, **options: Any) -> str:
        requested[key] = b"1"
        later = fleet.begin(keys={key: b"1"}, Bake="2s", **options)
        says(gate, later, Passed=0)
        assert fleet.until(later, until)["State"] == until
        return later

    roll_out("app/ungated", "done")
    assert named() == id_
    skipped = roll_out("app/skipped", "confirming", Gates=["errors"])
    assert fleet.call("POST", f"/v1/rollouts/{skipped}/promote")[1]["State"] == "done"
    assert named() == id_
    roll_out("app/db/host", "done", Gates=["errors"], Prefix="app/db/")
    assert named() == id_
    newer = fleet.begin(keys={"app/kept": b"1", "app/overwritten": b"1"}, Bake="2s")
    fleet.until(newer, "confirming")
    fleet.put("app/overwritten", b"0")
    assert fleet.until(newer)["State"] == "unconfirmed"
    requested["app/kept"] = b"1"
    assert named() == id_
    roll_out("app/gated", "done", Gates=["errors"])
    assert named() == newer
    del requested["app/kept"]
    assert named() is None
