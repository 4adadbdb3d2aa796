"""The growth benchmark's inputs, verdicts, and rows."""

from random import Random

import pytest

from benchmarks.growth.inputs import SHAPES
from benchmarks.growth.main import measure, summarize
from benchmarks.growth.meter import Cost
from benchmarks.growth.rows import ROWS
from kvorum.formats.values import to_keys


@pytest.mark.parametrize("shape", SHAPES)
def test_input_has_the_requested_size_and_depends_only_on_the_seed(shape: str) -> None:
    first, again, other = (dict(to_keys(SHAPES[shape](Random(seed), 400))) for seed in (1, 1, 2))
    assert len(first) == 400
    assert first == again != other


@pytest.mark.parametrize(
    ("seconds", "memory", "is_steep"),
    [
        ((0, 0.3, 3), (50, 60, 200), False),
        ((0.2, 0.3, 6), (50, 60, 200), True),
        ((0.2, 0.3, 3), (50, 60, 1_000), True),
    ],
)
def test_row_fails_if_either_cost_grows_too_fast(
    seconds: tuple[float, ...], memory: tuple[float, ...], is_steep: bool
) -> None:
    costs = [
        Cost(client_seconds=used, node_mib=mib) for used, mib in zip(seconds, memory, strict=True)
    ]
    assert summarize(costs)[1] is is_steep


@pytest.mark.processes
@pytest.mark.parametrize("name", ROWS)
def test_row_runs_at_its_usual_size(name: str) -> None:
    (cost,) = measure(ROWS[name], "records", seed=1, factors=(1,))
    assert cost.node_mib > 0
    assert (cost.client_mib > 0) is not name.startswith("http-")
