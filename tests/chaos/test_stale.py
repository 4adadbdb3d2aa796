"""The check for stale reads, without a cluster."""

import pytest

from tests.tools.chaos.connection import Answer, Outcome
from tests.tools.chaos.record import Step
from tests.tools.chaos.run import Run
from tests.tools.chaos.workloads.stale import KEY_PATH, Stale


@pytest.mark.parametrize(
    ("outcome", "status", "body", "violations"),
    [
        (Outcome.ANSWERED, 200, b'["chaos/stale/permanent"]', 0),
        (Outcome.REJECTED, 500, b"No cluster leader", 0),
        (Outcome.ANSWERED, 404, b"", 1),
        (Outcome.ANSWERED, 200, b"[]", 1),
    ],
)
def test_a_stale_read_may_fail_but_not_omit_the_key(
    outcome: Outcome, status: int, body: bytes, violations: int
) -> None:
    """An empty listing counts the same as a 404."""
    run = Run({}, seed=1)
    answer = Answer("reader", "node1", 2, 3, outcome, status, body=body)
    Stale(run).judge(KEY_PATH, answer, Step("reader", "GET returned the key", 0, 1))
    assert len(run.record.violations) == violations
