"""The planner's rules hold for random sequences of events, in virtual time."""

import logging
from collections.abc import Iterator

import pytest

from kvorum.live.planning.planner import Planner
from kvorum.live.planning.states import TRANSITIONS, State, Trigger
from tests.support.planner.simulation import Simulation


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    """Keep pytest from collecting thousands of expected warnings."""
    logging.disable(logging.WARNING)
    yield
    logging.disable(logging.NOTSET)


def play(seeds: range) -> None:
    """Run the seeds, and describe the first that fails."""
    for seed in seeds:
        simulation = Simulation(seed)
        try:
            simulation.play()
        except Exception as error:
            error.add_note("\n".join([f"seed {seed}:", *simulation.log]))
            raise


def test_a_few_sequences() -> None:
    play(range(50))


def test_a_canary_that_falls_back_after_a_restore_only_rewinds_once() -> None:
    play(range(5813, 5814))


@pytest.mark.gate
def test_the_sequences_take_every_transition(monkeypatch: pytest.MonkeyPatch) -> None:
    """So the table has no row that's unused or untested."""
    taken: set[tuple[State, Trigger]] = set()
    fire = Planner._fire
    monkeypatch.setattr(
        Planner, "_fire", lambda it, trigger: taken.add((it.state, trigger)) or fire(it, trigger)
    )
    play(range(1000))
    assert taken == {(state, trigger) for state, row in TRANSITIONS.items() for trigger in row}


@pytest.mark.slow
def test_many_sequences() -> None:
    play(range(1000, 11_000))
