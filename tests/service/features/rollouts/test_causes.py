"""Rollouts report their stage and cause in structured fields. Messages are for display only."""

import ast
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from service.domain import codec
from service.domain.rollouts import (
    Cause,
    CauseKind,
    GroupRecord,
    GroupState,
    Names,
    Remarks,
    StartRollout,
)
from service.features.rollouts import documents, evaluation, plan, recording, wording
from service.features.rollouts.evaluation.evaluator import Decision
from tests.support import nonsense
from tests.support.api_worker import Worker
from tests.support.simulated_fleet import Fleet

FAILING = {"Check": {"Failing": True, "Problem": "no pool"}}
ROLLOUT = plan.started(StartRollout(b"app/", [], ["1"], 1_000), 7, 0, 1)


def facts(rollout: Any) -> dict[str, str]:
    """Return the machine-readable fields that are set in a rollout's cause."""
    return {
        name: value
        for name, value in rollout["Cause"].items()
        if value and name not in ("Title", "Advice")
    }


@pytest.mark.gate
def test_a_good_rollout_names_each_of_its_stages(fleet: Fleet) -> None:
    """Applications that need a restart go through all four stages."""
    fleet.start("a", "b", "c", fields={"Restarts": True})
    id_ = fleet.begin("1", "2", Bake="2s")
    stages = []

    def has_ended() -> bool:
        rollout = fleet.get_rollout(id_)
        stages.append(rollout["Stage"])
        return rollout["Cause"] is not None

    fleet.advance(60, has_ended)
    assert list(dict.fromkeys(stages)) == ["first-instances", "steps", "batches", "confirmation"]
    assert facts(fleet.get_rollout(id_)) == {"Kind": "confirmed"}


@pytest.mark.parametrize(
    ("report", "failure"),
    [
        (FAILING, "unhealthy"),
        ({"Rejects": {"Rule": "no pool"}}, "rejected"),
        ({"Crash": "no pool"}, "crashed"),
    ],
)
def test_the_cause_names_the_failing_instance(guarded: Fleet, report: Any, failure: str) -> None:
    """The history records the cause's kind and the rollout ID."""
    guarded.start("a", "b", on_candidate=report)
    rollout = guarded.until(id_ := guarded.begin())
    assert facts(rollout) == {
        "Kind": "instance-failed",
        "Instance": "a",
        "Failure": failure,
        "Detail": "no pool",
        "Actor": rollout["Actor"],
    }
    change = guarded.call("GET", "/v1/changes?prefix=app/")[1]["changes"][0]
    assert change["Summary"] == f"rollout {id_} was aborted: an instance failed"


@pytest.mark.gate
@pytest.mark.parametrize("kind", ["gate-failed", "overdue"])
def test_the_cause_names_the_gate(fleet: Fleet, kind: str) -> None:
    """The gate fails, or never has enough data."""
    fleet.start("a")
    gate = fleet.start("errors", fields={"Gate": True})
    id_ = fleet.begin(Gates=["errors"])
    gate.fields["Verdicts"] = [{"Rollout": id_, "Output": "9", "Failed": kind == "gate-failed"}]
    assert facts(fleet.until(id_)) == {"Kind": kind, "Gate": "errors", "Detail": "9"}


def play_four_ends(fleet: Fleet) -> list[Any]:
    """Run four rollouts: one fails, one is reverted, one succeeds, and one is superseded."""
    process = fleet.start("a")
    ended = []
    for process.on_candidate, process.on_written in ((FAILING, {}), ({}, FAILING), ({}, {})):
        ended.append(fleet.until(fleet.begin(Bake="2s")))
        fleet.advance(2)
    id_ = fleet.begin(keys={"app/size": b"3"})
    fleet.put("app/size", b"4")
    return [*ended, fleet.until(id_)]


@pytest.mark.gate
def test_nonsense_in_the_wording_changes_no_decision_and_no_digest(
    make_worker: Callable[[], Worker], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the messages in responses differ."""
    monkeypatch.setattr(time, "time", lambda: 1_800_000_000)
    monkeypatch.setattr(time, "time_ns", lambda: 1_800_000_000 * 10**9)
    usual = Fleet(make_worker())
    expected = play_four_ends(usual)
    with nonsense.in_this_process():
        garbled = Fleet(make_worker())
        found = play_four_ends(garbled)
    assert [rollout["State"] for rollout in found] == [
        "withdrawn",
        "withdrawn",
        "done",
        "withdrawn",
    ]
    assert all(new["Summary"] != old["Summary"] for new, old in zip(found, expected, strict=True))
    assert garbled.proposed == usual.proposed
    assert garbled.worker.agent.machine.digest() == usual.worker.agent.machine.digest()


@pytest.mark.parametrize("kind", CauseKind)
def test_a_cause_without_its_arguments_can_be_shown(kind: CauseKind) -> None:
    """A crafted snapshot can contain such a cause."""
    assert facts(documents.describe(ROLLOUT.ended("withdrawn", Cause(kind), 0))) == {"Kind": kind}


def test_the_end_of_a_rollout_is_small_whatever_the_clients_report() -> None:
    """Long group lists and keys are truncated."""
    skipped = (GroupRecord(b"", "g" * 256, GroupState.LATE),) * 5_000
    cause = Cause(CauseKind.CONFIRMED, remarks=Remarks(skipped, unread=Names(("k" * 100_000,))))
    command = recording.end_command(ROLLOUT, Decision("done", cause))
    assert len(codec.encode(command)) < 10_000
    assert wording.reason(command.reason).endswith("skipped 4,980 more groups")


def test_only_its_own_module_assigns_to_the_fields_of_an_instance() -> None:
    """The other evaluation modules only assign to attributes of ``self``."""
    foreign = [
        f"{path.name}: {ast.unparse(node)}"
        for path in Path(evaluation.__file__).parent.glob("*.py")
        if path.name != "instance.py"
        for node in ast.walk(ast.parse(path.read_bytes()))
        if isinstance(node, ast.Attribute) and not isinstance(node.ctx, ast.Load)
        if ast.unparse(node.value) != "self"
    ]
    assert foreign == []
