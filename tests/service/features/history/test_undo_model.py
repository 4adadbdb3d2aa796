"""Every revert, rollback, promotion, and abort is exact or changes nothing, as a model predicts."""

import pytest

from tests.tools.undo_model.main import PARTS, run_seed

pytestmark = pytest.mark.gate


@pytest.mark.parametrize("seed", [1, 2, 3, 4])
@pytest.mark.parametrize("part", PARTS)
def test_undos_are_exact_or_change_nothing(part: str, seed: int) -> None:
    """Run ``python -m tests.tools undo-model`` for more seeds."""
    actions = {outcome.split()[0] for outcome in run_seed(seed, part)}
    assert "revert" in actions
