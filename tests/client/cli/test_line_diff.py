"""Diffs of multiline values are correct, and as small as the edit."""

import random
import re
from difflib import unified_diff

import pytest

from kvorum import Content, Difference
from kvorum.cli.history import display, line_diff
from kvorum.cli.history.secrets import Masker


def patched(old: list[str], diff: list[str]) -> list[str]:
    """Apply a unified diff, checking its line numbers and context."""
    result: list[str] = []
    position = 0
    for line in diff:
        if header := re.fullmatch(r"@@ -(\d+)\S* \+(\d+)\S* @@", line):
            result += old[position : int(header[1]) - 1]
            position = int(header[1]) - 1
            assert len(result) == int(header[2]) - 1
            continue
        if line[0] != "+":
            assert old[position] == line[1:]
            position += 1
        if line[0] != "-":
            result.append(line[1:])
    return result + old[position:]


@pytest.mark.parametrize("distinct", [3, 20_000])
def test_a_small_edit_to_a_long_value_has_a_small_diff(masker: Masker, distinct: int) -> None:
    old = [f"line {number % distinct}" for number in range(20_000)]
    new = [old[0], "first", *old[2:9_000], *old[9_001:-2], "last", *old[-2:]]
    change = Difference("data", *(Content("\n".join(lines).encode()) for lines in (old, new)))
    assert len(list(display.difference(change, masker, display.FULL))) < 30


def test_the_format_is_a_standard_unified_diff() -> None:
    old, new = list("abcdefghijklmnop"), list("aXcdefghijklmop")
    expected = list(unified_diff(old, new, n=3, lineterm=""))[2:]
    assert list(line_diff.unified(old, new, 3)) == expected


@pytest.mark.parametrize("steps_max", [5, line_diff.STEPS_MAX])
def test_random_diffs_turn_the_old_lines_into_the_new(
    monkeypatch: pytest.MonkeyPatch, steps_max: int
) -> None:
    monkeypatch.setattr(line_diff, "STEPS_MAX", steps_max)
    for seed in range(300):
        rng = random.Random(seed)
        old, new = (rng.choices("abcde", k=rng.randrange(25)) for _ in range(2))
        assert patched(old, list(line_diff.unified(old, new, 1))) == new, f"seed {seed}"


def test_the_work_for_shuffled_lines_grows_in_proportion_to_their_number() -> None:
    class Line(str):
        __slots__ = ()
        __hash__ = str.__hash__

        def __eq__(self, other: object) -> bool:
            comparisons[-1] += 1
            return super().__eq__(other)

    comparisons = []
    for count in (100, 1_000):
        comparisons.append(0)
        old = [Line(number) for number in range(count)]
        assert list(line_diff.unified(old, random.Random(1).sample(old, count), 1))
    assert comparisons[1] <= 15 * comparisons[0]
