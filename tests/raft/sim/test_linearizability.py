"""Tests for the linearizability checker."""

import random
from collections.abc import Iterator
from itertools import permutations
from math import inf

import pytest
from hypothesis import given, settings
from hypothesis import strategies as some

from raft.testing.linearizability import Anomaly, History, Kind, Operation, anomalies

pytestmark = pytest.mark.slow


def write(value: str | None, called: float, returned: float = inf, key: str = "k") -> Operation:
    return Operation("w", key, Kind.WRITE, value, called, returned)


def read(value: str | None, called: float, returned: float, key: str = "k") -> Operation:
    """Build a completed read."""
    return Operation("r", key, Kind.READ, value, called, returned)


RIGHT = {
    "nothing": [],
    "in turn": [
        read(None, 0, 1),
        write("a", 2, 3),
        read("a", 4, 5),
        write("b", 6, 7),
        read("b", 8, 9),
    ],
    "a write that is seen before it is acknowledged": [
        write("a", 0, 9),
        read("a", 1, 2),
        read("a", 3, 4),
    ],
    "a write that is not seen until it is acknowledged": [
        write("a", 0, 9),
        read(None, 1, 2),
        read("a", 3, 4),
        read("a", 10, 11),
    ],
    "two writes at once, the one called later first": [
        write("a", 0, 9),
        write("b", 1, 8),
        read("b", 2, 3),
        read("a", 4, 5),
        read("a", 10, 11),
    ],
    "a deletion": [write("a", 0, 1), write(None, 2, 3), read(None, 4, 5)],
    "touching intervals count as concurrent": [write("a", 0, 1), write("b", 1, 2), read("a", 3, 4)],
    "an unknown write that never happened": [
        write("a", 0, 1),
        write("b", 2),
        read("a", 3, 4),
        read("a", 5, 6),
    ],
    "an unknown write that happened at once": [
        write("b", 0),
        read("b", 1, 2),
        write("a", 3, 4),
        read("a", 5, 6),
    ],
    "an unknown write that happened late": [
        write("b", 0),
        write("a", 1, 2),
        read("a", 3, 4),
        read("b", 5, 6),
        read("b", 7, 8),
    ],
    "two unknown writes of one value": [
        write("b", 0),
        write("b", 1),
        write("a", 2, 3),
        read("b", 4, 5),
        write("c", 6, 7),
        read("b", 8, 9),
    ],
    "keys apart": [write("a", 0, 1, key="x"), read(None, 2, 3, key="y")],
}
WRONG = {
    "a lost write": [write("a", 0, 1), read(None, 2, 3)],
    "a stale read": [write("a", 0, 1), write("b", 2, 3), read("a", 4, 5)],
    "a value that nobody wrote": [write("a", 0, 1), read("x", 2, 3)],
    "a value from the future": [read("a", 0, 1), write("a", 2, 3)],
    "new, then old again": [write("a", 0, 1), write("b", 2, 9), read("b", 3, 4), read("a", 5, 6)],
    "two readers that see two writes in different orders": [
        write("a", 0, 1),
        write("b", 0, 1),
        read("a", 2, 3),
        read("b", 4, 5),
        read("a", 6, 7),
    ],
    "a deleted key that comes back": [write("a", 0, 1), write(None, 2, 3), read("a", 4, 5)],
    "an unknown write that was seen and is gone": [
        write("a", 0, 1),
        write("b", 2),
        read("b", 3, 4),
        read("a", 5, 6),
    ],
    "an unknown write that happened before it was called": [read("b", 0, 1), write("b", 2)],
    "an unknown write that happened twice": [
        write("b", 0),
        read("b", 1, 2),
        write("a", 3, 4),
        read("b", 5, 6),
    ],
    "one key of two": [
        write("a", 0, 1, key="x"),
        read("a", 2, 3, key="x"),
        write("a", 0, 1),
        read(None, 2, 3),
    ],
}


@pytest.mark.parametrize("name", RIGHT)
def test_linearizable_histories_pass(name: str) -> None:
    assert anomalies(RIGHT[name]) == []


@pytest.mark.parametrize("name", WRONG)
def test_non_linearizable_histories_are_reported(name: str) -> None:
    assert [anomaly.key for anomaly in anomalies(WRONG[name])] == ["k"]


def test_a_first_read_must_return_the_initial_value() -> None:
    assert anomalies([read("a", 0, 1)], initial="a") == []
    assert len(anomalies([read(None, 0, 1)], initial="a")) == 1


