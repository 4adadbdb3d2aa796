"""Tests that the simulator detects injected bugs."""

import pytest

from raft.testing.sim.runner import main
from tests.tools.mutants.core import MUTANTS, Mutant, hunt

pytestmark = pytest.mark.slow

LIMIT = 60
FIRST_SEEDS = {
    "longest log": 197,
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
    "outdated quorum": 31,
    "terms used again": 33,
    "truncates always": 3,
    "two changes": 6,
    "vote forgotten": 5,
    "votes after a start": 27,
    "votes twice": 5,
}
"""Starting seeds for bugs that only a few schedules expose.

After changing the simulator, run ``python -m tests.tools mutants-core`` to find new seeds.
"""


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_the_simulator_finds_each_mutant(mutant: Mutant) -> None:
    verdict = hunt(mutant, limit=LIMIT, start=FIRST_SEEDS.get(mutant.name, 1))
    assert verdict.rule, f"{mutant.name} survived {verdict.schedules} schedules: {mutant.fault}"


def test_a_violation_fails_the_command_and_prints_how_to_replay_it(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with next(mutant for mutant in MUTANTS if mutant.name == "early replies").planted():
        assert main(["--start", "1", "--count", "1"]) == 1
    output = capsys.readouterr().out
    assert "durability" in output
    assert output.count("\n") > 20
    assert "replay: python -m raft.testing.sim --seed 1" in output
