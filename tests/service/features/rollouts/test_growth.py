"""A rollout's cost grows linearly with the number of instances."""

import cProfile

import pytest

from service.features.instances.model import CanaryStatus, Process, Report
from service.features.instances.states import LatestReport
from service.features.rollouts import rows
from service.features.rollouts.evaluation.evaluator import Evaluator
from service.features.rollouts.evaluation.fleet import FleetSnapshot, RolloutContext
from service.features.rollouts.recording import Recorder
from tests.support.simulated_fleet import BAKE_SECONDS, Fleet


def calls_of_trial(rollout: rows.Rollout, count: int, group_size: int) -> int:
    """Count the leader's function calls until all steps and batches have passed."""
    recorder = Recorder(Evaluator(rollout, {}, RolloutContext("c1", 0), 0), {}, 0)
    profile = cProfile.Profile()
    decision = None
    now = 0
    while decision is None:
        chosen = {canary.name for canary in recorder.canaries()}
        seen = {}
        for number in range(count):
            name = f"web-{number}"
            group = str(number // group_size)
            trial = CanaryStatus(str(rollout.id)) if name in chosen else None
            report = Report(name, ("app/",), now, trial=trial, group=group, restarts=True)
            seen[name.encode()] = LatestReport(Process("", name, "", now, now, report), 0, 0)
        with profile:
            decision = recorder.evaluator.evaluate(rollout, FleetSnapshot(now, seen))
            list(recorder.updates(rollout, 100_000, unread=[]))
        now += BAKE_SECONDS
    assert decision.state == rows.CONFIRMING
    return sum(entry.callcount for entry in profile.getstats())


@pytest.mark.gate
@pytest.mark.parametrize("group_size", [1, 4, 1_000])
def test_ten_times_the_instances_take_ten_times_the_calls(fleet: Fleet, group_size: int) -> None:
    """This covers both a single group and one group per host."""
    fleet.start("web-0")
    fleet.begin("1", "50%")
    (rollout,) = fleet.read(rows.active)
    few, many = (calls_of_trial(rollout, count, group_size) for count in (32, 320))
    assert many < 11 * few
