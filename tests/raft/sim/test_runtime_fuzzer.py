"""Tests that the Raft runtime passes its fuzzer, and that the fuzzer detects injected bugs."""

import os
import subprocess
import sys

import pytest

from raft.core import follower, leader
from raft.core.state import State
from raft.runtime.applier import Applied
from raft.runtime.proposals import _AppendedBatch
from raft.runtime.tracing import Tracer
from raft.testing.sim.trace import Trace, Violation
from tests.tools.__main__ import TOP
from tests.tools.fuzz_runtime.main import main
from tests.tools.fuzz_runtime.run import run_seed
from tests.tools.mutants import forwarding_faults

pytestmark = [pytest.mark.gate, pytest.mark.slow]

SEEDS_MAX = 60

_tick = follower.tick
_is_lost = _AppendedBatch.is_lost


def campaign_during_the_lease(state: State) -> None:
    """Campaign as soon as the leader seems dead, even though its lease may still be valid."""
    promised_until, state.promised_until = state.promised_until, 0
    _tick(state)
    state.promised_until = promised_until


def lose_pending_batches(batch: _AppendedBatch, applied: Applied) -> bool:
    """Consider a batch lost once an earlier entry from its own term is applied."""
    last = applied.entries[-1]
    return _is_lost(batch, applied) or (last.index < batch.first_index and last.term == batch.term)


BUGS = {
    "campaigns during the lease": (follower, "tick", campaign_during_the_lease),
    "appends a stale batch": (leader, "on_propose", forwarding_faults.append_in_any_term),
    "appends a canceled batch": (leader, "on_cancel", forwarding_faults.forget_cancellations),
    "resends after a snapshot": (Tracer, "scan", forwarding_faults.overlook_snapshots),
    "resends a pending batch": (_AppendedBatch, "is_lost", lose_pending_batches),
}


def first_violation(seeds: range) -> Violation | None:
    """Run seeds until one fails, and return its violation."""
    for seed in seeds:
        sys.stdout.write(f"seed {seed}\n")
        try:
            run_seed(seed)
        except Violation as violation:
            return violation
    return None


@pytest.mark.parametrize("seed", range(4, 9))
def test_the_runtime_stays_safe_and_recovers(seed: int) -> None:
    counts = run_seed(seed)
    assert min(counts["faults"], counts["reads"], counts["acknowledged writes"]) > 5


def test_a_seed_replays_exactly_in_another_process() -> None:
    """The run includes crashes and snapshots, and the second process has another hash seed."""
    steps: list[str] = []
    run_seed(6, Trace(echo=steps.append))
    lines = subprocess.check_output(
        [sys.executable, "-m", "tests.tools", "fuzz-runtime", "--start=6", "--count=1", "--trace"],
        cwd=TOP,
        env={**os.environ, "PYTHONHASHSEED": "4242"},
        text=True,
    ).splitlines()
    assert len(steps) > 1_000
    assert lines[1:-2] == steps


@pytest.mark.parametrize(
    ("bug", "rule", "start"),
    [
        ("campaigns during the lease", "linearizable reads", 1),
        ("appends a stale batch", "at most once", 2),
        ("appends a canceled batch", "at most once", 2),
        ("resends after a snapshot", "at most once", 13),
        ("resends a pending batch", "at most once", 1),
    ],
)
def test_the_fuzzer_finds_each_bug(
    monkeypatch: pytest.MonkeyPatch, bug: str, rule: str, start: int
) -> None:
    """To save time, each search starts at a seed that has exposed the bug before."""
    monkeypatch.setattr(*BUGS[bug])
    violation = first_violation(range(start, start + SEEDS_MAX))
    assert violation is not None, f"the bug survived {SEEDS_MAX} seeds"
    assert violation.rule == rule


def test_a_violation_fails_the_command_and_prints_how_to_replay_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(_AppendedBatch, "is_lost", lambda *_: True)
    assert main(["--start", "1", "--count", "1"]) == 1
    output = capsys.readouterr().out
    assert "at most once" in output
    assert "replay: python -m tests.tools fuzz-runtime --start 1 --count 1 --trace" in output


def test_parallel_jobs_work_with_a_fork_server() -> None:
    """Since Python 3.14, pool workers are children of a fork server instead of the command."""
    program = (
        "import multiprocessing\n"
        "from tests.tools.fuzz_runtime.main import main\n"
        "multiprocessing.set_start_method('forkserver')\n"
        "main(['--start=1', '--count=1', '--jobs=2'])\n"
    )
    output = subprocess.check_output([sys.executable, "-c", program], cwd=TOP, text=True)
    assert "1 passed, 0 failed" in output
