"""Tests for comparing replica states when some nodes don't respond."""

import json
from pathlib import Path

import pytest

from tests.tools.chaos.connection import Answer, Outcome
from tests.tools.chaos.run import NothingChecked, Run
from tests.tools.chaos.workloads.equal import BROKEN, OUTVOTED, Equal, check_logs


@pytest.mark.parametrize(("digest", "violations"), [("a", 0), ("b", 1)])
def test_the_state_comparison_ignores_a_node_that_returns_no_digest(
    digest: str, violations: int
) -> None:
    """A partitioned node neither causes a violation nor hides one."""
    done = [
        {"name": "node", "stage": "done", "keys": 1, "sha256": sha256} for sha256 in ("a", digest)
    ]
    body = json.dumps({"index": 7, "nodes": [*done, {"stage": "unreachable", "sha256": ""}]})
    run = Run({}, 0)
    Equal(run).judge(Answer("equal", "node", 0, 1, Outcome.ANSWERED, 200, {}, body.encode()))
    assert (len(run.record.violations), run.record.checked) == (violations, {"EQUAL": 2})


@pytest.mark.parametrize("line", [f"ERROR {OUTVOTED} 7", f"ERROR {BROKEN}judge failed"])
def test_an_outvoted_node_fails_the_run(tmp_path: Path, line: str) -> None:
    """So does a node that has stopped judging itself."""
    record = Run({"node1": "", "node2": ""}, 0).record
    (tmp_path / "node1.log").write_text("all replicas match\n")
    (tmp_path / "node2.log").write_text(f"ready\n{line}\n{line}\nall replicas match\n")
    check_logs(record, tmp_path)
    assert [it.sentence for it in record.violations] == [f"The log of node2 says: {line}"]


def test_a_run_with_too_few_comparisons_does_not_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    """The final comparison doesn't count, and neither does one with a single digest."""
    run = Run({}, 0)
    run.record.seconds = 180
    workload = Equal(run)

    def answer(count: int) -> Answer:
        body = json.dumps({"nodes": [{"stage": "done", "sha256": "a"}] * count}).encode()
        return Answer("equal", "node", 0, 1, Outcome.ANSWERED, 200, {}, body)

    monkeypatch.setattr(workload, "_digests", lambda: answer(3))
    workload.judge(answer(1))
    with pytest.raises(NothingChecked, match="only 0"):
        workload.check()
