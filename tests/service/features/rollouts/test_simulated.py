"""Rollout safety rules, tested against simulated fleets."""

from collections.abc import Callable
from typing import Any

import pytest

from service.domain.rollouts import Failure, FailureKind, GroupState
from service.features.rollouts import wording
from service.features.rollouts.evaluation.fleet import Fleet
from service.features.rollouts.evaluation.groups import Groups, percent_of
from service.features.rollouts.evaluation.instance import TrackedInstance
from service.features.rollouts.evaluation.stages import Stages
from tests.tools.rollouts import error_rates
from tests.tools.rollouts.drills import drills
from tests.tools.rollouts.instances import JOB, Instance
from tests.tools.rollouts.kinds import KINDS, outcomes
from tests.tools.rollouts.main import CONTAINED, PASSES, STOPPED, Guarantee, play
from tests.tools.rollouts.scenario import BREAKS, FAULTS, GATE_TROUBLES, Scenario, draw
from tests.tools.rollouts.world import World

SMALL = [scenario for scenario in map(draw, range(1, 501)) if sum(scenario.groups) <= 25]
FAIL = TrackedInstance.fail
CHECK_PRESENCE = Fleet._check_presence


def chosen(world: World) -> Instance:
    """Return an instance that has the canary values."""
    return next(instance for instance in world.instances if instance.id in world.cluster.chosen)


@pytest.mark.gate
@pytest.mark.slow
def test_rollout_invariants_hold_for_random_fleets() -> None:
    """The only exceptions are due to noise and known limitations."""
    broken = [(promise, *rest) for promise, is_kept, *rest in play(SMALL) if not is_kept]
    assert [result for result in broken if result[0].percent >= PASSES.percent] == []


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in KINDS if KINDS[name].wrong_percent_max < 100])
def test_wrong_outcomes_are_rare_for_each_fleet_kind(name: str) -> None:
    """The sample is small, so the limit is rounded up. ``--kinds`` measures the rates."""
    wrong = [is_wrong for is_wrong, *_ in outcomes(name, range(40))]
    assert sum(wrong) <= percent_of(len(wrong), KINDS[name].wrong_percent_max) < len(wrong)


@pytest.mark.slow
def test_no_drill_writes_or_reaches_a_second_instance() -> None:
    """All verdicts occur. ``--drills`` runs more fleets, and larger ones."""
    results = list(drills(SMALL))
    assert [(scenario, broken) for scenario, _, broken in results if broken] == []
    assert {verdict for _, verdict, _ in results} == {"caught", "missed", "inconclusive"}


def no_first_instance(self: Stages, group: Any) -> None:
    """Disable the rule that a rollout starts with a single canary."""
    self._groups.mark(group.id, GroupState.BAKED)


def only_the_chosen_fail(self: TrackedInstance, *arguments: Any, is_exposed: bool) -> bool:
    """Disable the rule that failures count on every instance, not just canaries."""
    if not self.role:
        self.blame = type(self.blame).NEVER_HEALTHY
    return FAIL(self, *arguments, is_exposed=is_exposed)


def leaving_fails(self: Fleet, instance: TrackedInstance) -> None:
    """Disable the rule that a graceful shutdown isn't a failure."""
    if not instance.processes:
        instance.fail(Failure(FailureKind.SILENT), self._now, is_exposed=True)
    CHECK_PRESENCE(self, instance)


@pytest.mark.gate
@pytest.mark.slow
@pytest.mark.parametrize(
    ("patch", "promise"),
    [
        ((Stages, "_run_first_canary", no_first_instance), CONTAINED),
        ((TrackedInstance, "fail", only_the_chosen_fail), STOPPED),
        ((Fleet, "_check_presence", leaving_fails), PASSES),
        ((Fleet, "_record_crash", lambda *_: None), STOPPED),
    ],
)
def test_simulation_fails_if_a_safety_rule_is_removed(
    monkeypatch: pytest.MonkeyPatch, patch: Any, promise: Guarantee
) -> None:
    """Removing any of the four main rules makes the same fleets violate an invariant."""
    monkeypatch.setattr(*patch)
    assert any(judged == promise and not is_kept for judged, is_kept, *_ in play(SMALL))


@pytest.mark.parametrize("harm", BREAKS)
@pytest.mark.parametrize("restart", [0, 25])
def test_change_that_breaks_a_small_group_is_withdrawn_after_one_instance(
    harm: str, restart: int
) -> None:
    """Time spent restarting doesn't count toward the bake time."""
    world = World(Scenario((8, 3), bake=10, restart=restart, harm=harm, delay=8))
    assert (world.roll_out().state, world.spread) == ("withdrawn", 1)