def test_an_anomaly_names_the_key_and_the_offending_operation() -> None:
    [anomaly] = anomalies(WRONG["a stale read"])
    assert anomaly == Anomaly("k", 2, "b", (read("a", 4, 5),))
    assert (
        str(anomaly) == "k is not linearizable: after 2 operations it holds 'b',"
        " and none of these can come next:\n"
        "  read of 'a' by r, called at 4.000000, answered at 5.000000"
    )


def judged_by_trying_everything(operations: list[Operation]) -> bool:
    """Check linearizability by brute force.

    Try every ordering of the completed operations plus any subset of the incomplete ones.
    """
    unknown = [operation for operation in operations if operation.returned == inf]
    answered = [operation for operation in operations if operation.returned != inf]
    for chosen in range(1 << len(unknown)):
        for order in permutations(
            [
                *answered,
                *(operation for number, operation in enumerate(unknown) if chosen >> number & 1),
            ]
        ):
            if all(
                later.returned >= earlier.called
                for place, later in enumerate(order)
                for earlier in order[:place]
            ) and _values_fit(order):
                return True
    return False


def _values_fit(order: tuple[Operation, ...]) -> bool:
    held = None
    for operation in order:
        if operation.kind is Kind.WRITE:
            held = operation.value
        elif operation.value != held:
            return False
    return True


TIMES = some.integers(0, 6)
VALUES = some.sampled_from(["a", "b", None])
OPERATIONS = some.one_of(
    some.builds(lambda value, at, length: write(value, at, at + length), VALUES, TIMES, TIMES),
    some.builds(write, VALUES, TIMES),
    some.builds(lambda value, at, length: read(value, at, at + length), VALUES, TIMES, TIMES),
)


@settings(max_examples=300, deadline=None)
@given(some.lists(OPERATIONS, max_size=6))
def test_the_checker_agrees_with_brute_force(operations: list[Operation]) -> None:
    assert (anomalies(operations) == []) is judged_by_trying_everything(operations)


def long_history(seed: int, count: int) -> list[Operation]:
    """Generate a long, linearizable history of eight clients sharing one register.

    One in 20 writes has an unknown outcome.
    """
    rng = random.Random(seed)
    moments: list[tuple[float, int, Operation]] = []
    for client in range(8):
        now = rng.random()
        for number in range(count // 8):
            called = now
            happened = now + rng.random()
            returned = now + 1 + rng.random()
            now = returned + rng.random()
            if rng.random() < 0.5:
                moments.append(
                    (
                        happened,
                        client,
                        Operation(f"c{client}", "k", Kind.READ, None, called, returned),
                    )
                )
            else:
                end, late = (inf, rng.random() * 30) if rng.random() < 0.05 else (returned, 0.0)
                moments.append(
                    (
                        happened + late,
                        client,
                        Operation(f"c{client}", "k", Kind.WRITE, f"{client}-{number}", called, end),
                    )
                )
    held = None
    made = []
    for _happened, _client, operation in sorted(moments, key=lambda moment: moment[:2]):
        held = operation.value if operation.kind is Kind.WRITE else held
        made.append(operation._replace(value=held))
    return made


@pytest.mark.parametrize("seed", [1, 2])
def test_one_stale_read_is_found_among_thousands_of_operations(seed: int) -> None:
    made = long_history(seed, 4_000)
    assert anomalies(made) == []
    late = next(
        place
        for place, operation in enumerate(made)
        if operation.kind is Kind.READ and place > len(made) // 2
    )
    broken = [
        operation if place != late else operation._replace(value=made[len(made) // 4].value)
        for place, operation in enumerate(made)
    ]
    assert len(anomalies(broken)) == 1


def clock() -> Iterator[float]:
    """Return a fake clock that counts up from 0."""
    now = 0.0
    while True:
        yield now
        now += 1


def test_the_history_keeps_unknown_writes_and_omits_failed_operations() -> None:
    ticking = clock()
    history = History(lambda: next(ticking))
    acknowledged = history.write("c", "k", "a")
    failed = history.write("c", "k", "b")
    acknowledged.succeeded()
    failed.failed()
    history.write("c", "k", "c")
    answered = history.read("c", "k")
    _unanswered = history.read("c", "k")
    answered.found("a")
    assert history.operations() == [
        Operation("c", "k", Kind.WRITE, "a", 0, 2),
        Operation("c", "k", Kind.WRITE, "c", 3, inf),
        Operation("c", "k", Kind.READ, "a", 4, 6),
    ]
    for ended in (acknowledged, failed):
        for again in (ended.succeeded, ended.failed):
            with pytest.raises(RuntimeError, match="has already completed"):
                again()
