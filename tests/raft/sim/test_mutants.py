"""The checkers see: planted faults are found."""

import pytest

from raft.testing.sim.runner import main
from raft.testing.sim.world import ScheduleFailed, World
from tests.tools.mutants.core import MUTANTS, Mutant, hunt

pytestmark = pytest.mark.slow

LIMIT = 60
RARE = {"longest log"}
"""Found within the 10,000 schedules that the targets allow, but not within seconds: ``python -m
tests.tools mutants-core`` hunts these too.
"""

FIRST_SEEDS = {
    "vote unwritten": 3,
    "own sync": 10,
    "early reads": 3,
    "early change": 3,
    "change stays": 21,
    "union": 3,
    "learners count": 6,
    "install in two": 16,
    "appends blindly": 17,
    "applied on arrival": 45,
    "half a quorum": 3,
    "label too new": 4,
    "late ticks caught up": 100,
    "lease after a transfer": 244,
    "lease before a commit": 41,
    "lease from the answers": 8,
    "lease without margin": 21,
    "leaves early": 3,
    "old acknowledgements": 13,
    "old snapshots": 29,
    "old votes": 61,
    "older copy": 5,
    "terms used again": 33,
    "truncates always": 3,
    "two changes": 6,
    "vote forgotten": 5,
    "votes after a start": 27,
    "votes twice": 5,
}
"""The first seed to try for faults that few schedules show. Other seeds follow.

After a change of the simulator, ``python -m tests.tools mutants-core`` prints seeds for this table.
"""

QUICK = [mutant for mutant in MUTANTS if mutant.name not in RARE]


@pytest.mark.parametrize("mutant", QUICK, ids=lambda mutant: mutant.name)
def test_the_simulator_finds_each_mutant(mutant: Mutant) -> None:
    """A core with a planted fault fails within a few schedules."""
    verdict = hunt(mutant, limit=LIMIT, start=FIRST_SEEDS.get(mutant.name, 1))
    assert verdict.rule, f"{mutant.name} survived {verdict.schedules} schedules: {mutant.fault}"


def test_a_failed_schedule_prints_its_replay_command() -> None:
    """What a failing schedule raises names the rule, shows the last steps and gives the command
    that replays it.
    """
    mutant = next(mutant for mutant in MUTANTS if mutant.name == "early replies")
    with mutant.planted(), pytest.raises(ScheduleFailed) as caught:
        World(1).run()
    assert caught.value.rule == "durability"
    assert "replay: python -m raft.testing.sim --seed 1" in str(caught.value)
    assert str(caught.value).count("\n") > 20


def test_the_command_fails_with_a_violation(capsys: pytest.CaptureFixture[str]) -> None:
    """The exit status is 1 when a schedule failed, and the seeds are listed."""
    mutant = next(mutant for mutant in MUTANTS if mutant.name == "early replies")
    with mutant.planted():
        assert main(["--start", "1", "--count", "2"]) == 1
    assert "failed: python -m raft.testing.sim --seed 1" in capsys.readouterr().out


def test_the_core_works_again_after_a_mutant_is_removed() -> None:
    """The core is whole again after a hunt."""
    with MUTANTS[0].planted():
        pass
    assert World(1).run().committed > 0