def test_rollout_is_reverted_if_instances_deployed_after_it_are_unhealthy() -> None:
    world = World(Scenario(steps="1", confirm=300))
    world.after(100, world.deploy, 0)
    world.after(100.001, lambda: [instance.fall_ill("start") for instance in world.instances])
    assert (world.roll_out().state, bool(world.cluster.rollout.written)) == ("withdrawn", True)


@pytest.mark.parametrize("election", [0, 3, 10])
def test_rollout_is_withdrawn_if_it_harms_other_instances(election: int) -> None:
    """They count even if their checks fail before the leader's first evaluation."""
    world = World(Scenario())
    world.after(0.01, world.cluster.lose_leader, election)
    world.after(
        0.01, lambda: [x.fall_ill("starved") for x in world.instances if x != chosen(world)]
    )
    assert (world.roll_out().state, world.cluster.rollout.written) == ("withdrawn", 0)


@pytest.mark.parametrize("is_old", [False, True])
def test_rollout_ends_unconfirmed_if_one_of_25_healthy_instances_dies(is_old: bool) -> None:
    """This doesn't apply if the instance was already unhealthy."""
    world = World(Scenario((25,), steps="1", confirm=300))
    victim = world.instances[-1]
    if is_old:
        victim.fall_ill("old")
    world.cluster.advance(world.cluster.now + 10)
    world.after(100, victim.end, "exit")
    outcome = world.roll_out()
    assert outcome.state == ("done" if is_old else "unconfirmed")
    assert victim.name in wording.reason(outcome.cause or "")


@pytest.mark.parametrize(("at", "state"), [(10, "done"), (100, "unconfirmed")])
def test_most_instances_may_leave_only_without_the_change(at: int, state: str) -> None:
    """After promotion, the change may be what stopped them."""
    world = World(Scenario((10,), steps="1", confirm=300))
    for instance in world.instances[3:]:
        world.after(at, world.remove, instance)
    assert world.roll_out().state == state


def test_restart_of_another_instance_does_not_mask_a_dead_instance() -> None:
    """Only an instance with a new name counts as a replacement."""
    world = World(Scenario((25,), steps="1", confirm=300))
    world.after(100, world.instances[0].end, "exit")
    world.after(110, world.restart, world.instances[1], "goodbye", 5)
    assert world.roll_out().state == "unconfirmed"


def test_trial_instance_stays_chosen_across_a_worker_restart_and_an_election() -> None:
    """The instance hasn't shut down, so it keeps the canary values."""
    world = World(Scenario(workers=1))
    held = []
    world.after(5, lambda: world.restart(chosen(world), "goodbye", 9))
    world.after(9, world.cluster.lose_leader, 1)
    for seconds in (4, 14):
        world.after(seconds, lambda: held.append(world.cluster.chosen))
    assert (world.roll_out().state, held[0]) == ("done", held[1])


def test_rollout_finishes_during_a_slow_rolling_restart_of_the_fleet() -> None:
    """At any given time, some instance has just lost its last worker."""
    world = World(Scenario((50,), steps="1", workers=1))
    world.after(40, world.deploy, 250)
    assert world.roll_out().state == "done"


def test_an_instance_whose_last_check_has_failed_is_not_chosen() -> None:
    """As the first canary, it would abort the rollout with a preexisting failure."""
    world = World(Scenario((1, 1), bake=10))
    counts = []

    def stumble() -> None:
        other = next(instance for instance in world.instances if instance is not chosen(world))
        other.fall_ill("chance", 15)
        world.after(3, other.stall, 12)
        world.after(13, lambda: counts.append(len(world.cluster.chosen)))

    world.after(6, stumble)
    assert (world.roll_out().state, counts) == ("done", [1])


def test_rollout_skips_and_reports_short_lived_instances() -> None:
    """The rollout continues with the other instances."""
    world = World(Scenario())
    for seconds in range(0, 400, 5):
        world.after(seconds, lambda: world.after(20, world.remove, world.add(JOB)))
    outcome = world.roll_out()
    assert (
        outcome.state,
        "exited before the bake time was over" in wording.reason(outcome.cause or ""),
    ) == (
        "done",
        True,
    )


@pytest.mark.gate
@pytest.mark.parametrize(("size", "most"), [(3, 1), (4, 1), (21, 5)])
def test_rollout_survives_a_quarter_of_the_fleet_restarting(size: int, most: int) -> None:
    """This also holds for a new leader that lacks some reports."""
    for seed in range(10):
        world = World(Scenario((size,), "1", bake=10, restart=25, events=FAULTS, seed=seed))
        assert (world.roll_out().state, world.restarts[0]) == ("done", most), seed


