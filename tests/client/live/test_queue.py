"""When a process in the queue claims a turn, and when it stops waiting."""

import pytest

from kvorum.live.planning.queue import FAILOVER_SECONDS, UNREACHABLE_SECONDS, Place


def answered(*answers: int | None) -> Place:
    """Return a place that has had these answers, one per second."""
    place = Place(60, 0, goes_first=False)
    for now, ahead in enumerate(answers):
        place.record(ahead, 0, now)
    return place


@pytest.mark.parametrize(
    ("answers", "turn", "is_granted"),
    [
        ([0], "claiming", False),
        ([0, 0], "claiming", True),
        ([0, 1], "waiting", False),  # another process claimed the turn too
        ([0, None, 0], "claiming", False),
        ([0, 1, 0, 0], "claiming", True),
    ],
)
def test_a_turn_takes_two_answers_in_a_row(
    answers: list[int | None], turn: str, *, is_granted: bool
) -> None:
    request = answered(*answers).request
    assert (request.turn, request.is_granted) == (turn, is_granted)


@pytest.mark.parametrize(
    ("answers", "seconds"), [([None], UNREACHABLE_SECONDS), ([2], 120), ([1, 3, 2, None], 180)]
)
def test_the_wait_is_limited_by_the_worst_place(answers: list[int | None], seconds: float) -> None:
    assert answered(*answers).deadline == seconds


@pytest.mark.parametrize(("ahead", "unreachable"), [(None, 0), (0, 1)])
def test_an_empty_queue_is_not_trusted_just_after_a_node_fails(
    ahead: int | None, unreachable: int
) -> None:
    """The process that has the turn may have been reporting to that node."""
    place = answered(1)
    place.record(ahead, unreachable, 10)
    place.record(0, unreachable, 9 + FAILOVER_SECONDS)
    assert place.request.turn == "waiting"
    place.record(0, unreachable, 10 + FAILOVER_SECONDS)
    assert place.request.turn == "claiming"


def test_a_node_that_stays_down_delays_nobody() -> None:
    place = answered()
    for ahead in 1, 0, 0:
        place.record(ahead, 1, 0)
    assert place.is_granted
