"""Tests for the lock history checker."""

import pytest

from tests.tools.chaos.record import Step
from tests.tools.chaos.workloads.lock_rules import (
    AssumedHold,
    Attempt,
    Session,
    judge_attempt,
    judge_beliefs,
)


def at(second: float) -> Step:
    """Return a short request at this time."""
    return Step("client", "request", second, second + 0.1)


@pytest.mark.parametrize(
    ("ending", "second", "index", "lock_index", "expected"),
    [
        ("released", 3, 21, 5, ""),
        ("released", 3, 19, 5, "second holder"),
        ("released", 3, 21, 4, "LockIndex 4, not 5"),
        ("released", 0, 21, 5, "sent after it"),
        ("released", 3, 19, None, ""),
        ("released", 3, 21, None, "the lock was free"),
        ("abandoned", 9, 21, 1, "second holder"),
        ("abandoned", 12, 21, 1, "lock delay"),
        ("abandoned", 13, 21, 1, ""),
        ("abandoned", 13, 21, 5, "LockIndex 5, not 1"),
        ("destroyed", 4, 21, 1, "lock delay"),
        ("destroyed", 5, 21, 1, ""),
    ],
)
def test_an_acquisition_that_conflicts_with_the_previous_holder_is_a_violation(
    ending: str, second: float, index: int, lock_index: int | None, expected: str
) -> None:
    """Each case violates exactly one rule. An attempt without a LockIndex was rejected."""
    session = Session("a", "delete", 3, at(0), at(2) if ending == "destroyed" else None)
    released = (20, at(2)) if ending == "released" else None
    holder = Attempt(10, at(1), session, won=True, lock_index=4, released=released)
    attempt = Attempt(index, at(second), session, bool(lock_index), lock_index or 0)
    found = [expected in sentence for sentence, _ in judge_attempt(holder, attempt)]
    assert found == ([True] if expected else [])


@pytest.mark.parametrize(
    ("token", "second", "violations"), [(8, 2, 0), (8, 1, 1), (7, 2, 1), (6, 2, 1)]
)
def test_overlapping_lock_holders_or_non_rising_fencing_tokens_are_violations(
    token: int, second: float, violations: int
) -> None:
    assert (
        len(list(judge_beliefs([AssumedHold(7, at(1)), AssumedHold(token, at(second))])))
        == violations
    )