@pytest.mark.parametrize(
    "fail",
    [
        lambda world, seconds: chosen(world).fall_ill("chance", seconds),
        lambda world, seconds: world.restart(chosen(world), "exit", seconds),
        lambda world, seconds: world.remove(chosen(world), seconds, "kill"),
    ],
)
@pytest.mark.parametrize(
    ("size", "at", "seconds", "state"),
    [
        (4, 50, 40, "done"),
        (4, 50, 200, "withdrawn"),
        (4, 9, 40, "withdrawn"),
        (1, 50, 40, "withdrawn"),
    ],
)
def test_a_single_failure_pauses_the_rollout(
    fail: Callable[[World, int], None], size: int, at: int, seconds: int, state: str
) -> None:
    """There's no pause before the first canary has baked, or in a single-instance fleet."""
    world = World(Scenario((size,)))
    world.after(at, fail, world, seconds)
    assert world.roll_out().state == state


@pytest.mark.parametrize(
    ("places", "state"), [((0, 4), "done"), ((0, 1), "withdrawn"), ((0, 4, 8), "withdrawn")]
)
def test_isolated_failures_are_evaluated_per_group(places: tuple[int, ...], state: str) -> None:
    """Single failures in two groups only pause the rollout."""
    world = World(Scenario((4, 4, 4), steps="1", confirm=300))
    for place in places:
        world.after(150, world.instances[place].fall_ill, "chance", 15)
    assert world.roll_out().state == state


def test_the_replacement_of_a_crashed_instance_must_be_healthy_with_the_change() -> None:
    """Being healthy with the old values doesn't prove that the crash was a fluke."""
    world = World(Scenario(bake=20, confirm=10, steps="1,1", harm="renaming loop", delay=35))
    assert (world.roll_out().state, world.cluster.rollout.written) == ("withdrawn", 0)


@pytest.mark.parametrize("harm", BREAKS)
@pytest.mark.parametrize("retry", [5, 300])
def test_bad_change_is_withdrawn_again_when_it_is_rolled_out_a_second_time(
    harm: str, retry: int
) -> None:
    """Failures from the first attempt aren't excused as preexisting."""
    world = World(Scenario((10,), "1", 10, harm=harm, victims=0.3, retry=retry))
    assert world.roll_out().state == "withdrawn"
    world.repair()
    assert world.roll_out().state == "withdrawn"


@pytest.mark.parametrize("steps", ["1", "1,100%"])
def test_an_old_failure_does_not_excuse_the_rejection_of_a_change(steps: str) -> None:
    """The first canary accepts the change. The others reject it in a step or after promotion."""
    world = World(Scenario(steps=steps))
    for instance in world.instances[1:]:
        instance.fall_ill("outage", 20)
        instance.rejects = True
    world.cluster.advance(world.cluster.now + 100)
    assert world.roll_out().state == "withdrawn"


@pytest.mark.slow
def test_skipping_many_groups_takes_linear_work(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each host is its own group, and all of them shut down before any has baked."""
    world = World(Scenario((1,) * 500))
    scans = []
    scan = Groups.in_state
    monkeypatch.setattr(Groups, "in_state", lambda *given: (scans.append(1), scan(*given))[1])
    for instance in world.instances:
        world.after(10, world.remove, instance)
    assert world.roll_out().state == "withdrawn"
    assert len(scans) < 500


@pytest.mark.parametrize("gate", GATE_TROUBLES)
@pytest.mark.parametrize("is_late", [False, True])
def test_a_gate_that_does_not_pass_ends_the_rollout(gate: str, is_late: bool) -> None:
    """After promotion, only an explicit failure reverts the keys."""
    world = World(Scenario((8, 3), events=FAULTS, gate=gate, needs_write=is_late))
    outcome = world.roll_out()
    assert outcome.state == ("unconfirmed" if is_late and gate != "fails" else "withdrawn")
    assert (
        "gate gate" in wording.reason(outcome.cause or ""),
        bool(world.cluster.rollout.written),
    ) == (True, is_late)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        "good",
        "bad",
        "good-with-faults",
        "bad-with-faults",
        "bursty-on-1",
        "bursty-with-assets-on-1",
        "all-500-on-1",
        "all-403-on-1",
        "all-403-with-assets-on-1",
        "all-hang-on-1",
    ],
)
def test_error_rates_abort_bad_changes_but_not_good_ones(name: str) -> None:
    """This is a sample of ``python -m tests.tools rollouts --count 1000 --error-rates``."""
    case = error_rates.CASES[name]
    seeds = range(1, 1 + 100)
    aborted = error_rates.aborted_seeds(case.scenario, seeds)
    assert case.allows(len(aborted), len(seeds)), f"aborted the seeds {aborted} of {seeds}"
